//! Runs a started server until it has to stop, then shuts it down in this order:
//!
//! 1. Close the client listener.
//! 2. Stop the node, which transfers leadership while the peer listener is still open.
//! 3. Close the peer listener.
//! 4. Wait for the storage threads.
//! 5. If standby was requested, wait for another request.
//! 6. If the node was removed, remove the cluster's keys from its files.
//! 7. Unlock the data directory.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_node::{Halt, Identity, StopReason};
use hstore_runtime::{Signals, kill_self};
use hstore_storage::os::DirectoryLock;
use hstore_term::{CommandError, Exit, output, sink};
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout, timeout_at};

use super::live_settings;
use super::ready::{become_ready, sync_addresses};
use super::server::RunningServer;
use super::standby::Standby;
use crate::serve::errors::REJOIN_HINT;
use crate::serve::options::{ServeOptions, ServeOutcome};
use crate::serve::panics::{FatalReport, set_failure_source};
use crate::serve::progress::Progress;
use crate::serve::removal;
use crate::serve::security::certificates;
use crate::serve::shutdown_request::ShutdownMode;
use crate::serve::supervisor::Supervisor;

/// Time allowed for the listeners to close after the node has stopped.
const LISTENER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time allowed for the storage threads to exit after the node has stopped.
const THREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Time allowed for a non-graceful stop.
const STOP_NOW_TIMEOUT: Duration = Duration::from_millis(300);

/// Time allowed for a node whose join was refused to hear of its removal from a peer.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

enum StopCause {
    Requested(ShutdownMode),
    Signal(&'static str),
    Failed(StopReason),
    NotReady(CommandError),
    ShellExited,
}

/// A server that has shut down.
struct Stopped {
    _lock: DirectoryLock,
    /// Whether every storage thread has exited.
    is_complete: bool,
}

/// The shell of `--shell`, once it has started.
type Shell = Option<LocalBoxFuture<'static, Exit>>;

/// Runs the server until it has shut down.
pub(crate) async fn wait(
    mut server: RunningServer,
    mut requests: mpsc::Receiver<ShutdownMode>,
    options: &ServeOptions,
    registry: &Registry,
    supervisor: &Supervisor,
) -> Result<ServeOutcome, CommandError> {
    let mut signals = Signals::listen(options.background)?;
    let name = server.member.name.clone();
    let stop_reason = server.node.end_reason();
    let json = options.progress == Progress::Json;
    let log = options.background;
    set_failure_source(move || {
        let error = failure(&name, &stop_reason()?)?;
        Some(FatalReport { error, json, log })
    });
    let mut shell = None;
    let cause = Box::pin(run_until_stop(
        &mut server,
        &mut requests,
        &mut signals,
        &mut shell,
        options,
        registry,
        supervisor,
    ))
    .await;
    let progress = options.progress;
    if options.shell && !matches!(cause, StopCause::Requested(ShutdownMode::Standby)) {
        // The shell has written its last output, and a stalled terminal must not prevent the exit.
        let _no_thread = sink::queue_streams(None);
    }
    if options.shell && !matches!(cause, StopCause::ShellExited) {
        // The shell prompt is still displayed, so start a new line.
        let action = match cause {
            StopCause::Requested(ShutdownMode::Restart) => "is restarting",
            StopCause::Requested(ShutdownMode::Standby) => "is entering standby",
            _ => "is stopping",
        };
        output::eprint_line(format_args!("\nnode {} {action}", server.member.name));
    }
    let is_removed = match &cause {
        StopCause::Failed(reason) => *reason == StopReason::Removed,
        // The seed also answers a join this way if it was removed itself, so the peers must confirm.
        StopCause::NotReady(error) if error.code == ErrorCode::NodeRemoved => {
            timeout(REMOVAL_TIMEOUT, server.node.failed()).await == Ok(StopReason::Removed)
        }
        _ => false,
    } && server.node.halted().is_none();
    if is_removed {
        removal::record(&server.data, &server.identity);
    }
    let (mode, result) = match cause {
        StopCause::Requested(mode) => (mode, Ok(())),
        StopCause::Signal(name) => {
            tracing::info!(signal = name, "stopping");
            if progress == Progress::Terminal && !options.shell {
                output::eprint_line(format_args!("{name}: stopping; repeat to exit immediately"));
            }
            (ShutdownMode::Stop, Ok(()))
        }
        StopCause::ShellExited => (ShutdownMode::Stop, Ok(())),
        StopCause::NotReady(err) => (ShutdownMode::StopNow, Err(err)),
        StopCause::Failed(reason) => match server.node.halted() {
            Some(Halt::Rebuilding | Halt::Replaced(_)) => (ShutdownMode::Restart, Ok(())),
            Some(halt) => (
                ShutdownMode::StopNow,
                Err(halt_error(&server.member.name, &halt)),
            ),
            None => (
                ShutdownMode::StopNow,
                handle_node_stop(
                    &reason,
                    &server.registry_entry(),
                    server.had_leader,
                    registry,
                ),
            ),
        },
    };
    let data = server.data.clone();
    let identity = server.identity.clone();
    if mode == ShutdownMode::Standby {
        let next = next_in_standby(&mut requests, &mut signals, shell);
        let mode = Box::pin(stand_by(server, next, registry, supervisor)).await?;
        return Ok(outcome(mode, &data));
    }
    drop(shell);
    announce(mode, supervisor);
    let stopped = tokio::select! {
        // A forced stop takes priority over the graceful one.
        biased;
        () = wait_for_forced_stop(&mut requests, &mut signals) => {
            tracing::warn!("shutdown interrupted; the next start will run recovery");
            None
        }
        stopped = shut_down(server, mode) => Some(stopped),
    };
    if is_removed {
        remove_keys(&data, &identity, stopped.as_ref())?;
    }
    result.map(|()| outcome(mode, &data))
}

/// Stops the node, and keeps its directory locked until `next` resolves or the node is removed.
/// Requests and signals that arrive while it stops take effect afterwards.
async fn stand_by(
    server: RunningServer,
    next: impl Future<Output = ShutdownMode>,
    registry: &Registry,
    supervisor: &Supervisor,
) -> Result<ShutdownMode, CommandError> {
    let mut standby = Standby::new(&server);
    let mut entry = server.registry_entry();
    entry.name = server.node.effective().name.to_string();
    // A new node that was still waiting for its cluster to form has not registered yet.
    let _only_a_hint = registry.publish(&entry, server.registry_details(registry, &entry));
    let identity = server.identity.clone();
    let stopped = shut_down(server, ShutdownMode::Standby).await;
    standby.listen()?;
    tracing::info!(
        "in standby; hstore-server restart -h {} {} --cluster {} resumes it",
        entry.client_address,
        entry.name,
        entry.cluster_id
    );
    supervisor.in_standby().await;
    let mode = tokio::select! {
        biased;
        () = standby.run() => {
            removal::record(&entry.data, &identity);
            handle_node_stop(&StopReason::Removed, &entry, true, registry)?;
            remove_keys(&entry.data, &identity, Some(&stopped))?;
            ShutdownMode::Stop
        }
        mode = next => mode,
    };
    announce(mode, supervisor);
    if mode == ShutdownMode::Kill {
        kill_self();
    }
    standby.close().await;
    Ok(mode)
}

/// Waits for the request, the signal or the end of the shell that ends standby.
async fn next_in_standby(
    requests: &mut mpsc::Receiver<ShutdownMode>,
    signals: &mut Signals,
    shell: Shell,
) -> ShutdownMode {
    let in_shell = shell.is_some();
    let mut shell = shell.unwrap_or_else(|| Box::pin(std::future::pending()));
    loop {
        tokio::select! {
            name = signals.next() => if name != "SIGINT" || !in_shell {
                return ShutdownMode::Stop;
            },
            Some(mode) = requests.recv() => if mode != ShutdownMode::Standby {
                return mode;
            },
            _exit = &mut shell => return ShutdownMode::Stop,
        }
    }
}

fn announce(mode: ShutdownMode, supervisor: &Supervisor) {
    if mode == ShutdownMode::Restart {
        supervisor.restarting();
    } else {
        supervisor.stopping();
    }
}

fn outcome(mode: ShutdownMode, data: &Path) -> ServeOutcome {
    if mode == ShutdownMode::Restart {
        return ServeOutcome::Restart { data: data.into() };
    }
    tracing::info!("stopped");
    ServeOutcome::Stopped
}

/// The files of a node can be rewritten only once all of its threads have exited.
fn remove_keys(
    data: &Path,
    identity: &Identity,
    stopped: Option<&Stopped>,
) -> Result<(), CommandError> {
    if stopped.is_some_and(|stopped| stopped.is_complete) {
        return block_in_place(|| removal::remove_keys(data, identity));
    }
    certificates::erase(data).io_context(data.display())?;
    let places = format!("{} (the node did not stop in time)", output::path(data));
    Err(removal::keys_remain(data, &places))
}

/// Completes startup and runs the background tasks until there is a reason to stop.
async fn run_until_stop(
    server: &mut RunningServer,
    requests: &mut mpsc::Receiver<ShutdownMode>,
    signals: &mut Signals,
    shell: &mut Shell,
    options: &ServeOptions,
    registry: &Registry,
    supervisor: &Supervisor,
) -> StopCause {
    let node = server.node.clone();
    // In the shell, Ctrl-C interrupts the current command instead of the node.
    let in_shell = AtomicBool::new(false);
    let mut shutdown = std::pin::pin!(async {
        loop {
            tokio::select! {
                // A node failure must not be masked by a simultaneous stop request.
                biased;
                reason = node.failed() => return StopCause::Failed(reason),
                name = signals.next() => {
                    if name != "SIGINT" || !in_shell.load(Ordering::Relaxed) {
                        return StopCause::Signal(name);
                    }
                }
                Some(mode) = requests.recv() => return StopCause::Requested(mode),
            }
        }
    });
    let result = tokio::select! {
        biased;
        cause = &mut shutdown => return cause,
        result = become_ready(server, options, registry) => result,
    };
    let running = match result {
        Ok(running) => running,
        Err(err) => return StopCause::NotReady(err),
    };
    let leader_state = node.leader_state();
    let cluster = &server.identity.cluster_name;
    let hosts = vec![running.client_address.clone()];
    let shell = async {
        if options.shell {
            in_shell.store(true, Ordering::Relaxed);
            options
                .progress
                .report("Leaving the shell stops this node; use --detach to keep it running.");
            shell.insert(hstore_cli::shell::start(hosts, None)).await;
        } else {
            std::future::pending::<()>().await;
        }
    };
    let report = async {
        if server.settings.ready_with_leader {
            supervisor.wait_until_serving(&node).await;
        }
        supervisor.report_status(leader_state, cluster).await;
    };
    tokio::select! {
        biased;
        cause = &mut shutdown => cause,
        () = sync_addresses(server, registry) => unreachable!("never returns"),
        () = live_settings::apply_changes(server, registry, running) => unreachable!("never returns"),
        () = report => unreachable!("never returns"),
        () = shell => StopCause::ShellExited,
    }
}

/// Returns the command's result for a node that stopped on its own.
///
/// Removal is a normal exit if the node had a leader at startup. Otherwise the node was removed
/// while it was offline, and the start has failed.
fn handle_node_stop(
    reason: &StopReason,
    node: &RunningNode,
    had_leader: bool,
    registry: &Registry,
) -> Result<(), CommandError> {
    let name = &node.name;
    if *reason == StopReason::Removed {
        tracing::warn!(%reason, "stopping");
        if let Err(error) = registry.withdraw(node) {
            tracing::debug!(%error, "failed to remove registry entry");
        }
        if !had_leader {
            return Err(stop_error(name, reason).hint(REJOIN_HINT));
        }
        output::eprint_line(format_args!(
            "node {name} was removed from the cluster; its data directory {} may be deleted, \
             unless the cluster was recovered from a node with older data",
            output::path(&node.data)
        ));
        return Ok(());
    }
    failure(name, reason).map_or(Ok(()), Err)
}

fn halt_error(name: &str, halt: &Halt) -> CommandError {
    let (code, hint) = if matches!(halt, Halt::Duplicate(_)) {
        (
            ErrorCode::DataInUse,
            "to move the member, stop the original first; to add one, join with an empty data \
             directory",
        )
    } else if matches!(halt, Halt::OutOfDescriptors(_)) {
        (ErrorCode::DataUnusable, crate::serve::open_files::HINT)
    } else {
        (
            ErrorCode::FormatTooNew,
            "upgrade hstore on this machine and start the node again; its data is intact",
        )
    };
    CommandError::new(code, format!("node {name} has stopped: {halt}")).hint(hint)
}

fn stop_error(name: &str, reason: &StopReason) -> CommandError {
    CommandError::new(reason.code(), format!("node {name} has stopped: {reason}"))
}

/// Returns the error for a failed node, or `None` if it was stopped or removed on request.
pub(crate) fn failure(name: &str, reason: &StopReason) -> Option<CommandError> {
    let err = stop_error(name, reason).exit(Exit::Failure);
    match reason {
        StopReason::Requested | StopReason::Removed => None,
        StopReason::DiskFull(_) => {
            Some(err.hint("no acknowledged write is lost; free disk space, then restart the node"))
        }
        StopReason::DiskFailed(_) => {
            Some(err.hint("no acknowledged write is lost; check the disk, then restart the node"))
        }
        StopReason::DataCorrupt(_) => Some(err.hint(
            "all data files were kept. If the other members are running, join with an empty data \
             directory; otherwise, restore a backup, or run hstore-server recover --discard-damaged",
        )),
        StopReason::Internal(_) => Some(err),
    }
}

/// Resolves on a `StopNow` request. A signal or a `Kill` request exits the process instead.
async fn wait_for_forced_stop(requests: &mut mpsc::Receiver<ShutdownMode>, signals: &mut Signals) {
    loop {
        tokio::select! {
            _name = signals.next() => {
                sink::flush();
                std::process::exit(i32::from(Exit::Interrupted as u8));
            }
            Some(mode) = requests.recv() => match mode {
                ShutdownMode::Kill => kill_self(),
                ShutdownMode::StopNow => return,
                ShutdownMode::Stop | ShutdownMode::Restart | ShutdownMode::Standby => {}
            },
        }
    }
}

async fn shut_down(mut server: RunningServer, mode: ShutdownMode) -> Stopped {
    let node = server.node;
    let time_limit = match mode {
        ShutdownMode::Kill => kill_self(),
        ShutdownMode::StopNow => STOP_NOW_TIMEOUT,
        ShutdownMode::Restart | ShutdownMode::Standby | ShutdownMode::Stop => {
            server.settings.stop_timeout
        }
    };
    let deadline = Instant::now() + time_limit;
    server.listeners.clients.cancel();
    // Move the node into the future: its executors only stop once the last handle is dropped.
    let stopped = async move { node.stop(deadline).await };
    if timeout_at(deadline + STOP_NOW_TIMEOUT, stopped)
        .await
        .is_err()
    {
        tracing::warn!("timed out stopping the node; the next start will run recovery");
    }
    server.listeners.peers.cancel();
    let closed = timeout(LISTENER_TIMEOUT, async {
        while server.listeners.tasks.join_next().await.is_some() {}
    });
    if closed.await.is_err() {
        server.listeners.tasks.shutdown().await;
    }
    if timeout(THREAD_TIMEOUT, server.archiver).await.is_err() {
        tracing::warn!("timed out waiting for the backup to finish");
    }
    let threads = server.threads;
    let joined = tokio::task::spawn_blocking(move || threads.wait(THREAD_TIMEOUT)).await;
    let is_complete = joined.unwrap_or(false);
    if !is_complete {
        tracing::warn!("timed out waiting for a thread to exit");
    }
    Stopped {
        _lock: server.lock,
        is_complete,
    }
}
