//! Remembers where the entries of recent leaders begin, also after the log is purged (ADR 0021).
//!
//! Voters that are restored from copies lack committed entries, and may reuse their log IDs. A leader
//! therefore describes its log at the start of each connection, and a follower compares that with its
//! own before the leader's entries or snapshot can overwrite anything.
//!
//! Invariant: a forgotten tenure only shortens the comparison. It never fences a follower.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::types::{LeaderId, LogIdWire, RaftLogId, decode_log_id, encode_log_id};

const TENURES_MAX: usize = 128;

/// The start of one leader's entries.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Tenure {
    /// The last entry that the leader had when it was elected.
    #[prost(message, required, tag = "1")]
    previous: LogIdWire,
    #[prost(message, required, tag = "2")]
    first: LogIdWire,
    /// A random ID of the leader's process. A restarted node never resumes its term.
    #[prost(fixed64, tag = "3")]
    process: u64,
}

impl Tenure {
    pub(super) fn log_ids(&self) -> [RaftLogId; 2] {
        [self.previous, self.first].map(decode_log_id)
    }

    fn leader(&self) -> LeaderId {
        decode_log_id(self.first).leader_id
    }
}

/// The tenures that a node knows, whether or not its log has their entries. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Lineage {
    tenures: watch::Sender<BTreeMap<LeaderId, Tenure>>,
    process: u64,
}

impl Lineage {
    pub(crate) fn new(saved: &[Tenure], process: u64) -> Lineage {
        let lineage = Lineage {
            process,
            ..Lineage::default()
        };
        lineage.add(saved);
        lineage
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<LeaderId, Tenure>> {
        self.tenures.subscribe()
    }

    /// Records the first entry that this node has proposed since its election.
    pub(super) fn begin(&self, previous: RaftLogId, first: RaftLogId) {
        let previous = encode_log_id(&previous);
        let first = encode_log_id(&first);
        self.add(&[Tenure {
            previous,
            first,
            process: self.process,
        }]);
    }

    pub(super) fn add(&self, tenures: &[Tenure]) {
        self.tenures.send_if_modified(|known| {
            let mut is_modified = false;
            for tenure in tenures.iter().take(TENURES_MAX) {
                is_modified |= known.insert(tenure.leader(), *tenure) != Some(*tenure);
            }
            while known.len() > TENURES_MAX {
                known.pop_first();
            }
            is_modified
        });
    }

    /// Returns the tenures in any log that ends with an entry of `leader`, newest first.
    pub(super) fn chain(&self, leader: LeaderId) -> Vec<Tenure> {
        let known = self.tenures.borrow();
        let previous = |it: &&Tenure| known.get(&decode_log_id(it.previous).leader_id);
        let chain = std::iter::successors(known.get(&leader), previous);
        chain.take(TENURES_MAX).copied().collect()
    }

    /// Returns an entry of the log that ends at `last`, whose ID `other` uses for another entry.
    pub(super) fn find_reused(&self, last: RaftLogId, other: &[Tenure]) -> Option<RaftLogId> {
        let is_reused = |own: &Tenure| {
            other
                .iter()
                .any(|it| it.leader() == own.leader() && it != own)
        };
        let reused = self.chain(last.leader_id).into_iter().rfind(is_reused)?;
        Some(decode_log_id(reused.first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> RaftLogId {
        RaftLogId::new(LeaderId { term, node_id: 1 }, index)
    }

    #[test]
    fn only_the_tenures_in_the_log_are_compared() {
        let own = Lineage::new(&[], 7);
        let restored = Lineage::new(&[], 8);
        own.begin(id(1, 9), id(2, 10));
        own.begin(id(1, 9), id(3, 10));
        own.begin(id(2, 20), id(4, 21));
        restored.begin(id(1, 9), id(2, 10));
        let other = restored.chain(id(2, 0).leader_id);
        for (last, reused) in [
            (id(1, 9), None),
            (id(3, 15), None),
            (id(4, 30), Some(id(2, 10))),
            (id(5, 40), None),
        ] {
            assert_eq!(own.find_reused(last, &other), reused, "{last}");
            assert_eq!(own.find_reused(last, &own.chain(last.leader_id)), None);
        }
    }

    #[test]
    fn memory_is_bounded_and_a_cycle_ends() {
        let lineage = Lineage::default();
        (1..=1000).for_each(|term| lineage.begin(id(term, 1), id(term, 2)));
        assert_eq!(lineage.subscribe().borrow().len(), TENURES_MAX);
        assert_eq!(lineage.chain(id(1000, 0).leader_id).len(), TENURES_MAX);
    }
}
