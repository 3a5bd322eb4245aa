//! Scans and counts key ranges. Both work in chunks, so that the caller holds its lock only briefly.

use bytes::Bytes;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Meta;

use super::tree::{Bounds, Part, Skip};
use super::{History, Index};

/// A scan chunk ends early once its keys reach this size.
const CHUNK_KEY_BYTES_MAX: usize = 256 * 1024;

/// Reaching a leaf costs about as much as decoding the records of this many keys.
const LEAF_VISIT_KEYS: usize = 8;

/// The result of one [`Index::scan`] call.
#[derive(Debug)]
pub(crate) struct ScanChunk {
    /// The concatenated keys of `records`.
    keys: Bytes,
    /// The key length and the metadata of each live record.
    records: Vec<(usize, Meta)>,
    /// The key to resume at, or `None` at the end of the range.
    pub(crate) next: Option<Bytes>,
}

impl ScanChunk {
    /// Returns the live records, in key order. The keys share one allocation.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Bytes, &Meta)> {
        let mut keys = self.keys.clone();
        let records = self.records.iter();
        records.map(move |(len, meta)| (keys.split_to(*len), meta))
    }
}

/// The result of one [`Index::count`] call.
#[derive(Debug)]
pub(crate) struct CountChunk {
    /// The number of live keys before `next`.
    pub(crate) count: u64,
    /// The key to resume at, or `None` at the end of the range.
    pub(crate) next: Option<Bytes>,
}

impl Index {
    /// Scans `keys` at revision `at`, resuming at the key `from`. Visits at most `visit_max` keys.
    pub(crate) fn scan(
        &self,
        keys: &KeyRange,
        from: Option<&Bytes>,
        at: Revision,
        visit_max: usize,
    ) -> ScanChunk {
        let mut buffer = Vec::new();
        let mut records = Vec::new();
        let mut visited = 0;
        let next = self.walk(keys, from, Skip::Empty(at), |part| {
            let Part::Keys(leaf, range) = part else {
                return Ok(());
            };
            let range = leaf.trim(range, at);
            records.reserve(range.len().min(visit_max - visited));
            leaf.keys().try_for_each(range, |index, key| {
                if visited == visit_max || buffer.len() >= CHUNK_KEY_BYTES_MAX {
                    return Err(Bytes::copy_from_slice(key));
                }
                visited += 1;
                if let Some(meta) = leaf.get(index, at) {
                    buffer.extend_from_slice(key);
                    records.push((key.len(), meta));
                }
                Ok(())
            })
        });
        // A response keeps this allocation, but is charged only for the keys.
        buffer.shrink_to_fit();
        ScanChunk {
            keys: buffer.into(),
            records,
            next,
        }
    }

    /// Returns where to resume a scan for records that are newer than `since`, and whether the leaf
    /// there has any. Passes over at most `leaves_max` leaves. Returns `None` at the end of `keys`.
    pub(crate) fn seek_written(
        &self,
        keys: &KeyRange,
        from: Option<&Bytes>,
        since: Revision,
        mut leaves_max: usize,
    ) -> Option<(Bytes, bool)> {
        let mut is_found = false;
        let next = self.walk(keys, from, Skip::Unwritten(since), |part| match part {
            Part::Keys(leaf, range) if !range.is_empty() => {
                is_found = leaf.written() > since;
                if is_found || leaves_max == 0 {
                    return Err(leaf.keys().key(range.start).into());
                }
                leaves_max -= 1;
                Ok(())
            }
            _ => Ok(()),
        });
        next.map(|next| (next, is_found))
    }

    /// Counts the leaves of `keys` that have a record after revision `since`, up to `leaves_max`.
    pub(crate) fn written_leaves(
        &self,
        keys: &KeyRange,
        since: Revision,
        leaves_max: usize,
    ) -> usize {
        let mut leaves = 0;
        self.walk(keys, None, Skip::Unwritten(since), |part| {
            if matches!(part, Part::Keys(leaf, _) if leaf.written() > since) {
                leaves += 1;
            }
            if leaves >= leaves_max {
                return Err(Bytes::new());
            }
            Ok(())
        });
        leaves
    }

    /// Visits the keys that have a record after revision `since`, resuming at the key `from`.
    /// `visit` returns how many records it has examined. Returns the key to resume at, after about
    /// `visit_max` keys and records.
    pub(crate) fn visit_written(
        &self,
        keys: &KeyRange,
        from: Option<&Bytes>,
        since: Revision,
        visit_max: usize,
        visit: &mut dyn FnMut(&[u8], &History) -> usize,
    ) -> Option<Bytes> {
        let mut visited = 0;
        self.walk(keys, from, Skip::Unwritten(since), |part| {
            let Part::Keys(leaf, range) = part else {
                return Ok(());
            };
            leaf.keys().try_for_each(range, |index, key| {
                if visited >= visit_max {
                    return Err(Bytes::copy_from_slice(key));
                }
                visited += 1;
                if leaf.is_written(index, since) {
                    visited += visit(key, &leaf.history(index));
                }
                Ok(())
            })
        })
    }

    /// Counts the live keys of `keys` at revision `at`, resuming at the key `from`. Stops after
    /// about as much work as visiting `visit_max` keys. Only the leaves at the ends of the range and
    /// those in which a key was created or deleted after `at` cause work.
    pub(crate) fn count(
        &self,
        keys: &KeyRange,
        from: Option<&Bytes>,
        at: Revision,
        visit_max: usize,
    ) -> CountChunk {
        let mut count = 0;
        let mut visited = 0;
        let next = self.walk(keys, from, Skip::Unchanged(at), |part| {
            match part {
                Part::Skipped(live_keys) => count += live_keys,
                Part::Keys(_, range) if range.is_empty() => {}
                Part::Keys(leaf, range) if visited >= visit_max => {
                    return Err(leaf.keys().key(range.start).into());
                }
                Part::Keys(leaf, range) => {
                    visited += LEAF_VISIT_KEYS;
                    count += leaf.try_count(range.clone(), at).unwrap_or_else(|| {
                        visited += range.len();
                        range.filter_map(|index| leaf.get(index, at)).count() as u64
                    });
                }
            }
            Ok(())
        });
        CountChunk { count, next }
    }

    /// Walks `keys`, starting at `from`, until `visit` returns the key to resume at.
    fn walk(
        &self,
        keys: &KeyRange,
        from: Option<&Bytes>,
        skip: Skip,
        mut visit: impl FnMut(Part<'_>) -> Result<(), Bytes>,
    ) -> Option<Bytes> {
        let successor;
        let end = match keys {
            KeyRange::One(key) => {
                successor = [key, &[0][..]].concat();
                Some(&successor[..])
            }
            KeyRange::Span { end, .. } => Some(&end[..]),
            KeyRange::From(_) => None,
        };
        let start = Some(&from.unwrap_or(keys.start())[..]);
        let bounds = Bounds { start, end };
        self.tree.walk(bounds, skip, &mut visit).err()
    }
}
