//! `stop` and `kill`: end nodes and wait for them to exit, or to enter standby.
//!
//! A stopped node transfers leadership, drains requests and syncs to disk. A killed node loses no
//! acknowledged write, but its next start runs recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, ready};
use hstore_client::MemberRef;
use hstore_client::dns::await_lookup;
use hstore_client::local::RunningNode;
use hstore_client::v1::ClusterDescription;
use hstore_runtime::data_dir::same_dir;
use hstore_term::{CommandError, Exit, command_error, output, prompt};
use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep, timeout};

use super::batch::{self, Outcome};
use super::restart::start_hint;
use crate::args::{Output, Stop, Targets};
use crate::reach::connect::{connect, connect_member, connect_with_deadline};
use crate::reach::context;
use crate::reach::registry;
use crate::reach::target::{Scope, Target};

const ALREADY_STOPPED: Outcome = ("is stopped already", None);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Limits each step of the quorum check, which must not keep a hung node from being stopped.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(stop: &Stop, output: Output) -> Result<Exit, CommandError> {
    let action = async |target: &Target| {
        if stop.standby {
            return enter_standby(target, stop).await;
        }
        let outcome = stop_one(target, stop.targets.timeout).await?;
        note_remote_exit(target, output);
        Ok(outcome)
    };
    let mut targets = Vec::new();
    if stop.all {
        let mut running = registry::running(stop.targets.cluster.as_deref());
        if !stop.standby {
            running.extend(registry::waiting(stop.targets.cluster.as_deref()));
        }
        if running.is_empty() {
            output::eprint_line("no node is running on this machine");
        }
        targets.extend(running.into_iter().map(Target::Running).map(Ok));
    } else {
        for lookup in batch::lookups(&stop.targets, Scope::Local) {
            targets.push(lookup.await);
        }
    }
    if !stop.standby {
        confirm_quorum_loss(targets.iter().flatten(), stop, output).await?;
    }
    batch::run(targets.into_iter().map(ready), output, action).await
}

/// Reports each cluster that loses its quorum. On a terminal it also asks, unless the user has
/// selected the whole cluster.
async fn confirm_quorum_loss(
    targets: impl Iterator<Item = &Target>,
    stop: &Stop,
    output: Output,
) -> Result<(), CommandError> {
    let limit = CHECK_TIMEOUT.min(stop.targets.timeout);
    let identify = async |target: &Target| {
        let client = connect_member(&target.member()?).await.ok()?;
        let status = client.status().await.ok()?;
        Some((
            (status.cluster_id, status.cluster_name),
            (status.member?, client),
        ))
    };
    let found = join_all(targets.map(async |target| {
        await_lookup(&target.member().map(|it| it.addresses).unwrap_or_default()).await;
        timeout(limit, identify(target)).await
    }));
    let found = found.await;
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for (cluster, node) in found.into_iter().flatten().flatten() {
        clusters.entry(cluster).or_default().push(node);
    }
    for ((id, cluster), nodes) in clusters {
        let (ids, names): (Vec<_>, Vec<_>) = nodes
            .iter()
            .map(|(it, _)| (it.node_id, it.name.as_str()))
            .unzip();
        // Any one of them may be cut off.
        let checks = nodes
            .iter()
            .map(|(_, client)| timeout(limit, client.check_stop(ids.clone())));
        let mut checks = join_all(checks).await.into_iter().flatten().flatten();
        let Some(check) = checks.find(|check| check.ends_quorum) else {
            continue;
        };
        let effect = format!(
            "stopping {} leaves cluster {cluster} without a quorum",
            names.join(", ")
        );
        if !check.is_whole_cluster {
            output::eprint_line(format_args!("warning: {effect}; it will accept no writes"));
            let question = format!("Stop anyway, in cluster {cluster} ({id:016x})?");
            prompt::require_consent(prompt::Scope::Named, stop.yes, &question)?;
        } else if !output.is_json() {
            output::eprint_line(format_args!("note: {effect}"));
        }
    }
    Ok(())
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
    let action = async |target: &Target| {
        let outcome = kill_one(target, Instant::now() + targets.timeout).await?;
        note_remote_exit(target, output);
        Ok(outcome)
    };
    batch::for_each(targets, Scope::Local, output, action).await
}

fn note_remote_exit(target: &Target, output: Output) {
    if let (Target::Remote(member), Output::Table) = (target, output) {
        output::eprint_line(format_args!("note: to undo this, {}", start_hint(member)));
    }
}

async fn enter_standby(target: &Target, stop: &Stop) -> Result<Outcome, CommandError> {
    let Some(member) = &target.member() else {
        return Ok(ALREADY_STOPPED);
    };
    let name = target.name();
    let deadline = Instant::now() + stop.targets.timeout;
    let node = connect_with_deadline(member, deadline).await?;
    node.enter_standby(stop.force).await?;
    let view = loop {
        if let Some(view) = standby_view(member).await {
            break view;
        }
        if Instant::now() >= deadline {
            return Err(
                command_error!(Timeout, "node {name} has not entered standby yet")
                    .hint("hstore-server list   shows its current state"),
            );
        }
        sleep(POLL_INTERVAL * 5).await;
    };
    let host = &node.host;
    let name = hstore_doctor::nodes::name_of(&view, view.node_id);
    let resume = format!(
        "hstore-server restart -h {host} {name} --cluster {:016x}{} resumes it",
        view.cluster_id,
        context::flag()
    );
    Ok(("is in standby", Some(resume)))
}

/// Returns the member's view of its cluster, if it is in standby.
pub(super) async fn standby_view(member: &MemberRef) -> Option<ClusterDescription> {
    connect_member(member)
        .await
        .ok()?
        .standby()
        .await
        .ok()??
        .cluster
}

async fn stop_one(target: &Target, time_limit: Duration) -> Result<Outcome, CommandError> {
    let started_at = Instant::now();
    match &or_waiting(target) {
        Target::Stopped(_) => return Ok(ALREADY_STOPPED),
        Target::Running(node) if !node.is_alive() => return Ok(ALREADY_STOPPED),
        Target::Running(node) => {
            request_stop(node).await?;
            wait_for_exit(node, started_at + time_limit).await?;
        }
        Target::Remote(member) => {
            let deadline = started_at + time_limit;
            let node = connect_with_deadline(member, deadline).await?;
            node.stop().await?;
            wait_until_unreachable(&node.host, deadline).await?;
        }
    }
    let elapsed = output::duration(started_at.elapsed());
    Ok(("stopped", Some(format!("in {elapsed}"))))
}

async fn kill_one(target: &Target, deadline: Instant) -> Result<Outcome, CommandError> {
    match &or_waiting(target) {
        Target::Stopped(_) => return Ok(ALREADY_STOPPED),
        Target::Running(node) => {
            if node.pid == 1 {
                // The first process of a container ignores the signal.
                connect_member(&registry::member_ref(node))
                    .await?
                    .kill()
                    .await?;
            } else {
                signal(node, Signal::KILL)?;
            }
            wait_for_exit(node, deadline).await?;
        }
        Target::Remote(member) => {
            let node = connect_member(member).await?;
            node.kill().await?;
            wait_until_unreachable(&node.host, deadline).await?;
        }
    }
    Ok(("killed", None))
}

/// A node that waits for its cluster is no member, so a lookup reports its directory as stopped.
fn or_waiting(target: &Target) -> Target {
    let is_same = |node: &RunningNode| matches!(target, Target::Stopped(it) if same_dir(&it.data, &node.data));
    let waiting = registry::waiting(None).into_iter().find(is_same);
    waiting.map_or_else(|| target.clone(), Target::Running)
}

/// Sends the `Stop` RPC, falling back to `SIGTERM` if it fails.
async fn request_stop(node: &RunningNode) -> Result<(), CommandError> {
    let request = async {
        Ok::<_, CommandError>(
            connect_member(&registry::member_ref(node))
                .await?
                .stop()
                .await?,
        )
    };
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
                context::selector(&MemberRef::local(node))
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
