//! `stop` and `kill`: end nodes and wait for them to exit.
//!
//! A stopped node transfers leadership, drains requests and syncs to disk. A killed node loses no
//! acknowledged write, but its next start runs recovery.

use std::time::Duration;

use hstore_client::local::RunningNode;
use hstore_term::{CommandError, Exit, command_error, output};
use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep};

use super::batch::{self, Outcome};
use crate::args::{Output, Stop, Targets};
use crate::connect::connect;
use crate::target::{self, Scope, Target};

const ALREADY_STOPPED: Outcome = ("is stopped already", None);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn run(stop: &Stop, output: Output) -> Result<Exit, CommandError> {
    let cluster = stop.targets.cluster.as_deref();
    if !stop.all {
        let action = async |target: &Target| stop_one(target, stop.targets.timeout).await;
        return batch::for_each(&stop.targets, Scope::Local, output, action).await;
    }
    let running = target::running(cluster);
    if running.is_empty() {
        output::eprint_line("no node is running on this machine");
    }
    local_nodes(running, stop.targets.timeout, output).await
}

/// Stops running nodes of this machine, one at a time.
pub(super) async fn local_nodes(
    nodes: Vec<RunningNode>,
    time_limit: Duration,
    output: Output,
) -> Result<Exit, CommandError> {
    let action = async |target: &Target| stop_one(target, time_limit).await;
    let targets = nodes.into_iter().map(Target::Running);
    batch::run(targets.map(futures::future::ok), output, action).await
}

pub(super) async fn kill(targets: &Targets, output: Output) -> Result<Exit, CommandError> {
    let action = async |target: &Target| kill_one(target, Instant::now() + targets.timeout).await;
    batch::for_each(targets, Scope::Local, output, action).await
}

async fn stop_one(target: &Target, time_limit: Duration) -> Result<Outcome, CommandError> {
    let started_at = Instant::now();
    match target {
        Target::Stopped(_) => return Ok(ALREADY_STOPPED),
        Target::Running(node) => {
            request_stop(node).await?;
            wait_for_exit(node, started_at + time_limit).await?;
        }
        Target::Remote { host, .. } => {
            connect(host).await?.stop().await?;
            wait_until_unreachable(host, started_at + time_limit).await?;
        }
    }
    let elapsed = output::duration(started_at.elapsed());
    Ok(("stopped", Some(format!("in {elapsed}"))))
}

async fn kill_one(target: &Target, deadline: Instant) -> Result<Outcome, CommandError> {
    match target {
        Target::Stopped(_) => return Ok(ALREADY_STOPPED),
        Target::Running(node) => {
            signal(node, Signal::KILL)?;
            wait_for_exit(node, deadline).await?;
        }
        Target::Remote { host, .. } => {
            connect(host).await?.kill().await?;
            wait_until_unreachable(host, deadline).await?;
        }
    }
    Ok(("killed", None))
}

/// Sends the `Stop` RPC, falling back to `SIGTERM` if it fails.
async fn request_stop(node: &RunningNode) -> Result<(), CommandError> {
    let request =
        async { Ok::<_, CommandError>(connect(&node.client_address).await?.stop().await?) };
    match request.await {
        Ok(()) => Ok(()),
        Err(_) if !node.is_alive() => Ok(()),
        Err(error) => {
            tracing::debug!(fault = %error, node = node.name, "stop RPC failed; sending SIGTERM");
            signal(node, Signal::TERM)
        }
    }
}

async fn wait_for_exit(node: &RunningNode, deadline: Instant) -> Result<(), CommandError> {
    while node.is_alive() {
        if Instant::now() >= deadline {
            return Err(command_error!(
                Timeout,
                "node {} (process {}) is still stopping",
                node.name,
                node.pid
            )
            .hint(format!(
                "hstore-server kill {}   stops it immediately; no acknowledged write is lost",
                node.name
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_until_unreachable(host: &str, deadline: Instant) -> Result<(), CommandError> {
    while connect(host).await.is_ok() {
        if Instant::now() >= deadline {
            return Err(command_error!(
                Timeout,
                "the node at {host} is still stopping"
            ));
        }
        sleep(POLL_INTERVAL * 10).await;
    }
    Ok(())
}

/// Sends a signal to a local node. Succeeds if the process has already exited.
fn signal(node: &RunningNode, signal: Signal) -> Result<(), CommandError> {
    let pid = i32::try_from(node.pid).ok().and_then(Pid::from_raw);
    let Some(pid) = pid.filter(|_| node.is_alive()) else {
        return Ok(());
    };
    match rustix::process::kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => {
            let err = command_error!(
                Internal,
                "cannot signal node {} (process {}): {error}",
                node.name,
                node.pid
            );
            Err(if error == rustix::io::Errno::PERM {
                err.exit(Exit::Permission)
            } else {
                err
            })
        }
    }
}
