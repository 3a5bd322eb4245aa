//! A copy of the committed log, gathered from the nodes' synced disks before they purge it.
//!
//! Entries are copied from a log only up to a committed entry that the same log contains, so no
//! copied entry is ever truncated later.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::command::Proposal;
use hstore_core::id::LogIndex;
use hstore_core::version::ClusterVersion;
use hstore_node::encoded_proposals;

use crate::invariants::ClusterSample;

/// The payloads of committed entries, by index.
#[derive(Clone, Debug, Default)]
pub struct CommittedLog {
    entries: BTreeMap<LogIndex, Bytes>,
}

impl CommittedLog {
    /// Copies newly committed entries from a sample.
    pub fn observe(&mut self, sample: &ClusterSample) {
        let (Some(committed), Some(logs)) = (sample.committed(), &sample.logs) else {
            return;
        };
        for disk in logs.iter().filter(|disk| !disk.lost) {
            let Some(Ok(log)) = &disk.log else { continue };
            if log.at(committed.index) != Some(committed) {
                continue;
            }
            for ((id, _checksum), payload) in log.entries.iter().zip(&log.payloads) {
                if id.index <= committed.index {
                    let slot = self.entries.entry(id.index);
                    slot.or_insert_with(|| Bytes::copy_from_slice(payload));
                }
            }
        }
    }

    #[cfg(test)]
    pub(super) fn from_entries(entries: Vec<Vec<Proposal>>) -> CommittedLog {
        let payload = |proposals: Vec<Proposal>| {
            let batch = hstore_core::codec::Batch {
                time: hstore_core::id::LeaseTime(0),
                proposals: proposals.iter().map(Proposal::encode).collect(),
            };
            // Version and kind (docs/formats.md).
            let mut bytes = vec![1, 1];
            bytes.extend_from_slice(&batch.encode());
            Bytes::from(bytes)
        };
        let entries = (1..).map(LogIndex).zip(entries.into_iter().map(payload));
        CommittedLog {
            entries: entries.collect(),
        }
    }

    /// Returns the proposals from the start of the log up to the first gap.
    pub fn proposals(&self) -> impl Iterator<Item = (LogIndex, Vec<Option<Proposal>>)> {
        let first = self.entries.keys().next().map_or(0, |index| index.0);
        let contiguous = self
            .entries
            .iter()
            .zip(first..)
            .take_while(move |((index, _), expected)| first <= 1 && index.0 == *expected);
        contiguous.map(|((index, payload), _)| (*index, proposals_of(payload)))
    }
}

/// Decodes a payload. The ledger models the commands of cluster version 1; any other yields `None`.
fn proposals_of(payload: &Bytes) -> Vec<Option<Proposal>> {
    let is_modeled = |it: &Proposal| it.command.since() == ClusterVersion::INITIAL;
    let decode = |bytes| Proposal::decode(bytes).ok().filter(is_modeled);
    encoded_proposals(payload).into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replayed(indexes: &[u64]) -> Vec<u64> {
        let entries = indexes.iter().map(|n| (LogIndex(*n), Bytes::new()));
        let log = CommittedLog {
            entries: entries.collect(),
        };
        log.proposals().map(|(index, _)| index.0).collect()
    }

    #[test]
    fn proposals_stop_at_first_gap() {
        assert_eq!(replayed(&[0, 1, 2, 4, 5]), [0, 1, 2]);
        assert_eq!(replayed(&[1, 2]), [1, 2]);
        assert!(replayed(&[3, 4]).is_empty() && replayed(&[]).is_empty());
    }
}
