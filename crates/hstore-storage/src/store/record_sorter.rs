//! Reorders records from position order, in which blocks hold them, to key order, in which the
//! index is built. This is a merge sort in memory: batches that fit the CPU cache are sorted and
//! packed into runs, and the runs are merged at the end.
//!
//! Invariants:
//! - Records come out in key order, and those of one key in the order in which they were added.
//! - Beyond [`REPEATED_BYTES_MIN`], at most about half of the memory holds further copies of keys.

mod digit;
mod merge;
mod run;

use std::ops::Range;

use hstore_core::record::Meta;

use self::digit::{DIGIT_BYTES, Digit};

/// A batch is sorted once it has this size. With its sort items it then fits an L2 cache of 1 MiB,
/// without which cache misses dominate for random keys. Small in tests, so that they merge many runs.
const BATCH_BYTES: usize = if cfg!(test) { 512 } else { 384 * 1024 };

/// Runs are not merged early to save less memory than this.
const REPEATED_BYTES_MIN: usize = if cfg!(test) { 1024 } else { 16 * 1024 * 1024 };

/// Sorts records by key.
#[derive(Debug, Default)]
pub(super) struct RecordSorter {
    /// The records that are not in a run yet: the lengths of the key and of the encoded metadata,
    /// then both.
    batch: Vec<u8>,
    /// One for each record in `batch`.
    items: Vec<SortItem>,
    /// The records in `batch` that update or delete a key.
    updates: usize,
    /// An estimate of the key bytes in `packed` that another run may also have.
    repeated_bytes: usize,
    /// All runs. One large allocation returns to the OS when it is freed, unlike many small ones.
    packed: Vec<u8>,
    /// The location of each run in `packed`, oldest first.
    runs: Vec<Range<usize>>,
}

impl RecordSorter {
    pub(super) fn add(&mut self, key: &[u8], meta: Meta) {
        let offset = self.batch.len();
        self.items.push(SortItem::new(key, offset));
        self.batch
            .extend_from_slice(&(key.len() as u64).to_be_bytes());
        self.batch.extend_from_slice(key);
        let meta_start = self.batch.len();
        run::put_meta(&mut self.batch, &meta);
        // The highest byte of the key's length is free.
        self.batch[offset] = (self.batch.len() - meta_start) as u8;
        self.updates += usize::from(meta.version != 1);
        if self.batch.len() >= BATCH_BYTES {
            self.pack_batch();
            if self.repeated_bytes > REPEATED_BYTES_MIN.max(self.packed.len() / 2) {
                self.merge_runs();
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.packed.len()
    }

    /// Visits all records in order.
    pub(super) fn finish(mut self, visit: impl FnMut(&[u8], &Meta)) {
        self.pack_batch();
        let runs = self.runs.into_iter().map(|range| &self.packed[range]);
        merge::merge(runs, visit);
    }

    fn pack_batch(&mut self) {
        self.sort_batch();
        let start = self.packed.len();
        // Doubling would count against a limit on the address space.
        if self.packed.capacity() < start + self.batch.len() {
            self.packed.reserve_exact(start / 8 + self.batch.len());
        }
        let records = self.items.len();
        let mut key_bytes = 0;
        let mut previous: &[u8] = &[];
        for item in self.items.drain(..) {
            let (key, meta) = item.record(&self.batch);
            key_bytes += run::put_key(&mut self.packed, previous, key);
            self.packed.extend_from_slice(meta);
            previous = key;
        }
        self.runs.push(start..self.packed.len());
        self.repeated_bytes += key_bytes * std::mem::take(&mut self.updates) / records.max(1);
        self.batch.clear();
    }

    /// Replaces all runs with one, which stores each key once, as the index does. Otherwise a node
    /// with many revisions of long keys would need far more memory to start than to run.
    fn merge_runs(&mut self) {
        let mut merged = Vec::new();
        let mut previous = Vec::new();
        let runs = self.runs.drain(..).map(|range| &self.packed[range]);
        merge::merge(runs, |key, meta| {
            run::put_key(&mut merged, &previous, key);
            run::put_meta(&mut merged, meta);
            key.clone_into(&mut previous);
        });
        self.runs.push(0..merged.len());
        self.packed = merged;
        self.repeated_bytes = 0;
    }

    /// Sorts by the first digit of the keys, then each group of equal digits by the next, and so on.
    fn sort_batch(&mut self) {
        let mut groups = vec![(0..self.items.len(), 0)];
        while let Some((range, skipped)) = groups.pop() {
            let mut start = range.start;
            let group = &mut self.items[range];
            if skipped > 0 {
                for item in group.iter_mut() {
                    let (key, _meta) = item.record(&self.batch);
                    *item = SortItem::new(&key[skipped..], item.offset());
                }
            }
            group.sort_unstable();
            for equal in group.chunk_by(|left, right| left.digit() == right.digit()) {
                if equal.len() > 1 && !equal[0].digit().is_last() {
                    groups.push((start..start + equal.len(), skipped + DIGIT_BYTES));
                }
                start += equal.len();
            }
        }
    }
}

/// A digit of a record's key, followed by the record's offset in the batch, which makes the sort
/// stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SortItem(u128);

impl SortItem {
    #[inline]
    fn new(key: &[u8], offset: usize) -> SortItem {
        SortItem(Digit::first(key).0 << u32::BITS | offset as u128)
    }

    fn digit(self) -> Digit {
        Digit(self.0 >> u32::BITS)
    }

    fn offset(self) -> usize {
        self.0 as u32 as usize
    }

    /// Returns the key and the encoded metadata.
    #[inline]
    fn record(self, batch: &[u8]) -> (&[u8], &[u8]) {
        let header = batch[self.offset()..].split_first_chunk();
        let (lengths, rest) = header.expect("the batch holds whole records");
        let (key, rest) = rest.split_at(u64::from_be_bytes(*lengths) as u32 as usize);
        (key, &rest[..usize::from(lengths[0])])
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::id::Revision;

    use super::*;

    /// Returns keys that are prefixes of each other, end in zeros or differ in one byte, around each
    /// digit boundary.
    fn keys() -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        for len in 0..=2 * DIGIT_BYTES + 2 {
            for suffix in [&[][..], &[0], &[0, 0], &[255]] {
                keys.push([&vec![7; len], suffix].concat());
            }
        }
        keys
    }

    #[test]
    fn revisions_of_a_long_key_do_not_each_store_it() {
        let mut sorter = RecordSorter::default();
        for version in 1..=100 {
            for key in 0..10 {
                let meta = Meta {
                    version,
                    ..Meta::default()
                };
                sorter.add(&[key; 256], meta);
            }
        }
        assert!(sorter.packed.len() < 1000 * 24, "{}", sorter.packed.len());
    }

    #[test]
    fn output_matches_a_stable_sort() {
        let keys = keys();
        // Ascending, descending, scattered, few distinct keys, and one key.
        for stride in [1, keys.len() - 1, 37, keys.len() / 4, 0] {
            for count in (0..40).chain([100, 3 * keys.len() + 1]) {
                let mut sorter = RecordSorter::default();
                let mut expected = Vec::new();
                for number in 0..count {
                    let extreme = [0, 1, -1, i64::MAX, i64::MIN][number % 5];
                    let meta = Meta {
                        create_revision: Revision(extreme),
                        mod_revision: Revision(number as i64),
                        sub: extreme as u32,
                        version: extreme / 2,
                        lease: !extreme,
                    };
                    let key = &keys[number * stride % keys.len()];
                    sorter.add(key, meta);
                    expected.push((key.clone(), meta));
                }
                expected.sort_by(|(left, _), (right, _)| left.cmp(right));
                let mut actual = Vec::new();
                sorter.finish(|key, meta| actual.push((key.to_vec(), *meta)));
                assert_eq!(actual, expected, "stride {stride}, {count} records");
            }
        }
    }
}
