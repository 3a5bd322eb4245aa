//! Storage quota on a real disk: writes stop above the quota and resume automatically below it.

use hstore_harness::world::{Node, World, assert_code, code_of, noise, until};
use tonic::Code;

const QUOTA: u64 = 4 << 20;
const VALUE_BYTES: u64 = 64 * 1024;

/// Short retention reclaims deleted data automatically. It is time-based, because the revision does
/// not advance while writes are rejected.
const SETTINGS: &str = "--quota-bytes 4MiB --auto-compaction 1s";

/// Writes up to 1.5 times the quota, and waits until writes are rejected.
fn fill(node: &Node) {
    let mut kv = node.kv();
    for n in 0..QUOTA * 3 / 2 / VALUE_BYTES {
        if kv
            .put(format!("big/{n}"), noise(n, VALUE_BYTES as usize))
            .is_err()
        {
            break;
        }
    }
    until("writes are rejected", || {
        let error = kv.put("small", "x").err()?;
        assert_code(&error, Code::ResourceExhausted, "no_space");
        let message = "etcdserver: mvcc: database space exceeded";
        assert_eq!(error.message(), message);
        Some(())
    });
}

/// Deletes the large values, and waits until writes are accepted again.
fn free_space(node: &Node) {
    node.cli("delete big/ --prefix --yes").ok();
    let mut kv = node.kv();
    until("writes resume", || kv.put("small", "y").ok());
    let status = node.etcd_status();
    assert!(status.errors.is_empty(), "{status:?}");
    assert!((status.db_size as u64) < QUOTA / 10 * 9, "{status:?}");
    assert!(status.db_size_in_use <= status.db_size, "{status:?}");
}

#[test]
fn full_store_restarts_and_accepts_writes_after_deletion() {
    let world = World::new();
    let mut node = world.start("n1", SETTINGS);
    for _ in 0..2 {
        fill(&node);
        let status = node.etcd_status();
        assert_eq!(status.errors.len(), 1, "{status:?}");
        assert!(status.db_size as u64 > QUOTA, "{status:?}");
        assert!(node.kv().get("big/0").unwrap().is_some());
        free_space(&node);
    }
    fill(&node);
    for text in [
        node.cli("status").stdout,
        node.cli("doctor").stdout,
        node.cli("top --once").stdout,
        node.cli("-o json nodes").stdout,
        node.cli("-o json doctor").stdout,
        node.cli("-o json top --once").stdout,
        world.server("list").stderr,
    ] {
        assert!(
            text.contains("rejecting writes") && !text.contains("healthy;"),
            "{text}"
        );
    }
    node.stop();
    let node = world.start("n1", SETTINGS);
    let error = node.kv().put("small", "x").unwrap_err();
    assert_eq!(code_of(&error).1, "no_space");
    assert!(node.kv().get("big/0").unwrap().is_some());
    free_space(&node);
}
