//! `restart`: restarts nodes with their previous settings.
//!
//! A running node shuts down gracefully and re-executes itself, staying in its terminal or in the
//! background. So does a node in standby. A stopped local node is started in the background.

use std::time::Duration;

use futures::future::join_all;
use hstore_client::AdminClient;
use hstore_client::MemberRef;
use hstore_client::health::{ClusterHealth, MemberHealth};
use hstore_client::local::{Registry, RunningNode};
use hstore_client::v1::MemberStatus;
use hstore_term::{CommandError, ErrorCode, Exit, command_error, output};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::batch::{self, Outcome};
use super::stop::standby_view;
use crate::args::{Output, Restart, Targets};
use crate::reach::connect::{connect_member, connect_with_deadline, is_no_response};
use crate::reach::context;
use crate::reach::discover::{self, is_row_of};
use crate::reach::registry;
use crate::reach::target::{self, Scope, Target};
use crate::serve::{self, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(
    Restart { targets, all }: &Restart,
    output: Output,
) -> Result<Exit, CommandError> {
    if *all {
        return Box::pin(restart_all(targets, output)).await;
    }
    let action = async |target: &Target| restart_one(target, targets.timeout, output).await;
    batch::for_each(targets, Scope::DefaultHost, output, action).await
}

/// Says how to start a node whose process has exited on another host.
pub(super) fn start_hint(member: &MemberRef) -> String {
    let name = context::selector(member);
    format!(
        "run hstore-server restart {name} on its own host, or start its service there\n\
         only a node that was stopped with --standby can be started from another host"
    )
}

/// Starts the stopped nodes together, because each waits for a quorum. Then restarts the others one
/// at a time, and leaves the rest running after any failure.
async fn restart_all(args: &Targets, output: Output) -> Result<Exit, CommandError> {
    let cluster = args.cluster.as_deref();
    let stopped = target::stopped(cluster).await?.into_iter();
    let mut groups = vec![stopped.map(Target::Stopped).collect::<Vec<_>>()];
    for node in registry::running(cluster) {
        if standby_view(&registry::member_ref(&node)).await.is_some() {
            groups[0].push(Target::Running(node));
        } else {
            groups.push(vec![Target::Running(node)]);
        }
    }
    if groups.iter().all(Vec::is_empty) {
        return Err(
            command_error!(NodeNotFound, "there is no such node on this machine")
                .hint("hstore-server restart DIR   starts the node in a data directory"),
        );
    }
    let mut errors = Vec::new();
    let mut any_succeeded = false;
    for (index, group) in groups.iter().enumerate() {
        let restarts = group.iter().map(async |target| {
            if let (Target::Running(node), 1..) = (target, index) {
                let deadline = Instant::now() + args.timeout;
                let client = connect_with_deadline(&registry::member_ref(node), deadline).await?;
                wait_for_others(node, &client.host, deadline).await?;
            }
            batch::print(
                target.name(),
                restart_one(target, args.timeout, output).await?,
                output,
            );
            Ok(())
        });
        errors.extend(join_all(restarts).await.into_iter().filter_map(Result::err));
        any_succeeded |= errors.len() < group.len();
        if !errors.is_empty() {
            break;
        }
    }
    batch::finish(errors, any_succeeded, output)
}

/// Waits until the other local members of a node's cluster have a leader and keep up with it. A
/// cluster without a majority has nothing to wait for.
async fn wait_for_others(
    node: &RunningNode,
    host: &str,
    deadline: Instant,
) -> Result<(), CommandError> {
    let mut others = registry::running(Some(&node.cluster_id));
    others.retain(|other| other.node_id != node.node_id);
    loop {
        let view = discover::via_hosts(host).await?.description;
        let is_ok = |other: &RunningNode| {
            let mut rows = view.members.iter();
            rows.any(|row| {
                is_row_of(row, other.node_id) && MemberHealth::of(&view, row) == MemberHealth::Ok
            })
        };
        let pending = others.iter().find(|other| !is_ok(other));
        let is_local =
            |row: &MemberStatus| others.iter().any(|other| is_row_of(row, other.node_id));
        let alive = view
            .members
            .iter()
            .filter(|row| row.voter && (row.reachable || is_local(row)))
            .count();
        let Some(other) = pending.filter(|_| alive >= ClusterHealth::of(&view).majority()) else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            let name = &node.name;
            let other = &other.name;
            return Err(command_error!(
                Timeout,
                "{name} was not restarted, because {other} is not healthy"
            )
            .hint("run hstore-cli doctor, or pass a longer --timeout"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn restart_one(
    target: &Target,
    time_limit: Duration,
    output: Output,
) -> Result<Outcome, CommandError> {
    let started_at = Instant::now();
    let deadline = started_at + time_limit;
    let (status, address) = match target {
        Target::Stopped(node) => {
            let progress = Progress::from(output);
            let arguments = serve::restart_args(&node.data);
            let started = spawn_blocking(move || serve::spawn(&arguments, None, progress)).await;
            let banner = started.map_err(|error| command_error!(Internal, "{error}"))??;
            (
                "started",
                banner.map(|banner| banner.client).unwrap_or_default(),
            )
        }
        Target::Running(node) => {
            restart_running(target, &registry::member_ref(node), deadline).await?
        }
        Target::Remote(member) => restart_running(target, member, deadline).await?,
    };
    let elapsed = output::duration(started_at.elapsed());
    Ok((status, Some(format!("in {elapsed}, at {address}"))))
}

/// Restarts `member`, and returns the status and its new client address. `exec` preserves
/// the PID and the process start time, so the restart is detected from the reported uptime.
async fn restart_running(
    target: &Target,
    member: &MemberRef,
    deadline: Instant,
) -> Result<(&'static str, String), CommandError> {
    let client = connect_with_deadline(member, deadline).await;
    let client = client.map_err(|error| match target {
        Target::Remote(_) if error.code == ErrorCode::Unreachable && !is_no_response(&error) => {
            error.hint(format!("if it has exited, {}", start_hint(member)))
        }
        _ => error,
    })?;
    let (status, initial_uptime) = match uptime(&client).await {
        // A node in standby reports no uptime until it runs again.
        Err(error) if error.code == ErrorCode::ShuttingDown => ("started", Duration::MAX),
        uptime => ("restarted", uptime?),
    };
    let started_at = Instant::now();
    client.restart().await?;
    let mut was_unreachable = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let mut host = client.host.clone();
        let member = match target {
            Target::Running(node) => current_member(node)?.or_successor(),
            _ => member.or_successor(),
        };
        // Without a restart, the uptime is at least the initial uptime plus the elapsed time.
        let is_new = |uptime| uptime < initial_uptime.max(started_at.elapsed() / 2);
        let request = async {
            let node = connect_member(&member).await?;
            host.clone_from(&node.host);
            uptime(&node).await
        };
        match request.await {
            Ok(uptime) if was_unreachable || is_new(uptime) => return Ok((status, host)),
            // The node runs, but a login needs a quorum.
            Err(error) if error.code == ErrorCode::NoQuorum && initial_uptime == Duration::MAX => {
                return Ok((status, host));
            }
            Ok(_) => {}
            Err(_) => was_unreachable = true,
        }
        if Instant::now() >= deadline {
            let name = target.name();
            let error = command_error!(Timeout, "timed out waiting for node {name} to restart");
            return Err(error.hint("hstore-server list   shows its current state"));
        }
    }
}

/// Refers to a local node, whose address changes if another process takes its port during the
/// restart. Fails if the node has exited.
fn current_member(node: &RunningNode) -> Result<MemberRef, CommandError> {
    let is_same =
        |other: &&RunningNode| other.cluster_id == node.cluster_id && other.node_id == node.node_id;
    let running = Registry::for_current_user().running();
    let current = running.iter().find(is_same).unwrap_or(node);
    if current.is_alive() {
        return Ok(registry::member_ref(current));
    }
    let name = &node.name;
    let hint = format!("hstore-server restart {name}   retries and reports the cause");
    Err(command_error!(Internal, "node {name} has stopped and did not start again").hint(hint))
}

async fn uptime(client: &AdminClient) -> Result<Duration, CommandError> {
    let process = client.status().await?.process.unwrap_or_default();
    Ok(Duration::from_millis(process.uptime_ms))
}
