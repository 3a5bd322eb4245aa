//! Tests the index against a model that retains every record.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use hstore_core::key::KeyRange;

use super::sweep::SWEEP_RECORDS_MAX;
use super::*;

mod large;

/// Every record that was pushed, in order.
#[derive(Default)]
struct Model {
    records: Vec<(Vec<u8>, Meta)>,
}

impl Model {
    fn newest(&self, key: &[u8], at: Revision) -> Option<Meta> {
        let mut versions = self.records.iter().rev().filter(|(other, _)| other == key);
        versions
            .find(|(_, meta)| meta.mod_revision <= at)
            .map(|(_, meta)| *meta)
    }

    fn live(&self, keys: &KeyRange, at: Revision) -> Vec<(Vec<u8>, Meta)> {
        let all_keys: BTreeSet<&Vec<u8>> = self.records.iter().map(|(key, _)| key).collect();
        let in_range = all_keys.into_iter().filter(|key| keys.contains(key));
        in_range
            .filter_map(|key| Some((key.clone(), self.newest(key, at)?)))
            .filter(|(_, meta)| !meta.is_tombstone())
            .collect()
    }
}

fn scan_all(index: &Index, keys: &KeyRange, at: Revision, step: usize) -> Vec<(Vec<u8>, Meta)> {
    let mut records = Vec::new();
    let mut next = None;
    loop {
        let chunk = index.scan(keys, next.as_ref(), at, step);
        records.extend(chunk.records().map(|(k, meta)| (k.to_vec(), *meta)));
        next = chunk.next;
        if next.is_none() {
            return records;
        }
    }
}

/// Returns the metadata of a record, which is a tombstone if `version` is 0.
fn record(revision: i64, sub: u32, version: i64) -> Meta {
    Meta {
        mod_revision: Revision(revision),
        sub,
        version,
        ..Meta::default()
    }
}

/// Key number, whether to delete, lease ID, and whether to start a new revision.
type Write = (u8, bool, i64, bool);

fn build(writes: &[Write]) -> (Index, Model) {
    let mut index = Index::default();
    let mut model = Model::default();
    let mut alive = BTreeMap::<u8, (Revision, i64)>::new();
    let mut revision = Revision(2);
    let mut sub = 0;
    for (key_id, is_delete, lease, starts_revision) in writes {
        if *starts_revision {
            revision = revision.next();
            sub = 0;
        }
        let prefix = &b"a key that is longer than it: "[..usize::from(*key_id) * 3];
        let key = [prefix, &[*key_id]].concat();
        let meta = if *is_delete {
            alive.remove(key_id);
            record(revision.0, sub, 0)
        } else {
            let generation = alive.entry(*key_id).or_insert((revision, 0));
            generation.1 += 1;
            Meta {
                create_revision: generation.0,
                lease: *lease,
                ..record(revision.0, sub, generation.1)
            }
        };
        sub += 1;
        index.push(&key, |_live| meta);
        model.records.push((key, meta));
    }
    (index, model)
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let lease = prop::sample::select(vec![0, 0, 0, 7]);
    let write = (0u8..9, prop::bool::weighted(0.3), lease, any::<bool>());
    prop::collection::vec(write, 0..120)
}

proptest! {
    #[test]
    fn reads_match_model_at_every_revision(writes in writes(), step in 1usize..6) {
        let (index, model) = build(&writes);
        let last = model.records.last().map_or(2, |(_, meta)| meta.mod_revision.0);
        let ranges = [
            KeyRange::all(),
            KeyRange::From(vec![4].into()),
            KeyRange::Span { start: b"a key".as_slice().into(), end: b"a key that is l".as_slice().into() },
            KeyRange::One(vec![0].into()),
        ];
        for at in (1..=last + 1).map(Revision) {
            for keys in &ranges {
                prop_assert_eq!(scan_all(&index, keys, at, step), model.live(keys, at));
            }
        }
        let live = model.live(&KeyRange::From(Bytes::new()), Revision(i64::MAX));
        prop_assert_eq!(index.live_keys(), live.len() as u64);
        let attached = live.iter().filter(|(_, meta)| meta.lease == 7);
        let attached: Vec<_> = attached.map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(index.attached(7, &[], usize::MAX), attached);
        prop_assert_eq!(index.records(), model.records.len() as u64);
    }

    #[test]
    fn sweep_removes_exactly_the_invisible_records(
        writes in writes(), compacted in 0i64..70, keys_at_a_time in 1usize..5,
    ) {
        let compacted = Revision(compacted);
        let (mut index, model) = build(&writes);
        let before: Vec<_> = model.records.iter()
            .filter(|(key, meta)| index.is_live(key, meta.position(), compacted))
            .map(|(_, meta)| meta.position())
            .collect();
        let mut dropped = BTreeSet::new();
        let mut sweep = Sweep::new(compacted);
        while !index.sweep(&mut sweep, keys_at_a_time, &mut |position| {
            assert!(dropped.insert(position), "record dropped twice");
        }) {}

        let last = model.records.last().map_or(2, |(_, meta)| meta.mod_revision.0);
        for at in (compacted.0..=last + 1).map(Revision) {
            let all = KeyRange::From(Bytes::new());
            prop_assert_eq!(scan_all(&index, &all, at, 100), model.live(&all, at));
        }
        let kept: Vec<_> = model.records.iter()
            .map(|(_, meta)| meta.position())
            .filter(|position| !dropped.contains(position))
            .collect();
        prop_assert_eq!(&kept, &before);
        prop_assert_eq!(index.records(), kept.len() as u64);
        for (key, meta) in &model.records {
            prop_assert_eq!(index.contains(key, meta.position()), kept.contains(&meta.position()));
            // A record below the compaction revision survives only if it is live at that revision.
            if kept.contains(&meta.position()) && meta.mod_revision < compacted {
                prop_assert_eq!(model.newest(key, compacted), Some(*meta));
                prop_assert!(!meta.is_tombstone());
            }
        }

        // Compacting during load must give the same index as sweeping.
        let mut builder = IndexBuilder::new(compacted);
        let mut left_out = BTreeSet::new();
        let mut sorted = model.records.clone();
        sorted.sort_by_key(|(key, meta)| (key.clone(), meta.position()));
        for (key, meta) in &sorted {
            builder.push(key, meta, &mut |position| { left_out.insert(position); });
        }
        let loaded = builder.finish();
        prop_assert_eq!(left_out, dropped);
        prop_assert_eq!(loaded.records(), index.records());
    }

    #[test]
    fn sweep_does_not_change_visible_history(writes in writes(), compacted in 0i64..70) {
        let compacted = Revision(compacted);
        let (mut index, model) = build(&writes);
        let names: BTreeSet<_> = model.records.iter().map(|(key, _)| key.clone()).collect();
        let list = |index: &Index, key: &[u8]| {
            index.history(key, compacted, Revision(60), Revision(50), 5)
        };
        let before: Vec<_> = names.iter().map(|key| list(&index, key)).collect();
        let mut sweep = Sweep::new(compacted);
        while !index.sweep(&mut sweep, 2, &mut |_| {}) {}
        let after: Vec<_> = names.iter().map(|key| list(&index, key)).collect();
        prop_assert_eq!(before, after);
    }
}

#[test]
fn extreme_metadata_is_stored_without_loss() {
    let numbers = [0, 13, 16, 26, 48, 63].map(|bits| 1i64 << bits);
    let numbers = [numbers, numbers.map(|limit| limit.wrapping_sub(1)), [-1; 6]].concat();
    for (created, version) in numbers
        .iter()
        .flat_map(|a| numbers.iter().map(|b| (*a, *b)))
    {
        let mut index = Index::default();
        let records = [1, (1 << 48) - 1, 1 << 48, i64::MAX].map(|revision| Meta {
            create_revision: Revision(created),
            lease: version,
            ..record(revision, created as u32, version)
        });
        for (len, meta) in (1..).zip(records) {
            index.push(b"k", |_live| meta);
            let stored: Vec<_> = index.find(b"k").unwrap().iter().collect();
            assert_eq!(stored, records[..len]);
        }
    }
}

#[test]
fn tombstone_survives_compaction_at_its_revision() {
    let mut index = Index::default();
    let put = record(2, 0, 1);
    let tombstone = record(3, 0, 0);
    index.push(b"k", |_live| put);
    index.push(b"k", |_live| tombstone);
    let history = |index: &Index, compacted| {
        index.history(b"k", Revision(compacted), Revision(9), Revision(9), 9)
    };
    assert_eq!(history(&index, 0), [tombstone, put]);
    assert_eq!(history(&index, 3), [tombstone]);
    assert_eq!(history(&index, 4), []);
}

#[test]
fn sweep_keeps_all_records_of_compaction_revision() {
    let mut index = Index::default();
    let [old, put, tombstone] = [record(2, 0, 1), record(3, 0, 2), record(3, 1, 0)];
    for meta in [old, put, tombstone] {
        index.push(b"k", |_live| meta);
    }
    let mut dropped = Vec::new();
    let mut sweep = |compacted| {
        let mut sweep = Sweep::new(Revision(compacted));
        while !index.sweep(&mut sweep, 9, &mut |position| dropped.push(position)) {}
        dropped.len()
    };
    assert_eq!(sweep(3), 1, "only the record of revision 2 is dropped");
    assert_eq!(sweep(4), 3, "all records are dropped");
}

#[test]
fn sweep_step_is_bounded_for_long_history() {
    const RECORDS: u64 = 300_000;
    let mut index = Index::default();
    for n in 1..=RECORDS as i64 {
        index.push(b"hot", |_live| record(n, 0, n));
    }
    let mut sweep = Sweep::new(Revision(RECORDS as i64));
    let mut dropped = Vec::new();
    let mut is_done = false;
    while !is_done {
        let before = dropped.len();
        is_done = index.sweep(&mut sweep, 1024, &mut |position| dropped.push(position));
        assert!(dropped.len() - before <= SWEEP_RECORDS_MAX);
    }
    assert!(dropped.is_sorted(), "records are dropped oldest first");
    assert_eq!((dropped.len() as u64, index.records()), (RECORDS - 1, 1));
}

#[test]
fn scanned_keys_hold_no_spare_capacity() {
    let mut index = Index::default();
    for n in 0..5 {
        index.push(&[n; 1000], |_live| record(1, n.into(), 1));
    }
    let chunk = index.scan(&KeyRange::all(), None, Revision(1), 200);
    let (first, _) = chunk.records().next().unwrap();
    drop(chunk);
    assert_eq!(Vec::from(first).capacity(), 5000);
}

#[test]
fn scan_skips_deleted_keys() {
    const KEYS: i64 = 5000;
    let mut index = Index::default();
    for n in 0..KEYS {
        index.push(&n.to_be_bytes(), |_live| record(1, n as u32, 1));
    }
    for n in 0..KEYS - 1 {
        index.push(&n.to_be_bytes(), |_live| record(2, n as u32, 0));
    }
    let all = KeyRange::From(Vec::new().into());
    let chunk = index.scan(&all, None, Revision(2), 200);
    assert_eq!((chunk.records().count(), chunk.next), (1, None));
    assert_eq!(scan_all(&index, &all, Revision(1), 200).len() as i64, KEYS);
}
