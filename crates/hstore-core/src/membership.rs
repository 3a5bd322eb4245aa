//! Cluster membership for snapshots and status output, independent of the Raft library's types.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{Incarnation, LogId, NodeId};

/// The members and voters as of one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The entry that established this membership, or `None` before bootstrap.
    pub log_id: Option<LogId>,
    /// The voter sets: one normally, two during joint consensus.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// All members, including learners.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// Returns whether `node` is in any voter set.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|config| config.contains(&node))
    }

    /// Returns whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }
}

/// A cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The human-readable name, unique in the cluster.
    pub name: String,
    /// The name the node was started with, if a setting overrides it.
    pub started_as: Option<String>,
    /// The peer address, as `host:port` or a [URL](crate::peer_url).
    pub peer_address: String,
    /// The client address, as `host:port`.
    pub client_address: String,
    /// The identity of the member's data directory.
    pub incarnation: Incarnation,
}

impl Member {
    /// Returns the name the node was started with.
    pub fn startup_name(&self) -> &str {
        self.started_as.as_deref().unwrap_or(&self.name)
    }

    /// Returns the member with its name overridden, or reset to its startup name if `name` is
    /// `None`.
    #[must_use]
    pub fn with_name_override(self, name: Option<&str>) -> Member {
        let original = self.started_as.unwrap_or(self.name);
        let new_name = name.filter(|name| *name != original).map(ToOwned::to_owned);
        let (name, started_as) = match new_name {
            Some(new_name) => (new_name, Some(original)),
            None => (original, None),
        };
        Member {
            name,
            started_as,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_name_survives_repeated_overrides() {
        let member = Member {
            name: "n1".to_owned(),
            ..Member::default()
        };
        let renamed = member
            .clone()
            .with_name_override(Some("a"))
            .with_name_override(Some("b"));
        assert_eq!((renamed.name.as_str(), renamed.startup_name()), ("b", "n1"));
        assert_eq!(renamed.clone().with_name_override(Some("n1")), member);
        assert_eq!(renamed.with_name_override(None), member);
    }
}
