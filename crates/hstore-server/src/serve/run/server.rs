//! The state of a started server.

use std::path::PathBuf;
use std::sync::Arc;

use hstore_client::local::{Details, Registry, RunningNode};
use hstore_core::membership::Member;
use hstore_node::{Identity, Node};
use hstore_runtime::{StartRecord, ThreadExecutors};
use hstore_storage::os::DirectoryLock;
use hstore_tls::Security;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::listeners::Listeners;
use super::registration::{details, registry_entry};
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

    /// Returns the current details of the node's record `entry`.
    pub(crate) fn registry_details(&self, registry: &Registry, entry: &RunningNode) -> Details {
        details(&self.node, entry, &self.settings, registry.peers(entry))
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
