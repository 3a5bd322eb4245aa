//! What the members tell each other while they form a cluster. It travels as JSON in the metadata
//! of `Discovery.Probe` (docs/formats.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(super) use crate::serve::formation_record::{Candidate, EtcdContents, Listed, Source};

pub(super) const DEFAULT_TOKEN: &str = "etcd-cluster";

/// A member's place in etcd's cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct EtcdLog {
    pub(super) member: u64,
    /// The sorted IDs of etcd's voters.
    pub(super) voters: Vec<u64>,
    pub(super) commit_index: u64,
    /// The number of entries after `commit_index`, which may be committed too.
    pub(super) later_entries: u64,
    /// The term and index of the last entry. It is set only once the directory is fenced.
    pub(super) last: Option<(u64, u64)>,
    /// The host and port of its peer URL.
    pub(super) address: Option<String>,
    pub(super) data: EtcdContents,
    /// The candidates whose responses it has received and compared. It is `None` unless the member
    /// is waiting with the data of etcd.
    pub(super) compared: Option<BTreeSet<u64>>,
    /// Whether each member with a common revision has the same data, by etcd's ID.
    pub(super) verdicts: BTreeMap<u64, bool>,
    /// Its revisions at `commit_index` and at the end of its log.
    pub(super) revisions: (i64, i64),
    /// The revision that each voter had applied when it sent a hash as etcd.
    pub(super) etcd_revisions: BTreeMap<u64, i64>,
}

impl EtcdLog {
    /// Returns whether etcd can no longer start on this member, so that its log is final. A
    /// restored directory has no log to report, and never counts as fenced.
    pub(super) fn is_fenced(&self) -> bool {
        self.last.is_some()
    }

    pub(super) fn name(&self, member: u64) -> &str {
        self.data
            .members
            .get(&member)
            .map_or("a member", String::as_str)
    }
}

/// The cluster of a running member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Cluster {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) voters: usize,
    /// The number of voters that it still waits for before it serves clients, or 0.
    pub(super) awaited_voters: usize,
    /// The index of the last entry that it took over from etcd.
    pub(super) etcd_index: u64,
    /// Whether it was founded without data, and has no keys, leases or users.
    pub(super) is_unused: bool,
    /// The hosts and ports of the members that have yet to join.
    pub(super) awaited_addresses: Option<Vec<String>>,
}

/// A member's response to a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    pub(super) own: Candidate,
    /// The name that a cluster without data must have, if there is one.
    pub(super) token: Option<String>,
    /// The member's explicit `--initial-cluster-token`, as a cluster name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) explicit_token: Option<String>,
    /// The host and port of its peer URL, if `--initial-cluster-state` is `existing`.
    #[serde(skip)]
    pub(super) joining_address: Option<String>,
    /// The member's data, or the data from which its cluster started.
    pub(super) source: Source,
    pub(super) etcd: EtcdLog,
    /// The number of voters that the member lists, including itself.
    pub(super) listed_voters: usize,
    /// Whether its data has been verified or, if it runs, whether others can join through it.
    pub(super) is_ready: bool,
    pub(super) may_found: bool,
    /// Whether it can reach a majority, and so could count their votes.
    pub(super) reaches_majority: bool,
    /// A vote for `own` means that the member has been elected.
    pub(super) vote: Option<Candidate>,
    pub(super) cluster: Option<Cluster>,
    /// An unused cluster that accepts no more writes, and that its members must leave.
    pub(super) dissolved: Option<u64>,
    /// Whether it still has files of etcd that differed from its cluster's data.
    pub(super) keeps_differing_data: bool,
}

impl State {
    pub(super) fn is_takeover(&self) -> bool {
        matches!(self.source, Source::Etcd { .. })
    }

    /// Returns whether this member has received the responses of `other`.
    pub(super) fn has_compared(&self, other: &State) -> bool {
        self.etcd
            .compared
            .as_ref()
            .is_none_or(|it| it.contains(&other.own.id))
    }

    /// Returns whether `other` is known to have a token other than this member's explicit one.
    pub(super) fn token_differs(&self, other: &State) -> bool {
        let name = other.cluster.as_ref().map(|it| &it.name);
        let tokens = self
            .explicit_token
            .as_ref()
            .zip(other.explicit_token.as_ref());
        tokens.is_some_and(|(own, theirs)| own != theirs && Some(own) != name)
    }

    /// Returns whether `peer` merely still lists this machine, which now belongs to another cluster.
    pub(super) fn ignores(&self, peer: &Peer) -> bool {
        let has_default = peer.state.explicit_token.is_none()
            && peer
                .state
                .cluster
                .as_ref()
                .is_some_and(|it| it.name == DEFAULT_TOKEN);
        let differs = self.token_differs(&peer.state)
            || has_default
                && self
                    .explicit_token
                    .as_ref()
                    .is_some_and(|it| it != DEFAULT_TOKEN);
        self.source == Source::Empty && !peer.is_listed && differs
    }

    pub(super) fn is_elected(&self) -> bool {
        self.vote.as_ref() == Some(&self.own)
    }

    pub(super) fn majority(&self) -> usize {
        self.listed_voters / 2 + 1
    }
}

/// The latest response of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) state: State,
    /// Whether this node lists the peer.
    pub(super) is_listed: bool,
    /// Whether the peer lists this node, by name and address.
    pub(super) lists_this_node: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_of_the_previous_release_without_data_of_etcd_is_understood() {
        let log: EtcdLog = serde_json::from_str(r#"{"member":7,"compared":null}"#).unwrap();
        assert_eq!((log.member, log.compared), (7, None));
    }
}
