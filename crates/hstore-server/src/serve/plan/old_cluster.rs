//! Finds out which members of a stopped node's cluster are running, with that node's credentials.
//!
//! Invariant: an address that accepts connections is reported as down only if it proves to be
//! something else. A paused node, an older release or a TLS failure proves nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::dns::await_lookup;
use hstore_core::id::{NodeId, Revision};
use hstore_core::membership::Membership;
use hstore_core::trust::TrustDocument;
use hstore_doctor::nodes;
use hstore_node::Identity;
use hstore_runtime::StartRecord;
use hstore_term::CommandError;
use hstore_tls::{Security, Trust};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::serve::join::enroll::{NodeCredentials, connect_peer};
use crate::serve::security;
use crate::serve::security::certificates;
use crate::settings::{Layer, Settings, Sources};

/// The time limit for a connection attempt, and for a member's view of its cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// What answers at a member's peer address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Running,
    /// The address accepts connections, but no node identified itself.
    Unidentified,
    Down,
}

/// The state of a stopped node's cluster.
#[derive(Debug)]
pub(crate) struct OldCluster {
    pub(crate) members: BTreeMap<NodeId, Presence>,
    /// The revision of each running node that reported one.
    pub(crate) revisions: BTreeMap<NodeId, Revision>,
    /// Whether a running node reports a quorum, possibly of members that the stopped node does not
    /// know.
    pub(crate) reports_quorum: bool,
    /// The address of a node whose cluster has the same name but another ID, as after a recovery.
    pub(crate) successor: Option<String>,
}

impl OldCluster {
    /// Probes the members of the cluster of `own`, and the seeds recorded in the data directory `data`.
    /// `document` is the one in its log.
    pub(crate) async fn probe(
        data: &Path,
        own: &Identity,
        membership: &Membership,
        document: &TrustDocument,
    ) -> Result<OldCluster, CommandError> {
        let settings = recorded_settings(data);
        // Without the node's certificate files, its peers count as unidentified.
        let security = settings.as_ref().map(security::from_settings);
        let security: Security = security.and_then(Result::ok).unwrap_or_default();
        let stored = if certificates::is_lost(data) {
            Trust::decode(&document.bytes)
                .ok()
                .map(|trust| (document.version, trust))
        } else {
            certificates::load(data)?
        };
        if let Some(stored) = stored {
            certificates::use_provisionally(&security, stored)?;
        }
        let seeds = settings.map(|settings| settings.seeds).unwrap_or_default();
        let members = membership.members.values();
        let addresses = members.map(|member| &member.peer_address).chain(&seeds);
        let found = join_all(addresses.map(|address| probe(&security, own, address))).await;
        let is_running = |node| found.iter().any(|found| found.nodes.contains(&node));
        let members = membership.members.keys().zip(&found).map(|(node, found)| {
            let presence = if is_running(*node) {
                Presence::Running
            } else if found.is_unidentified {
                Presence::Unidentified
            } else {
                Presence::Down
            };
            (*node, presence)
        });
        Ok(OldCluster {
            members: members.collect(),
            revisions: found
                .iter()
                .flat_map(|found| found.revisions.clone())
                .collect(),
            reports_quorum: found.iter().any(|found| found.reports_quorum),
            successor: found.iter().find_map(|found| found.successor.clone()),
        })
    }
}

/// The result of probing one address.
#[derive(Default)]
struct Found {
    /// The nodes of the cluster that responded.
    nodes: Vec<NodeId>,
    revisions: Vec<(NodeId, Revision)>,
    is_unidentified: bool,
    successor: Option<String>,
    reports_quorum: bool,
}

async fn probe(security: &Security, own: &Identity, address: &str) -> Found {
    let credentials = NodeCredentials {
        security,
        token: None,
    };
    let mut found = Found::default();
    for (candidate, result) in credentials.probe(address).await.unwrap_or_default() {
        match result {
            // The cluster ID was lost, so any node may be a member.
            Ok(_node) if own.cluster.0 == 0 => found.is_unidentified = true,
            Ok(node) if node.cluster_id == own.cluster.0 => {
                found.nodes.push(NodeId(node.node_id));
                let describe = async {
                    let member = connect_peer(security, &node.peer_address).await.ok()?;
                    member.describe().await.ok()
                };
                await_lookup(&[&node.peer_address]).await;
                let view = timeout(STEP_TIMEOUT, describe).await.ok().flatten();
                if let Some(row) = view
                    .as_ref()
                    .and_then(|view| nodes::find(view, node.node_id))
                {
                    found
                        .revisions
                        .push((NodeId(node.node_id), Revision(row.revision)));
                }
                found.reports_quorum |= view.is_some_and(|view| view.quorum);
            }
            Ok(node) if node.cluster_id != 0 && node.cluster_name == own.cluster_name => {
                found.successor = Some(node.client_address);
            }
            Ok(_other_cluster) => {}
            Err(_no_identity) => {
                let connection = timeout(STEP_TIMEOUT, TcpStream::connect(candidate.address)).await;
                found.is_unidentified |= matches!(connection, Ok(Ok(_)));
            }
        }
    }
    found
}

fn recorded_settings(data: &Path) -> Option<Settings> {
    let recorded = Layer::from_record(&StartRecord::read(data).ok()??, data).ok()?;
    let sources = Sources::from_process(Layer::default(), None);
    Settings::parse(&sources.merge_over(recorded).ok()?).ok()
}
