//! Tests the replacement of the engine by a compact copy.

use super::super::walk::CompactionGuard;
use super::super::{OpenOutcome, Store};
use super::world::*;
use crate::engine::WriteBatch;
use crate::store::metadata::STATE_KEY;

fn flushed_world() -> World {
    let mut world = World::with(|limits| limits.write_buffer_bytes_max = 1 << 20);
    world.run([put(b"key", b"value")]);
    world.store().flush().unwrap();
    world
}

fn engines(store: &Store) -> Vec<u64> {
    let numbers = store.setup.engines.list().unwrap();
    numbers.iter().map(|number| number.0).collect()
}

#[test]
fn rewritten_engine_is_used_and_survives_a_crash() {
    let mut world = flushed_world();
    world.run([put(b"buffered", b"v")]);
    assert!(world.store().rewrite_engine(&|| true).unwrap());
    assert_eq!(engines(world.store()), [2]);
    world.store().flush().unwrap();
    world.check();
    assert_eq!(world.crash(), OpenOutcome::Reused);
    world.check();
}

#[test]
fn rewrite_gives_way_to_shutdown_walks_and_writes() {
    let mut world = flushed_world();
    // A large state makes the copy take several batches.
    let mut batch = WriteBatch::default();
    batch.put(STATE_KEY.into(), vec![0; 1 << 20].into());
    let active = world.store().active_engine().unwrap();
    active.engine.write(batch).unwrap();
    assert!(!world.store().rewrite_engine(&|| false).unwrap());
    let guard = CompactionGuard::new(world.store());
    assert!(!world.store().rewrite_engine(&|| true).unwrap());
    drop(guard);
    world.run([put(b"buffered", &vec![0; 600_000])]);
    assert!(!world.store().rewrite_engine(&|| true).unwrap());
    assert_eq!(engines(world.store()), [1]);
    world.check();
}
