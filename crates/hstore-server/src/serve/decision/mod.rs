//! Decides whether a starting node resumes, founds a cluster, joins one or agrees with others.
//!
//! [`decide`] performs no I/O. `plan` gathers its facts, and `admission` carries out its decision.
//!
//! Invariants:
//! - A node that belongs to a cluster never founds, waits for or joins another one.
//! - A node that has a cluster to join never founds one, and neither does a replica.
//! - A node that has seeds founds a cluster only by agreement with them. A silent seed may have one.
//! - A node that has waited or tried to join may be known to other nodes, so it founds a cluster
//!   only by agreement with them.

#[cfg(test)]
mod tests;

use std::path::Path;

use hstore_node::{Identity, Stage, StartError};
use hstore_runtime::data_dir::damage_hint;
use hstore_term::{CommandError, command_error};

use super::directory::Directory;
use super::errors::start_error;
use crate::reach::discover::ClusterView;

/// The advice for an empty node that has seeds, but no `--bootstrap-expect`.
pub(super) const HOW_TO_FOUND: &str = "to found a new cluster, start all N seeds with \
    --bootstrap-expect N, or this node with --bootstrap-expect 1 and no seeds";

/// The observations that determine how a node starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) directory: &'a Directory,
    pub(super) has_etcd_flags: bool,
    pub(super) is_replica: bool,
    /// The name or ID given with `--cluster`.
    pub(super) wanted_cluster: Option<&'a str>,
    /// The running cluster that a new or interrupted join has found.
    pub(super) join_cluster: Option<&'a ClusterView>,
    /// The cluster of the host that was given to `join`, if the node has joined already.
    pub(super) host_cluster: Option<&'a ClusterView>,
    /// The value of `--bootstrap-expect`.
    pub(super) bootstrap_expect: Option<u32>,
    /// Whether there are seeds other than the members of etcd's `--initial-cluster`.
    pub(super) has_seeds: bool,
    /// Whether the start record has the hosts of an interrupted join.
    pub(super) has_join_hosts: bool,
}

/// How a node starts. `unassigned` is the identity of an earlier attempt that reached no cluster. It
/// is reused, because other nodes may know its incarnation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision<'a> {
    /// Starts from the data directory, without contacting another node first.
    Resume(&'a Identity),
    /// Creates a cluster whose only member is this node.
    Found,
    /// Becomes a member of an existing cluster.
    Join(Join<'a>),
    /// Elects a founder with the members of etcd's command line, and founds or joins that cluster.
    Form(&'a Directory),
    /// Waits until a seed has a cluster to join, or until `expect` empty nodes agree on a founder.
    Wait {
        expect: Option<u32>,
        unassigned: Option<&'a Identity>,
    },
}

/// The step at which a join begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Join<'a> {
    /// The node needs an ID from `cluster`.
    New {
        cluster: &'a ClusterView,
        unassigned: Option<&'a Identity>,
    },
    /// The node has an ID, and its cluster responded.
    Continue {
        cluster: &'a ClusterView,
        identity: &'a Identity,
    },
    /// The node has an ID, but its cluster did not respond. The quorum may depend on this node, so
    /// it starts at once and joins through the recorded hosts.
    Recorded(&'a Identity),
}

/// Why a node must not start.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refusal<'a> {
    /// `--cluster` names a cluster other than the node's.
    OtherName {
        own: &'a Identity,
        wanted: &'a str,
    },
    /// The node was told to join a cluster other than its own.
    OtherCluster {
        own: &'a Identity,
        other: &'a ClusterView,
    },
    /// An earlier attempt reached no cluster, and this one has none to join or wait for.
    NoCluster,
    /// Only etcd's command line tells how to continue with the directory.
    NeedsEtcdFlags,
    /// etcd's command line would found a cluster without asking the seeds.
    SeedsWithEtcdFlags,
    /// A replica would take part in creating a cluster.
    ReplicaWouldVote,
    /// A member of the cluster to join runs a release before the previous one.
    OutdatedCluster,
    LostIdentity,
    Mixed,
    /// Only etcd's command line resets a node.
    Reset,
    StrayMarker,
}

pub(super) fn decide(facts: Facts<'_>) -> Result<Decision<'_>, Refusal<'_>> {
    let decision = for_directory(facts)?;
    match decision {
        Decision::Join(_) if facts.join_cluster.is_some_and(is_outdated) => {
            Err(Refusal::OutdatedCluster)
        }
        _ if !facts.is_replica => Ok(decision),
        Decision::Found | Decision::Wait { .. } | Decision::Form(_) => {
            Err(Refusal::ReplicaWouldVote)
        }
        Decision::Join(_) | Decision::Resume(_) => Ok(decision),
    }
}

fn is_outdated(cluster: &ClusterView) -> bool {
    let is_old = |version: &str| {
        ["0.1.", "0.2.", "0.3.", "0.4."]
            .iter()
            .any(|it| version.starts_with(it))
    };
    cluster
        .description
        .members
        .iter()
        .any(|it| is_old(&it.version))
}

fn for_directory(facts: Facts<'_>) -> Result<Decision<'_>, Refusal<'_>> {
    match facts.directory {
        Directory::LostIdentity => Err(Refusal::LostIdentity),
        Directory::Mixed => Err(Refusal::Mixed),
        Directory::StrayMarker => Err(Refusal::StrayMarker),
        Directory::Member(own) => with_cluster(facts, own),
        Directory::Empty(_) if facts.has_etcd_flags && facts.has_seeds => {
            Err(Refusal::SeedsWithEtcdFlags)
        }
        directory if facts.has_etcd_flags => Ok(Decision::Form(directory)),
        Directory::Reset => Err(Refusal::Reset),
        Directory::Restored(own) => with_cluster(facts, own),
        Directory::Empty(unassigned) => without_cluster(facts, unassigned.as_ref()),
        Directory::Etcd | Directory::Leaving => Err(Refusal::NeedsEtcdFlags),
    }
}

fn without_cluster<'a>(
    facts: Facts<'a>,
    unassigned: Option<&'a Identity>,
) -> Result<Decision<'a>, Refusal<'a>> {
    match (facts.join_cluster, facts.bootstrap_expect, unassigned) {
        (Some(cluster), _, _) => Ok(Decision::Join(Join::New {
            cluster,
            unassigned,
        })),
        (None, expect, _) if expect.is_some() || facts.has_seeds => {
            Ok(Decision::Wait { expect, unassigned })
        }
        (None, _, None) => Ok(Decision::Found),
        (None, _, Some(_)) => Err(Refusal::NoCluster),
    }
}

fn with_cluster<'a>(facts: Facts<'a>, own: &'a Identity) -> Result<Decision<'a>, Refusal<'a>> {
    if let Some(wanted) = facts.wanted_cluster
        && wanted != own.cluster_name
        && wanted != own.cluster.to_string()
    {
        return Err(Refusal::OtherName { own, wanted });
    }
    if let Some(other) = facts.join_cluster.or(facts.host_cluster)
        && other.description.cluster_id != own.cluster.0
    {
        return Err(Refusal::OtherCluster { own, other });
    }
    Ok(match (facts.join_cluster, own.stage) {
        (Some(cluster), _) => Decision::Join(Join::Continue {
            cluster,
            identity: own,
        }),
        (None, Stage::Joining) if facts.has_join_hosts => Decision::Join(Join::Recorded(own)),
        (None, _) => Decision::Resume(own),
    })
}

impl Refusal<'_> {
    /// Returns the cause and the remedy for the data directory `data`.
    pub(super) fn into_error(self, data: &Path) -> CommandError {
        let dir = data.display();
        let (own, other) = match self {
            Refusal::NeedsEtcdFlags => {
                return command_error!(
                    DataUnusable,
                    "{dir} belongs to a member that has yet to join its cluster"
                )
                .hint("start hstore-server with etcd's command line");
            }
            Refusal::SeedsWithEtcdFlags => {
                return command_error!(
                    InvalidConfig,
                    "{dir} is empty, and etcd's command line would found a cluster without the seeds"
                )
                .hint("list all members in --initial-cluster, or unset HSTORE_SEEDS");
            }
            Refusal::ReplicaWouldVote => {
                return command_error!(InvalidConfig, "a replica can only join a running cluster").hint(
                    "use hstore-server join --replica, or with etcd's command line, member add --learner",
                );
            }
            Refusal::OutdatedCluster => {
                return command_error!(
                    Unsupported,
                    "a member of the cluster runs a release before 0.5.0"
                )
                .hint("upgrade every member first; hstore-server list shows their versions");
            }
            Refusal::LostIdentity => {
                return command_error!(DataCorrupt, "{dir} has lost its `identity` file")
                    .hint(damage_hint(data));
            }
            Refusal::Reset => {
                let hint = format!(
                    "to reset or restore the member, start it with etcd's command line; to keep \
                     its data, move member/ away and delete {}",
                    super::member_marker::RECORD
                );
                return command_error!(DataUnusable, "{dir}/member was deleted or replaced")
                    .hint(hint);
            }
            Refusal::StrayMarker => {
                let hint = super::member_marker::stray_hint(data);
                return command_error!(
                    DataUnusable,
                    "{dir}/member comes from elsewhere, and has none of hstore's data"
                )
                .hint(hint);
            }
            Refusal::Mixed => {
                let hint = "to start from member/, move everything else out of the directory; \
                            otherwise move member/";
                return command_error!(
                    DataUnusable,
                    "{dir} has both hstore's files and a new member/ of etcd"
                )
                .hint(hint);
            }
            Refusal::OtherName { own, wanted } => (own, wanted.to_owned()),
            Refusal::OtherCluster { own, other } => (own, other.summary()),
            Refusal::NoCluster => {
                return start_error(&StartError::NoCluster, data).hint(
                    "it has waited for other nodes or tried to join them; start it with their \
                     --seeds, or found a new cluster with --bootstrap-expect 1",
                );
            }
        };
        command_error!(
            ClusterMismatch,
            "the data directory {} belongs to cluster {} ({}), not to {other}",
            data.display(),
            own.cluster_name,
            own.cluster
        )
        .hint("use a different --data, or start the node in its own cluster")
    }
}
