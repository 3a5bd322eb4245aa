//! Reorders records from position order, in which blocks hold them, to key order, in which the
//! index is built. This is a merge sort in memory: batches that fit the CPU cache are sorted and
//! packed into runs, and the runs are merged at the end. The cost barely depends on the order in
//! which the keys were written.
//!
//! A packed record takes about 12 bytes, plus the bytes of its key that differ from the previous
//! key in its run.
//!
//! Invariants:
//! - Records come out in key order, and those of one key in the order in which they were added.
//! - Runs are never stored, so their encoding is not a format.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use prost::encoding::{decode_varint, encode_varint};

use hstore_core::id::Revision;
use hstore_core::record::Meta;

/// A batch is sorted once it reaches either limit. Small in tests, so that they merge many runs.
const BATCH_RECORDS_MAX: usize = if cfg!(test) { 16 } else { 64 * 1024 };
const BATCH_KEY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The key bytes that one sorting pass compares.
const DIGIT_BYTES: usize = 11;

/// Sorts records by key.
#[derive(Debug, Default)]
pub(super) struct RecordSorter {
    batch: Batch,
    /// All runs. One large allocation returns to the OS when it is freed, unlike many small ones.
    packed: Vec<u8>,
    /// The location of each run in `packed`, oldest first.
    runs: Vec<Range<usize>>,
}

impl RecordSorter {
    pub(super) fn add(&mut self, key: &[u8], meta: Meta) {
        let Batch { keys, records } = &mut self.batch;
        records.push((keys.len()..keys.len() + key.len(), meta));
        keys.extend_from_slice(key);
        if records.len() >= BATCH_RECORDS_MAX || keys.len() >= BATCH_KEY_BYTES_MAX {
            self.pack_batch();
        }
    }

    /// Visits all records in order.
    pub(super) fn finish(mut self, mut visit: impl FnMut(&[u8], &Meta)) {
        self.pack_batch();
        drop(self.batch);
        let runs = self.runs.into_iter().enumerate();
        let cursors = runs.filter_map(|(run, range)| Cursor::first(run, &self.packed[range]));
        let mut heap: BinaryHeap<Box<Cursor<'_>>> = cursors.map(Box::new).collect();
        while let Some(mut least) = heap.peek_mut() {
            visit(&least.key, &least.meta);
            if !least.advance() {
                PeekMut::pop(least);
            }
        }
    }

    fn pack_batch(&mut self) {
        let start = self.packed.len();
        let mut previous: &[u8] = &[];
        for item in self.batch.sorted() {
            let (key, meta) = self.batch.get(item.index());
            let shared = common_prefix_len(previous, key);
            let age = meta.mod_revision.0.wrapping_sub(meta.create_revision.0);
            for field in [
                meta.mod_revision.0 as u64,
                u64::from(meta.sub),
                age as u64,
                meta.version as u64,
                meta.lease as u64,
                shared as u64,
                (key.len() - shared) as u64,
            ] {
                encode_varint(field, &mut self.packed);
            }
            self.packed.extend_from_slice(&key[shared..]);
            previous = key;
        }
        self.runs.push(start..self.packed.len());
        self.batch.keys.clear();
        self.batch.records.clear();
    }
}

/// The records that are not in a run yet.
#[derive(Debug, Default)]
struct Batch {
    keys: Vec<u8>,
    /// The location of each record's key in `keys`, and its metadata.
    records: Vec<(Range<usize>, Meta)>,
}

impl Batch {
    fn get(&self, index: u32) -> (&[u8], &Meta) {
        let (key, meta) = &self.records[index as usize];
        (&self.keys[key.clone()], meta)
    }

    /// Sorts by the first digit of the keys, then each group of equal digits by the next, and so on.
    /// Comparing integers is several times faster than comparing keys through their locations.
    fn sorted(&self) -> Vec<SortItem> {
        let indexes = 0..self.records.len() as u32;
        let mut items: Vec<_> = indexes.map(|index| SortItem::new(&[], index)).collect();
        let mut groups = vec![(0..items.len(), 0)];
        while let Some((range, offset)) = groups.pop() {
            let mut start = range.start;
            let group = &mut items[range];
            for item in group.iter_mut() {
                *item = SortItem::new(&self.get(item.index()).0[offset..], item.index());
            }
            group.sort_unstable();
            for equal in group.chunk_by(|left, right| left.digit() == right.digit()) {
                if equal.len() > 1 && equal[0].has_more_digits() {
                    groups.push((start..start + equal.len(), offset + DIGIT_BYTES));
                }
                start += equal.len();
            }
        }
        items
    }
}

/// From the most significant byte: [`DIGIT_BYTES`] of a key, padded with zeros; the remaining length
/// of the key, capped at one more than that; and the record's index in the batch. The length puts a
/// key before its extensions, and the index makes the sort stable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortItem(u128);

impl SortItem {
    fn new(key: &[u8], index: u32) -> SortItem {
        let mut bytes = [0; size_of::<u128>()];
        match key.first_chunk::<DIGIT_BYTES>() {
            Some(digit) => bytes[..DIGIT_BYTES].copy_from_slice(digit),
            None => bytes[..key.len()].copy_from_slice(key),
        }
        bytes[DIGIT_BYTES] = key.len().min(DIGIT_BYTES + 1) as u8;
        SortItem(u128::from_be_bytes(bytes) | u128::from(index))
    }

    fn index(self) -> u32 {
        self.0 as u32
    }

    /// Returns the key bytes and the length.
    fn digit(self) -> u128 {
        self.0 >> u32::BITS
    }

    fn has_more_digits(self) -> bool {
        usize::from(self.digit() as u8) > DIGIT_BYTES
    }
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let words = left.chunks_exact(8).zip(right.chunks_exact(8));
    let len = 8 * words.take_while(|(left, right)| left == right).count();
    let bytes = left[len..].iter().zip(&right[len..]);
    len + bytes.take_while(|(left, right)| left == right).count()
}

/// The current record of a run. The order is reversed, because `BinaryHeap` yields its maximum.
#[derive(PartialEq, Eq)]
struct Cursor<'p> {
    key: Vec<u8>,
    /// The run's number, which orders the records of one key.
    run: usize,
    meta: Meta,
    rest: &'p [u8],
}

impl<'p> Cursor<'p> {
    fn first(run: usize, packed: &'p [u8]) -> Option<Cursor<'p>> {
        let mut cursor = Cursor {
            key: Vec::new(),
            run,
            meta: Meta::default(),
            rest: packed,
        };
        cursor.advance().then_some(cursor)
    }

    /// Moves to the next record, or returns false at the end of the run.
    fn advance(&mut self) -> bool {
        let mut rest = self.rest;
        if rest.is_empty() {
            return false;
        }
        let mut field = || decode_varint(&mut rest).expect("a run holds whole records");
        let mod_revision = field() as i64;
        self.meta = Meta {
            mod_revision: Revision(mod_revision),
            sub: field() as u32,
            create_revision: Revision(mod_revision.wrapping_sub(field() as i64)),
            version: field() as i64,
            lease: field() as i64,
        };
        let (shared, suffix_len) = (field() as usize, field() as usize);
        let (suffix, rest) = rest.split_at(suffix_len);
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        self.rest = rest;
        true
    }
}

impl Ord for Cursor<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.key, other.run).cmp(&(&self.key, self.run))
    }
}

impl PartialOrd for Cursor<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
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
    fn output_matches_a_stable_sort() {
        let keys = keys();
        // Ascending, descending, scattered, few distinct keys, and one key.
        for stride in [1, keys.len() - 1, 37, keys.len() / 4, 0] {
            for count in [0, 1, BATCH_RECORDS_MAX, 3 * keys.len() + 1] {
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
