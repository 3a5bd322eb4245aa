//! Maps each lease to its attached keys. Keys without a lease are not stored.
//!
//! Invariant: a key is listed only under the lease of its newest record, and not at all if that
//! lease is 0 or the key is deleted.

use std::convert::Infallible;

use bytes::Bytes;

use hstore_core::record::Meta;

use super::tree::{Bounds, Part, Skip, Tree};

#[derive(Debug, Default)]
pub(super) struct LeaseKeys {
    /// Each entry is a big-endian lease ID followed by a key, and has no records.
    entries: Tree,
}

impl LeaseKeys {
    /// Moves `key` from the lease of its previous record to that of its newest.
    #[inline]
    pub(super) fn update(&mut self, key: &[u8], previous: Option<&Meta>, newest: &Meta) {
        let (from, to) = (previous.map_or(0, lease_of), lease_of(newest));
        if from != to {
            self.set_attached(from, key, false);
            self.set_attached(to, key, true);
        }
    }

    /// Returns the keys attached to `lease`, in key order.
    pub(super) fn keys(&self, lease: i64) -> Vec<Bytes> {
        let start = lease.to_be_bytes();
        let end = (lease as u64).checked_add(1).map(u64::to_be_bytes);
        let bounds = Bounds {
            start: Some(&start),
            end: end.as_ref().map(|end| &end[..]),
        };
        let mut keys = Vec::new();
        let Ok(()) = self.entries.walk(bounds, Skip::Nothing, &mut |part| {
            let Part::Keys(leaf, range) = part else {
                unreachable!("a scan skips no subtree");
            };
            leaf.keys().try_for_each(range, |_, entry| {
                keys.push(Bytes::copy_from_slice(&entry[start.len()..]));
                Ok::<(), Infallible>(())
            })
        });
        keys
    }

    fn set_attached(&mut self, lease: i64, key: &[u8], is_attached: bool) {
        if lease == 0 {
            return;
        }
        let entry = [&lease.to_be_bytes(), key].concat();
        self.entries.update(&entry, |leaf| {
            let slot = leaf.keys().search(&entry);
            match (slot.is_occupied, is_attached) {
                (false, true) => leaf.insert(slot, &entry, &[]),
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
