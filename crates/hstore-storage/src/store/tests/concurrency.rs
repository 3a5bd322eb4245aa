//! Tests reads running concurrently with apply, flush, compaction, snapshots and repairs.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::mpsc;
use std::thread;

use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::outcome::Refusal;

use super::super::{Store, StoreFault, Unbounded, inspect};
use super::repair::repair;
use super::streams::{install, stream_bytes};
use super::world::*;

const KEYS: u8 = 40;
const ROUNDS: i64 = 60;

/// Asserts that a read is atomic and not stale. Returns false if its revision was compacted.
///
/// Each entry writes the same value to all keys, so a torn read shows two different values.
fn check_atomic(outcome: &super::super::ReadOutcome, acknowledged: i64) -> bool {
    let result = match &outcome.result {
        Ok(result) => result,
        Err(Refusal::Compacted { .. }) => return false,
        Err(other) => panic!("{other:?}"),
    };
    assert_eq!(result.count, u64::from(KEYS));
    let first = &result.records[0].value;
    assert!(
        result.records.iter().all(|record| record.value == first),
        "read saw a partially applied entry"
    );
    let round = i64::from_be_bytes(first[..8].try_into().unwrap());
    assert!(round >= acknowledged, "read missed an acknowledged write");
    true
}

/// Checks one read of each kind. Returns whether the historical one preceded its compaction.
fn check_reads(store: &Store, acknowledged: i64, entries_back: i64) -> bool {
    let latest = store.range(&all_at(0)).unwrap();
    assert!(check_atomic(&latest, acknowledged), "always readable");
    // Read at the last revision of a recent entry, which may already be compacted.
    let per_round = i64::from(KEYS);
    let entry = ((store.revision().0 - 1) / per_round - entries_back).max(1);
    let past = store.range(&all_at(1 + entry * per_round)).unwrap();
    let history = store.history_within(&Principal::Node, &[3], 3, Revision(0), &Unbounded);
    let (at, history) = history.unwrap().unwrap();
    let behind = at.0 - history[0].meta.mod_revision.0;
    assert_eq!(behind, per_round - 4, "history lags its reported revision");
    check_atomic(&past, 0)
}

/// Each of these runs once per round, on a thread of its own.
const BACKGROUND: [fn(&Store); 5] = [
    |store| store.flush().unwrap(),
    |store| while store.maintain().unwrap() == super::super::Progress::More {},
    |store| drop(store.checkpoint().unwrap()),
    |store| match store.spool_snapshot(&|| true) {
        Err(StoreFault::Replaced) => {}
        reader => assert_eq!(inspect(reader.unwrap()).unwrap().keys, u64::from(KEYS)),
    },
    |store| {
        let newest = store.read().directory.segments().pop();
        if let Some(entry) = newest {
            entry.segment.file.mark_damaged();
        }
        assert!(repair(store, store).unwrap());
    },
];

#[test]
#[allow(clippy::disallowed_methods, reason = "the test needs real threads")]
fn concurrent_reads_see_entries_atomically() {
    let mut world = World::with_manifests(256);
    world.store().set_compression(false);
    let value = |round: i64| [&round.to_be_bytes()[..], &[round as u8; 40]].concat();
    world.run((0..KEYS).map(|key| put(&[key], &value(0))));
    let done = AtomicBool::new(false);
    let acknowledged = AtomicI64::new(0);
    let store = world.store.take().unwrap();
    let read_until_done = |entries_back| {
        let mut successes = 0;
        let mut iteration = 0;
        while !done.load(Ordering::Acquire) || iteration < 20 {
            iteration += 1;
            let floor = acknowledged.load(Ordering::Acquire);
            successes += u32::from(check_reads(&store, floor, entries_back));
            thread::yield_now();
        }
        successes
    };
    thread::scope(|scope| {
        let readers = [3, 4].map(|back| scope.spawn(move || read_until_done(back)));
        // Every round waits for the operations of the previous one.
        let triggers = BACKGROUND.map(|operation| {
            let (trigger, rounds) = mpsc::sync_channel(0);
            let store = &store;
            scope.spawn(move || rounds.iter().for_each(|()| operation(store)));
            trigger
        });
        for round in 1..=ROUNDS {
            if triggers.iter().any(|trigger| trigger.send(()).is_err()) {
                break;
            }
            if round % 17 == 0 {
                install(&store, &stream_bytes(&store)).unwrap();
                store.request_full_reclaim();
            }
            let mut commands: Vec<_> = (0..KEYS).map(|key| put(&[key], &value(round))).collect();
            if round % 5 == 0 {
                let current = store.revision().0;
                commands.push(compact(current - i64::from(KEYS) * (round % 3)));
            }
            let id = log_id(1, world.log.len() as u64);
            let item = batch(commands.into_iter().map(|command| (None, command)));
            let outcomes = store.apply(id, item.clone()).unwrap();
            assert_eq!(world.model.apply(id, &item), outcomes);
            world.log.push((id, item));
            world.outcomes.push(outcomes);
            acknowledged.store(round, Ordering::Release);
        }
        done.store(true, Ordering::Release);
        for reader in readers {
            assert!(reader.join().unwrap() > 0, "no historical read succeeded");
        }
    });
    let hash = store.content_hash().unwrap();
    world.store = Some(store);
    world.check();
    world.maintain_all();
    assert_eq!(world.store().content_hash().unwrap(), hash);
    world.crash();
    world.check_keys();
    world.lose_power();
    world.check_keys();
}
