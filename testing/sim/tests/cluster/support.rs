//! Requests, faults and imports that the cluster tests share.

use std::collections::BTreeMap;
pub(crate) use std::time::Duration;

use bytes::Bytes;
pub(crate) use hstore_core::auth::Principal;
use hstore_core::auth::{Access, AuthCommand, Identity, TokenKey};
pub(crate) use hstore_core::command::Command;
use hstore_core::command::{GrantLease, Proposal};
pub(crate) use hstore_core::error::ErrorCode;
pub(crate) use hstore_core::id::{NodeId, Revision};
pub(crate) use hstore_core::key::KeyRange;
use hstore_core::membership::{Member, Membership};
use hstore_core::outcome::LeaseReply;
pub(crate) use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::Range;
use hstore_core::record::Record;
use hstore_core::settings::{ChangeSettings, SettingChange, SettingValue, SettingsVersion};
pub(crate) use hstore_node::{Consistency, Node, NodeError};
pub(crate) use hstore_sim::world::{
    TIMEOUT, World, data_dir, put, read_all, run, soon, until, wait_stopped, within, write,
    write_by,
};
use hstore_workload::auth;
pub(crate) use tokio::time::{Instant, sleep};

pub(crate) async fn propose_as(
    principal: Principal,
    node: &Node,
    command: Command,
) -> Result<Reply, Refusal> {
    let proposal = Proposal {
        request: None,
        principal,
        command,
    };
    node.submit(proposal, soon()).await.unwrap().1.result
}

pub(crate) async fn propose(node: &Node, command: Command) -> Result<Reply, Refusal> {
    propose_as(Principal::Node, node, command).await
}

/// Applies a command that must succeed.
pub(crate) async fn execute(node: &Node, command: Command) {
    propose(node, command).await.unwrap();
}

/// Reads all keys, and returns the revision at which the node served them.
pub(crate) async fn read(
    node: &Node,
    consistency: Consistency,
    timeout: Duration,
) -> Result<(Revision, Vec<Record>), NodeError> {
    let range = Range::new(KeyRange::all());
    let deadline = Instant::now() + timeout;
    let read = node.range(&Principal::Node, range, consistency, deadline);
    let (header, result) = read.await?;
    Ok((header.revision, result.unwrap().records))
}

/// Writes `count` keys with values of `bytes` bytes, and returns the pairs.
pub(crate) async fn fill(node: &Node, count: usize, bytes: usize) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    for n in 0..count {
        let key = format!("k{n}");
        let value = "v".repeat(bytes);
        write(node, &key, &value).await.unwrap();
        pairs.insert(key.into(), value.into());
    }
    pairs
}

pub(crate) async fn grant_lease(node: &Node, lease: i64, ttl: i64) {
    let granted = propose(node, Command::GrantLease(GrantLease { lease, ttl })).await;
    assert_eq!(granted, Ok(Reply::Lease(LeaseReply::Granted { ttl })));
}

pub(crate) async fn remaining_ttl(node: &Node, lease: i64) -> Option<Duration> {
    let lookup = node.lease(&Principal::Node, lease, false, soon());
    Some(lookup.await.unwrap().1?.remaining)
}

/// Enables authentication. The user `u` has the role `r` with the given permission.
pub(crate) async fn enable_auth(node: &Node, keys: KeyRange, access: Access) {
    let key = TokenKey([7; 32]);
    for command in [
        auth::add_user("root", None),
        auth::grant_role("root", "root"),
        AuthCommand::RoleAdd { name: "r".into() },
        auth::add_user("u", None),
        auth::grant_role("u", "r"),
        auth::grant("r", keys, access),
        AuthCommand::Enable { key },
    ] {
        assert_eq!(propose(node, Command::Auth(command)).await, Ok(Reply::Auth));
    }
}

/// Returns a user at the node's current auth revision.
pub(crate) fn user(node: &Node, name: &str) -> Principal {
    let name = name.into();
    let revision = node.auth().revision();
    Principal::User(Identity { name, revision })
}

pub(crate) fn unconditional(changes: Vec<SettingChange>) -> ChangeSettings {
    let expected = None;
    ChangeSettings { expected, changes }
}

pub(crate) async fn change_settings(
    node: &Node,
    changes: Vec<SettingChange>,
) -> Result<SettingsVersion, NodeError> {
    node.change_settings(&Principal::Node, unconditional(changes), soon())
        .await
}

/// Sets a setting of one node, or of the cluster.
pub(crate) async fn set(node: &Node, scope: Option<NodeId>, value: SettingValue) {
    let changes = vec![SettingChange::set(scope, value)];
    change_settings(node, changes).await.unwrap();
}

pub(crate) async fn allocate(node: &Node, member: &Member) -> NodeId {
    let allocation = node.allocate(&Principal::Node, member.incarnation, "", soon());
    allocation.await.unwrap().node
}

pub(crate) fn membership(node: &Node) -> Membership {
    node.status().leader_state.membership
}

pub(crate) async fn wait_for(description: &str, mut condition: impl FnMut() -> bool) {
    until(description, || condition().then_some(())).await;
}

/// Waits until every running node has purged part of its log.
pub(crate) async fn wait_purged(world: &World) {
    let is_purged = |node: &Node| node.status().purged.is_some();
    wait_for("logs are purged", || world.running().iter().all(is_purged)).await;
}

/// Partitions a host from all others and returns the rule IDs.
pub(crate) fn isolate(world: &World, host: usize) -> Vec<u64> {
    let addresses = world.addresses();
    let mut others: Vec<&str> = addresses.iter().map(String::as_str).collect();
    world.net.cut(others.remove(host), &others)
}

/// Leaves the replacement of a silent leader to the election timeout, as explicit timing does.
pub(crate) fn disable_adaptive_failover(nodes: &[Node]) {
    for node in nodes {
        node.set_adaptive_failover(false);
    }
}

pub(crate) async fn crash_all(world: &World, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        world.crash(host).await;
    }
}

pub(crate) async fn start_all(world: &World, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        world.start(host).await;
    }
}

/// Makes nodes started from now on take snapshots early and retain few log entries.
pub(crate) fn snapshot_early(world: &World) {
    world.configure(|config| {
        config.snapshot_log_bytes_min = 32 * 1024;
        config.log_keep_entries_max = 8;
        config.log_keep_bytes_max = 4 * 1024;
    });
}
