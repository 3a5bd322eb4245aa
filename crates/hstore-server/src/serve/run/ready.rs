//! The last phase of startup: complete the join, update the node's local record and print the banner.
//!
//! The banner is printed once, and reflects the node's state at that time.

use std::net::SocketAddr;
use std::time::Duration;

use hstore_client::local::{Registry, RunningNode};
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::membership::Membership;
use hstore_core::peer_url::{is_url, with_scheme};
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use hstore_core::version::ClusterVersion;
use hstore_node::{JoinProgress, Node, Stage};
use hstore_runtime::data_dir;
use hstore_runtime::telemetry::logging;
use hstore_term::CommandError;
use hstore_tls::{JoinToken, Port};
use tokio::time::{Instant, sleep, timeout};

use super::founding;
use super::server::RunningServer;
use crate::ports::default_port_note;
use crate::render::{Banner, StartKind};
use crate::serve::gate::Cause;
use crate::serve::join;
use crate::serve::join::enroll::connect_peer;
use crate::serve::options::ServeOptions;
use crate::serve::progress::Progress;

/// How long startup waits for a leader. After that, the node reports that it is ready but has no
/// leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to retry if the name is taken. It may still belong to a node that just lost its disk,
/// usually a previous incarnation of this one.
const NAME_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a new voter waits for a join host to confirm its promotion.
const PROMOTION_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for one attempt to announce new addresses to the cluster.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Completes the join, waits for a leader and sets `had_leader`, then updates the node's record and
/// prints the banner.
pub(super) async fn become_ready(
    server: &mut RunningServer,
    options: &ServeOptions,
    registry: &Registry,
) -> Result<RunningNode, CommandError> {
    warn_about_peer_url(server);
    let joined = server.join.is_some();
    let wants_token = server.settings.bootstrap_expect.is_none();
    let token = founding::replicate_ca(server, wants_token).await?;
    if joined {
        if let Err(error) = join_cluster(server, options.progress).await {
            let _only_a_hint = registry.withdraw(&server.registry_entry());
            return Err(error);
        }
        server.node.await_lag(Instant::now() + LEADER_TIMEOUT).await;
        if server.settings.is_replica {
            Box::pin(record_learner(server)).await;
        }
    } else if server.record.joining.is_some() {
        finish_join(server).await;
    }
    let formed = async {
        if server.record.forming {
            founding::wait_for_members(server, registry, options.progress).await;
        }
        wait_for_leader(server).await
    };
    server.had_leader = tokio::select! {
        has_leader = formed => has_leader,
        () = sync_addresses(server, registry) => unreachable!("never returns"),
    };
    if server.had_leader && server.identity.stage != Stage::Member {
        wait_for_identity(server).await;
    }
    if server.had_leader && server.node.leader_state().borrow().membership.members.len() == 1 {
        // A new cluster is ready once it accepts writes.
        let raised = server
            .node
            .await_cluster_version(ClusterVersion::MINIMUM, Instant::now() + LEADER_TIMEOUT);
        let _serves_anyway = Box::pin(raised).await;
    }
    let deadline = Instant::now() + LEADER_TIMEOUT;
    while server.listeners.gate.has(Cause::OtherSurvivor) && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
    if server.listeners.gate.has(Cause::OtherSurvivor) {
        let warning = "warning: no client is served while another recovered member may be running; see the log";
        options.progress.report(warning);
    }
    // A script may log in as soon as it has seen the banner.
    if let Some(auth) = server.listeners.required_auth.take()
        && server.had_leader
        && let Err(error) = Box::pin(auth.attempt()).await
    {
        let hint = error.hint_text().unwrap_or("see the log");
        let warning = format!("warning: cannot set up authentication yet: {error}; {hint}");
        options.progress.report(&warning);
    }
    if std::mem::take(&mut server.record.forming) {
        server.record.initial_peers.clear();
        write_record(server);
    }
    let running = server.registry_entry();
    let details = server.registry_details(registry, &running);
    if let Err(error) = registry.publish(&running, details) {
        let dir = registry.dir().display();
        tracing::warn!(%error, folder = %dir, "failed to register the node for local discovery");
    }
    let banner = Banner {
        token: token.as_ref().map(JoinToken::encode),
        ..build_banner(server, options, registry, &running, joined)
    };
    tracing::info!(
        cluster = banner.cluster,
        node = banner.name,
        role = banner.role,
        client = banner.client,
        peer = banner.peer,
        beginning = %banner.start_kind,
        "ready"
    );
    let has_port = server
        .settings
        .listen
        .as_ref()
        .is_some_and(|it| it.port.is_some());
    if banner.start_kind == StartKind::New
        && !has_port
        && let Some(note) =
            default_port_note(std::slice::from_ref(&banner.client), &registry.known())
    {
        note.lines().for_each(|line| options.progress.report(line));
    }
    options.progress.ready(&banner);
    Ok(running)
}

/// Keeps a node that replaces this replica from becoming a voter, even without `--replica`.
async fn record_learner(server: &RunningServer) {
    let node = &server.node;
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let id = server.identity.node;
    let record = async {
        node.caught_up(deadline).await?;
        if node.roster().membership.is_voter(id) {
            return Ok(());
        }
        let changes = vec![SettingChange::set(
            Some(id),
            SettingValue::Type(NodeType::Learner),
        )];
        let command = ChangeSettings {
            expected: None,
            changes,
        };
        node.change_settings(&Principal::Node, command, deadline)
            .await
            .map(drop)
    };
    if let Err(error) = record.await {
        tracing::warn!(%error, "failed to record that this member is a learner");
    }
}

fn warn_about_peer_url(server: &RunningServer) {
    let uses_tls = server.security.uses_tls(Port::Peer);
    let supplied = server.settings.security.supplied.as_ref();
    if !uses_tls && supplied.is_some_and(|files| files.peer.is_some()) {
        tracing::warn!(
            "the peer port accepts plaintext without a certificate until --listen-peer-urls has https"
        );
    }
    let assigned = server.node.status().member.peer_address;
    let configured = with_scheme(&server.member.peer_address, uses_tls);
    if is_url(&assigned) && assigned != configured {
        tracing::warn!(
            assigned,
            configured,
            "peers use the URL in the member list; change it with member update"
        );
    }
}

/// Joins the cluster. If another node took the same generated name, picks a new one.
async fn join_cluster(server: &mut RunningServer, progress: Progress) -> Result<(), CommandError> {
    let name_deadline = Instant::now() + NAME_RELEASE_TIMEOUT;
    loop {
        let member = server.to_proto_member();
        let hosts = server.join.as_mut().expect("a joining node has join hosts");
        let node = server.node.clone();
        let result = tokio::select! {
            result = join::become_member(member, hosts, progress, || node.snapshot_progress()) => result,
            () = promoted_unannounced(&node) => Ok(()),
        };
        match result {
            Ok(()) => break,
            Err(error) if error.code == ErrorCode::InvalidArgument && server.name_is_generated => {
                let Some(name) = another_name(server).await else {
                    return Err(error);
                };
                tracing::info!(
                    former = server.member.name,
                    name,
                    "name is taken; using another"
                );
                server.node.set_own_name(&name);
                server.member.name.clone_from(&name);
                server.record.name = name;
                write_record(server);
            }
            Err(error)
                if error.code == ErrorCode::InvalidArgument && Instant::now() < name_deadline =>
            {
                sleep(join::RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
    server.join = None;
    server.record.joining = None;
    server.record.joining_peers = false;
    write_record(server);
    Ok(())
}

/// Completes once the node has been a voter for so long that its join hosts must have failed. They
/// may all be gone, while the members that joined since have a quorum.
async fn promoted_unannounced(node: &Node) {
    // A joint membership can still be reverted.
    let is_promoted = |it: Membership| it.is_voter(node.id()) && !it.is_joint();
    while !is_promoted(node.roster().membership) {
        sleep(join::RETRY_DELAY).await;
    }
    sleep(PROMOTION_REPORT_TIMEOUT).await;
}

/// Finishes a join that was interrupted after the node became a learner. It uses the peer protocol,
/// which needs no credentials, and continues in the background while there is no quorum.
async fn finish_join(server: &mut RunningServer) {
    let node = server.node.clone();
    let id = server.identity.node;
    let member = server.member.clone();
    let promotion = tokio::spawn(async move {
        while node.end_reason()().is_none() {
            let mut steps =
                node.add_member(id, member.clone(), Instant::now() + join::STALL_TIMEOUT);
            while let Some(step) = steps.recv().await {
                match step {
                    Ok(JoinProgress::Voter | JoinProgress::AwaitingPromotion) => return true,
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "the join is not complete; retrying"),
                }
            }
            sleep(LEADER_TIMEOUT).await;
        }
        false
    });
    if let Ok(Ok(true)) = timeout(LEADER_TIMEOUT, promotion).await {
        server.record.joining = None;
        write_record(server);
    }
}

/// Returns an unused name if the current one is taken.
async fn another_name(server: &RunningServer) -> Option<String> {
    let taken = server.join.as_ref()?.describe().await?.member_names();
    let is_taken = |name: &str| taken.iter().any(|other| other == name);
    is_taken(&server.member.name).then(|| data_dir::first_free(is_taken))
}

/// Writes the start record. A failure is only logged, since the running node does not need it.
fn write_record(server: &RunningServer) {
    if let Err(error) = server.record.write(&server.data) {
        tracing::warn!(%error, "failed to record the startup settings");
    }
}

/// Waits until a new member has recorded its membership, which the node does in the background. The
/// next start depends on that record, and may follow the banner immediately.
async fn wait_for_identity(server: &RunningServer) {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let is_pending = || {
        let identity = data_dir::read_identity(&server.data).ok().flatten();
        identity.is_some_and(|identity| identity.stage != Stage::Member)
    };
    while is_pending() && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn wait_for_leader(server: &RunningServer) -> bool {
    let mut state = server.node.leader_state();
    let elected = state.wait_for(|state| state.leader.is_some() && state.quorum);
    let elected = timeout(LEADER_TIMEOUT, elected)
        .await
        .is_ok_and(|result| result.is_ok());
    if !elected {
        tracing::warn!("no leader yet: a majority of the voters is needed");
    }
    elected
}

/// Announces this node's addresses whenever they differ from those in the membership. The node has
/// to contact the other members itself, because the leader may still use the old addresses. Never
/// returns.
pub(super) async fn sync_addresses(server: &RunningServer, registry: &Registry) {
    let mut state = server.node.leader_state();
    loop {
        let membership = state.borrow_and_update().membership.clone();
        let known = membership.members.get(&server.identity.node);
        // A node with an assigned URL stays reachable, and reports its client address itself.
        let moved = known.is_some_and(|known| {
            known.incarnation == server.member.incarnation
                && !is_url(&known.peer_address)
                && (known.client_address != server.member.client_address
                    || known.peer_address != server.member.peer_address)
        });
        if moved {
            announce_addresses(server, &membership, registry).await;
            sleep(ANNOUNCE_RETRY_DELAY).await;
        } else if state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Sends the new addresses to each member in turn until one accepts them.
async fn announce_addresses(server: &RunningServer, membership: &Membership, registry: &Registry) {
    let own_address = &server.member.client_address;
    let cluster = server.identity.cluster.to_string();
    let local = registry.running().into_iter();
    let local =
        local.filter(|node| node.cluster_id == cluster && node.node_id != server.identity.node.0);
    let local = local.map(|node| node.peer_address);
    let members = membership.members.iter();
    let members = members.filter(|(node, _)| **node != server.identity.node);
    let members = members.map(|(_, member)| member).chain([&server.member]);
    let members = members.map(|member| member.peer_address.clone());
    let mut hosts: Vec<String> = local.chain(members).collect();
    hosts.dedup();
    for host in hosts {
        let result = timeout(ANNOUNCE_TIMEOUT, async {
            // The peer port needs no user.
            let client = connect_peer(&server.security, &host).await?;
            let mut steps = client.add_member(server.to_proto_member(), true).await?;
            let failed = |status| client.status_error(&status);
            while steps.message().await.map_err(failed)?.is_some() {}
            Ok::<(), CommandError>(())
        });
        match result.await {
            Ok(Ok(())) => {
                tracing::info!(client = own_address, "announced the new address");
                return;
            }
            Ok(Err(error)) => tracing::debug!(host, fault = %error, "address announcement failed"),
            Err(_elapsed) => tracing::debug!(host, "address announcement timed out"),
        }
    }
}

fn build_banner(
    server: &RunningServer,
    options: &ServeOptions,
    registry: &Registry,
    running: &RunningNode,
    joined: bool,
) -> Banner {
    let state = server.node.leader_state();
    let state = state.borrow();
    let role = if state.leader.is_none() {
        format!("{}, no leader yet", state.role.as_str())
    } else {
        state.role.as_str().to_owned()
    };
    let local = registry.running();
    let loopback = |text: &str| {
        text.parse()
            .is_ok_and(|address: SocketAddr| address.ip().is_loopback())
    };
    let is_plain = server.settings.urls.is_client_plain();
    let tls = !is_plain && server.security.uses_tls(Port::Client);
    Banner {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: server.identity.cluster_name.clone(),
        node_id: server.identity.node.0,
        cluster_id: server.identity.cluster.to_string(),
        name: server.member.name.clone(),
        role,
        start_kind: match (server.is_new, joined) {
            (false, _) => StartKind::Resumed,
            (true, false) => StartKind::New,
            (true, true) => StartKind::Joined,
        },
        ready_in_ms: server.started_at.elapsed().as_millis() as u64,
        data: server.data.clone(),
        log: (options.background || options.shell).then(|| server.data.join(logging::FILE)),
        pid: options.background.then(std::process::id),
        client: running.client_address.clone(),
        peer: running.peer_address.clone(),
        discoverable: !local.is_empty()
// The suggested write would otherwise go to the cluster of the context.
&& !matches!(hstore_cli::SavedContext::load(None), Ok(Some(_)))
            && local
                .iter()
                .all(|node| node.cluster_id == running.cluster_id),
        insecure: !tls && !loopback(&server.record.client_address)
            || !server.security.uses_tls(Port::Peer) && !loopback(&server.record.peer_address),
        tls,
        has_ca: server.security.trust().is_some(),
        token: None,
    }
}
