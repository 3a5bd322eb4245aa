//! The state of a started server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_client::local::{Details, Registry, RunningNode, process_start};
use hstore_client::v1::ProbeResponse;
use hstore_core::membership::Member;
use hstore_node::{Identity, Node};
use hstore_runtime::{StartRecord, ThreadExecutors};
use hstore_storage::os::DirectoryLock;
use hstore_tls::Security;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::listeners::Listeners;
use crate::serve::join::JoinHosts;
use crate::settings::Settings;

/// A running node with its listeners, threads and directory lock.
pub(crate) struct RunningServer {
    pub(crate) settings: Settings,
    pub(crate) record: StartRecord,
    /// The absolute path of the data directory.
    pub(crate) data: PathBuf,
    pub(crate) identity: Identity,
    /// The name and addresses to advertise to the cluster.
    pub(crate) member: Member,
    pub(crate) name_is_generated: bool,
    /// Whether the data directory had no identity before this start.
    pub(crate) is_new: bool,
    /// The number of voters that a new cluster needs before it serves clients.
    pub(crate) initial_voters: Option<usize>,
    /// Whether the node saw a leader during startup.
    pub(crate) had_leader: bool,
    pub(crate) node: Node,
    /// The hosts to join through, if the node is not a member yet.
    pub(crate) join: Option<JoinHosts>,
    pub(crate) security: Security,
    pub(crate) listeners: Listeners,
    /// Runs the continuous backup, and ends shortly after the node has stopped.
    pub(crate) archiver: JoinHandle<()>,
    pub(crate) threads: Arc<ThreadExecutors>,
    pub(crate) lock: DirectoryLock,
    pub(crate) started_at: Instant,
}

impl RunningServer {
    pub(crate) fn registry_entry(&self) -> RunningNode {
        registry_entry(
            &self.member,
            &self.identity,
            &self.data,
            &self.settings,
            &self.security,
        )
    }

    pub(crate) fn to_proto_member(&self) -> hstore_proto::hstore::v1::Member {
        hstore_proto::hstore::v1::Member {
            node_id: self.identity.node.0,
            name: self.member.name.clone(),
            peer_address: self.member.peer_address.clone(),
            client_address: self.member.client_address.clone(),
            incarnation: self.identity.incarnation.0,
            started_as: self.member.started_as.clone().unwrap_or_default(),
        }
    }
}

/// Registers a node before it serves, so that commands find every node that a client can use. A copy
/// of a running node's data directory must not replace that node's entry.
pub(crate) fn register(registry: &Registry, entry: &RunningNode, is_joining: bool) {
    let is_same = |other: &RunningNode| {
        other.cluster_id == entry.cluster_id && other.node_id == entry.node_id
    };
    if !registry.running().iter().any(is_same) {
        let _repeated_when_ready = if is_joining {
            registry.publish_with(
                entry,
                Details {
                    is_joining,
                    ..Details::default()
                },
            )
        } else {
            registry.publish(entry)
        };
    }
    let _only_a_hint = registry.waiting().withdraw(entry);
}

/// Registers a node that has no cluster yet, so that `list` and `stop` find it until it serves.
pub(crate) fn register_waiting(own: &ProbeResponse, data: &Path) {
    let pid = std::process::id();
    let entry = RunningNode {
        name: own.name.clone(),
        pid,
        process_start: process_start(pid).unwrap_or(0),
        client_address: own.client_address.clone(),
        cluster_name: own.cluster_name.clone(),
        data: data.to_owned(),
        ..RunningNode::default()
    };
    let _only_a_hint = Registry::for_current_user().waiting().publish(&entry);
}

pub(crate) fn registry_entry(
    member: &Member,
    identity: &Identity,
    data: &Path,
    settings: &Settings,
    security: &Security,
) -> RunningNode {
    let pid = std::process::id();
    RunningNode {
        name: member.name.clone(),
        pid,
        process_start: process_start(pid).unwrap_or(0),
        client_address: member.client_address.clone(),
        peer_address: member.peer_address.clone(),
        cluster_id: identity.cluster.to_string(),
        cluster_name: identity.cluster_name.clone(),
        node_id: identity.node.0,
        data: data.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        requires_tls: !settings.urls.is_client_plain()
            && security.uses_tls(hstore_tls::Port::Client),
    }
}
