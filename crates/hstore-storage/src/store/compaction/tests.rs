//! Tests for the size and timing of compaction steps.
#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use hstore_core::command::Compact;
use hstore_core::proposal::Command;

use super::super::tests::world::{apply, empty_store, put};
use super::*;

/// Flushes the `(key, value size)` writes, then applies a compaction at the latest revision without
/// flushing it, and requests a full reclaim.
fn compacted_store(writes: &[(u32, usize)]) -> Store {
    let store = empty_store();
    let puts = writes
        .iter()
        .map(|(key, value_bytes)| put(&key.to_be_bytes(), &noise(*value_bytes)));
    apply(&store, 0, puts);
    store.flush().unwrap();
    let revision = store.revision();
    apply(&store, 1, [Command::Compact(Compact { revision })]);
    store.request_full_reclaim();
    store
}

/// Returns incompressible bytes.
fn noise(bytes: usize) -> Bytes {
    let mut state = 1u32;
    let next = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    (0..bytes).map(next).collect()
}

/// Runs compaction until a step removes records from the blocks, and returns their number.
fn first_reclaim(store: &Store) -> u64 {
    let before = store.stats().block_records;
    loop {
        assert_eq!(store.maintain().unwrap(), Progress::More);
        let reclaimed = before - store.stats().block_records;
        if reclaimed > 0 {
            return reclaimed;
        }
    }
}

#[test]
fn step_merges_at_most_2_mib_of_default_blocks() {
    // Four records fill a block, and the first of each is replaced.
    let blocks = 2 * REWRITE_BLOCKS_MAX as u32;
    let first = (0..4 * blocks).map(|key| (key, 4000));
    let overwrites = (0..blocks).map(|block| (4 * block, 1));
    let store = compacted_store(&first.chain(overwrites).collect::<Vec<_>>());
    assert_eq!(first_reclaim(&store), REWRITE_BLOCKS_MAX as u64);
}

#[test]
fn step_rewrites_scattered_blocks_without_merging_them() {
    // Four records fill a block, and three of every second block are replaced.
    let first = (0..64).map(|key| (key, 4000));
    let overwrites = (0..64).filter(|key| key % 8 < 3).map(|key| (key, 1));
    let store = compacted_store(&first.chain(overwrites).collect::<Vec<_>>());
    let blocks = store.stats().blocks;
    assert_eq!(first_reclaim(&store), 24);
    assert_eq!(store.stats().blocks, blocks);
}

#[test]
fn step_limits_large_blocks_by_size() {
    // The first block has one live record, and the large blocks after it are dead.
    let mut writes = vec![(0, 1), (1, 1)];
    writes.extend([(2, 700 * 1024); 8]);
    writes.extend([(1, 1), (2, 1)]);
    assert_eq!(first_reclaim(&compacted_store(&writes)), 1 + 3);
}

#[test]
fn step_timing_excludes_lock_wait_and_flush() {
    let store = compacted_store(&[(0, 1), (1, 1), (0, 1)]);
    let now = || (store.writer.try_lock().is_err(), store.stats().flushed);
    loop {
        let (progress, at_start) = store.maintain_timed(now).unwrap();
        assert_eq!(at_start, (true, store.stats().flushed));
        if progress == Progress::Idle {
            break;
        }
    }
    assert_eq!(store.stats().block_records, 2);
}
