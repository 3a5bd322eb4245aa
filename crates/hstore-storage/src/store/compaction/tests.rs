//! Tests for the size and timing of compaction steps.
#![allow(clippy::unwrap_used, reason = "tests")]

use hstore_core::command::{Command, Compact};

use super::super::tests::world::{apply, empty_store, noise, put};
use super::*;

/// Flushes the `(key, value size)` writes, then applies a compaction at the latest revision without
/// flushing it, and requests a full reclaim.
fn compacted_store(writes: &[(u32, usize)]) -> Store {
    let store = empty_store();
    let puts = writes
        .iter()
        .map(|(key, value_bytes)| put(&key.to_be_bytes(), &noise(0, *value_bytes)));
    apply(&store, 0, puts);
    store.flush().unwrap();
    let revision = store.revision();
    apply(&store, 1, [Command::Compact(Compact { revision })]);
    store.request_full_reclaim();
    store
}

#[test]
fn step_copies_about_2_mib() {
    let store = compacted_store(&[0, 1, 2, 3, 4, 5, 0].map(|key| (key, 700 << 10)));
    let mut before = store.segment_bytes();
    while store.maintain().unwrap() == Progress::More {
        assert!(store.segment_bytes() < before + (3 << 20));
        before = store.segment_bytes();
    }
    assert_eq!(store.stats().block_records, 6);
}

#[test]
fn step_timing_excludes_lock_wait_and_flush() {
    let store = compacted_store(&[(0, 1), (1, 1), (0, 1)]);
    let now = || (store.compactor.try_lock().is_err(), store.stats().flushed);
    loop {
        let (progress, at_start) = store.maintain_timed(now).unwrap();
        assert_eq!(at_start, (true, store.stats().flushed));
        if progress == Progress::Idle {
            break;
        }
    }
    assert_eq!(store.stats().block_records, 2);
}
