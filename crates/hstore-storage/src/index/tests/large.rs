//! Tests trees of several levels, which split, merge and are rebuilt, against a plain map.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::{Meta, Position};

use super::super::tree::{Bounds, Skip};
use super::super::{Index, IndexBuilder, Sweep};
use super::{record, scan_all};

const LEASES: [i64; 4] = [1, 255, i64::MAX, -1];

/// An index and its model.
#[derive(Default)]
struct Harness {
    index: Index,
    /// The records that have not been reported as dropped.
    model: BTreeMap<Vec<u8>, Vec<Meta>>,
    revision: i64,
    compacted: i64,
    random: u64,
}

impl Harness {
    fn below(&mut self, end: usize) -> usize {
        self.random = (self.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        (self.random >> 33) as usize % end
    }

    /// Returns a key that often is a prefix of others, and sometimes is empty.
    fn key(&mut self, prefix_lens: &[usize]) -> Vec<u8> {
        let mut key = vec![b'a'; prefix_lens[self.below(prefix_lens.len())]];
        for _ in 0..self.below(9) {
            key.push([0, 1, b'a', 0xfe, 0xff][self.below(5)]);
        }
        key
    }

    fn write(&mut self, key: &[u8], is_delete: bool) {
        let lease = LEASES.get(self.below(8)).copied().unwrap_or(0);
        let records = self.model.entry(key.to_vec()).or_default();
        let live = records.last().copied().filter(|meta| !meta.is_tombstone());
        self.revision += 1;
        let meta = if is_delete {
            record(self.revision, 0, 0)
        } else {
            Meta {
                create_revision: live.map_or(Revision(self.revision), |live| live.create_revision),
                lease,
                ..record(self.revision, 0, live.map_or(1, |live| live.version + 1))
            }
        };
        let pushed = self.index.push(key, |found| {
            assert_eq!(found, live);
            meta
        });
        assert_eq!(pushed, (meta, records.last().map(Meta::position)));
        records.push(meta);
    }

    fn delete_range(&mut self, keys: &KeyRange) {
        self.revision += 1;
        let revision = Revision(self.revision);
        let mut expected = self.live(keys, revision).into_iter().zip(0..);
        let mut from = Some(keys.start().clone());
        let mut next = Position { revision, sub: 0 };
        while let Some(start) = from {
            from = self
                .index
                .delete_leaf(keys, &start, &mut next, |key, meta, replaced| {
                    let ((live_key, live), sub) = expected.next().unwrap();
                    assert_eq!((&key[..], replaced), (&live_key[..], live.position()));
                    assert_eq!(meta, record(revision.0, sub, 0));
                    self.model.get_mut(&live_key).unwrap().push(meta);
                });
        }
        assert_eq!(expected.next(), None);
    }

    /// Compacts by sweeping, or by building a new index.
    fn compact(&mut self, revisions_kept: i64, is_rebuild: bool) {
        self.compacted = self.compacted.max(self.revision - revisions_kept);
        let compacted = Revision(self.compacted);
        let mut dropped = Vec::new();
        let on_drop = &mut |position| dropped.push(position);
        if is_rebuild {
            let mut builder = IndexBuilder::new(compacted);
            for (key, records) in &self.model {
                for meta in records {
                    builder.push(key, meta, on_drop);
                }
            }
            self.index = builder.finish();
        } else {
            let mut sweep = Sweep::new(compacted);
            let step = 1 + self.below(100);
            while !self.index.sweep(&mut sweep, step, on_drop) {}
        }
        let mut expected = Vec::new();
        self.model.retain(|_, records| {
            let visible = newest(records, compacted);
            let is_dead = |meta: &mut Meta| meta.mod_revision < compacted && Some(*meta) != visible;
            expected.extend(records.extract_if(.., is_dead).map(|meta| meta.position()));
            !records.is_empty()
        });
        assert_eq!(dropped, expected);
    }

    fn live(&self, keys: &KeyRange, at: Revision) -> Vec<(Vec<u8>, Meta)> {
        let in_range = self.model.iter().filter(|(key, _)| keys.contains(key));
        let live = in_range.filter_map(|(key, records)| Some((key.clone(), newest(records, at)?)));
        live.collect()
    }

    fn check(&mut self, prefix_lens: &[usize]) {
        let all = KeyRange::From(Bytes::new());
        let latest = Revision(self.revision);
        for age in [0, 1, 3, 20, 100, 1000, i64::MAX] {
            let at = Revision(self.compacted.max(self.revision - age));
            let [start, end] = [(); 2].map(|()| Bytes::from(self.key(prefix_lens)));
            let one = KeyRange::One(start.clone());
            let prefix = KeyRange::prefix(&end);
            for keys in [all.clone(), one, prefix, KeyRange::Span { start, end }] {
                let live = self.live(&keys, at);
                let step = 1 + self.below(200);
                assert_eq!(count(&self.index, &keys, at, step).0, live.len() as u64);
                assert!(scan_all(&self.index, &keys, at, step) == live);
            }
        }
        for (key, records) in &self.model {
            assert_eq!(self.index.get(key, latest), newest(records, latest));
        }
        for since in [Revision(0), Revision(latest.0 / 2), Revision(latest.0 - 1)] {
            let mut stored = Vec::new();
            let mut from = None;
            while {
                from = self
                    .index
                    .visit_written(&all, from.as_ref(), since, 7, &mut |key, it| {
                        stored.push((key.to_vec(), it.iter().collect::<Vec<_>>()));
                        0
                    });
                from.is_some()
            } {}
            let mut written = self.model.clone();
            written.retain(|_, records| records.iter().any(|it| it.mod_revision > since));
            assert!(stored == Vec::from_iter(written), "since {since}");
        }
        let live = self.live(&all, latest);
        for (key, meta) in &live {
            let key = Bytes::from(key.clone());
            let since = Revision(meta.mod_revision.0 - 1);
            let found = self.index.seek_written(&all, Some(&key), since, 1);
            assert_eq!(found, Some((key, true)));
        }
        assert_eq!(
            self.index.seek_written(&all, None, latest, usize::MAX),
            None
        );
        for lease in LEASES {
            let attached = live.iter().filter(|(_, meta)| meta.lease == lease);
            assert!(
                attached
                    .map(|(key, _)| key)
                    .eq(&self.index.attached(lease, &[], usize::MAX))
            );
        }
        assert_eq!(self.index.live_keys(), live.len() as u64);
        let records: usize = self.model.values().map(Vec::len).sum();
        assert_eq!(self.index.records(), records as u64);
    }

    fn leaves(&self) -> usize {
        let start = None;
        let end = None;
        let mut leaves = 0;
        let Ok(()) = self
            .index
            .tree
            .walk(Bounds { start, end }, Skip::Nothing, &mut |_| {
                leaves += 1;
                Ok::<(), Infallible>(())
            });
        leaves
    }
}

fn newest(records: &[Meta], at: Revision) -> Option<Meta> {
    let newest = records.iter().rfind(|meta| meta.mod_revision <= at);
    newest.copied().filter(|meta| !meta.is_tombstone())
}

/// Returns the count and the number of chunks that it took.
fn count(index: &Index, keys: &KeyRange, at: Revision, step: usize) -> (u64, usize) {
    let mut count = 0;
    let mut chunks = 0;
    let mut next = None;
    while chunks == 0 || next.is_some() {
        let chunk = index.count(keys, next.as_ref(), at, step);
        count += chunk.count;
        chunks += 1;
        next = chunk.next;
    }
    (count, chunks)
}

/// Grows and shrinks an index twice, and then empties it.
fn grow_and_shrink(seed: u64, writes: usize, prefix_lens: &[usize]) {
    let mut harness = Harness {
        random: seed,
        ..Harness::default()
    };
    for is_rebuild in [false, true] {
        for round in [writes, writes / 10] {
            for _ in 0..round {
                let key = harness.key(prefix_lens);
                let is_delete = harness.below(5) == 0;
                harness.write(&key, is_delete);
            }
            harness.check(prefix_lens);
            harness.compact(writes as i64 / 4, is_rebuild);
        }
        harness.check(prefix_lens);
        for _ in 0..4 {
            let [start, end] = [(); 2].map(|()| Bytes::from(harness.key(prefix_lens)));
            harness.delete_range(&KeyRange::Span { start, end });
        }
        harness.check(prefix_lens);
        // Delete a contiguous third of the keys, and most of the others.
        let keys: Vec<_> = harness.model.keys().cloned().collect();
        for (index, key) in keys.iter().enumerate() {
            if index * 3 / keys.len() == 1 || harness.below(10) > 0 {
                harness.write(key, true);
            }
        }
        harness.compact(30, false);
        harness.check(prefix_lens);
    }
    for key in harness.model.clone().keys() {
        harness.write(key, true);
    }
    harness.write(b"last", false);
    harness.compact(0, false);
    harness.check(prefix_lens);
    assert!(harness.leaves() <= 2, "empty leaves are removed");
}

#[test]
fn short_keys_match_model() {
    grow_and_shrink(1, 4000, &[0, 0, 7, 20]);
}

#[test]
fn keys_around_the_prefix_limit_match_model() {
    grow_and_shrink(2, 1000, &[0, 250, 254, 255, 256, 300]);
}

#[test]
fn very_long_keys_match_model() {
    grow_and_shrink(3, 150, &[0, 3000, 3000, 17_000]);
}

/// Returns an index of `len` live keys, which are the even big-endian numbers.
fn even_numbers(len: u32) -> Harness {
    let mut harness = Harness::default();
    for number in 0..len {
        harness.write(&(2 * number).to_be_bytes(), false);
    }
    harness
}

#[test]
fn count_visits_only_leaves_with_later_creations_or_deletions() {
    let mut harness = even_numbers(10_000);
    let at = Revision(harness.revision);
    for number in (0..20_000u32).step_by(20) {
        harness.write(&number.to_be_bytes(), false);
    }
    harness.write(&5001u32.to_be_bytes(), false);
    harness.write(&15_000u32.to_be_bytes(), true);
    // With a step of 1, each chunk visits one leaf. The first leaf is always visited.
    let all = KeyRange::all();
    assert_eq!(count(&harness.index, &all, at, 1).0, 10_000);
    assert_eq!(count(&harness.index, &all, at, 1).1, 3);
    let latest = Revision(harness.revision);
    assert_eq!(count(&harness.index, &all, latest, 1), (10_000, 1));
}

#[test]
fn sweep_merges_sparse_leaves() {
    let mut harness = even_numbers(4000);
    for number in (0..4000u32).filter(|number| number % 20 != 0) {
        harness.write(&(2 * number).to_be_bytes(), true);
    }
    assert!(harness.leaves() > 100);
    harness.compact(0, false);
    assert!(harness.leaves() <= 200 / 16, "{} leaves", harness.leaves());
}

#[test]
fn built_index_counts_at_old_revisions() {
    let mut harness = even_numbers(1000);
    harness.compact(1000, true);
    for at in 0..=1000 {
        let (count, _) = count(&harness.index, &KeyRange::all(), Revision(at), usize::MAX);
        assert_eq!(count, at as u64);
    }
}
