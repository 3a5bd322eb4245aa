//! Maps each lease to its attached keys. Keys without a lease are not stored.
//!
//! Invariant: a key is listed only under the lease of its newest record, and not at all if that
//! lease is 0 or the key is deleted.

use std::convert::Infallible;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;

use hstore_core::record::Meta;

use super::tree::{Bounds, Part, Skip, Tree};
use super::{Footprint, count_visit};

#[derive(Debug, Default)]
pub(super) struct LeaseKeys {
    /// Each entry is a big-endian lease ID followed by a key, and has no records.
    entries: Tree,
    /// Counts the changes of the leases that share a remainder.
    changes: [u64; 31],
}

impl LeaseKeys {
    /// Moves `key` from the lease of its previous record to that of its newest.
    #[inline]
    pub(super) fn update(&mut self, key: &[u8], previous: Option<&Meta>, newest: &Meta) {
        let from = previous.map_or(0, lease_of);
        let to = lease_of(newest);
        if from != to {
            self.set_attached(from, key, false);
            self.set_attached(to, key, true);
        }
    }

    pub(super) fn footprint(&self) -> Footprint {
        self.entries.footprint()
    }

    pub(super) fn keys(&self, lease: i64, from: &[u8], limit: usize) -> Vec<Bytes> {
        let id = lease.to_be_bytes();
        let start = [&id, from].concat();
        let bounds = Bounds {
            start: Some(&start),
            end: None,
        };
        let mut keys = Vec::new();
        let _ended = self.entries.walk(bounds, Skip::Nothing, &mut |part| {
            let Part::Keys(leaf, range) = part else {
                unreachable!("a scan skips no subtree");
            };
            leaf.keys().try_for_each(range, |_, entry| {
                let key = entry
                    .strip_prefix(&id)
                    .filter(|_| keys.len() < limit)
                    .ok_or(())?;
                count_visit();
                keys.push(Bytes::copy_from_slice(key));
                Ok::<(), ()>(())
            })
        });
        keys
    }

    pub(super) fn version(&self, lease: i64) -> u64 {
        self.changes[lease as usize % self.changes.len()]
    }

    pub(super) fn count(&self, lease: i64, prefix: &[u8]) -> u64 {
        let entries = KeyRange::prefix(&[&lease.to_be_bytes(), prefix].concat().into());
        let end = match &entries {
            KeyRange::Span { end, .. } => Some(&end[..]),
            KeyRange::One(_) | KeyRange::From(_) => None,
        };
        let bounds = Bounds {
            start: Some(entries.start()),
            end,
        };
        let mut count = 0;
        let Ok(()) = self
            .entries
            .walk(bounds, Skip::Unchanged(Revision(0)), &mut |part| {
                count += match part {
                    Part::Keys(_, range) => range.len() as u64,
                    Part::Skipped(keys) => keys,
                };
                Ok::<(), Infallible>(())
            });
        count
    }

    fn set_attached(&mut self, lease: i64, key: &[u8], is_attached: bool) {
        if lease == 0 {
            return;
        }
        self.changes[lease as usize % self.changes.len()] += 1;
        let entry = [&lease.to_be_bytes(), key].concat();
        self.entries.update(&entry, |leaf| {
            let slot = leaf.keys().search(&entry);
            match (slot.is_occupied, is_attached) {
                (false, true) => leaf.insert_live(slot, &entry),
                (true, false) => leaf.remove(slot.index),
                _ => {}
            }
        });
    }
}

/// Returns the record's lease ID, or 0 if it has none.
fn lease_of(meta: &Meta) -> i64 {
    if meta.is_tombstone() { 0 } else { meta.lease }
}
