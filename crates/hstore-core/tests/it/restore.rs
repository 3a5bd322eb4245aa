//! Tests for restoring a state machine into a new cluster.

use hstore_core::command::{Command, Compact, Operation};
use hstore_core::id::{LeaseTime, Revision};
use hstore_core::machine::Machine;
use hstore_core::outcome::Refusal;
use hstore_core::range::Range;
use hstore_core::version::ClusterVersion;

use crate::common::*;

#[test]
fn restore_keeps_client_state_and_drops_node_ids() {
    let mut store = Store::default();
    let write = with_id(request(1, 1), Command::Put(put("a", "v")));
    store.machine.advance(LeaseTime(1000));
    store.apply_at(6, &write.clone());
    assert_eq!(store.allocate(5, ""), 7);
    store.run(grant_lease(3, 10)).unwrap();
    let lease = store.machine.lease(3);

    store.machine = store.machine.into_new_cluster(0, false).unwrap();
    assert_eq!(store.revision(), 2);
    assert_eq!(store.machine.compacted(), Revision(0));
    assert_eq!(store.machine.lease(3), lease);
    assert_eq!(store.machine.lease_clock(), LeaseTime(1000));
    let retry = store.apply_at(11, &write);
    assert_eq!(retry.revision, Revision(2), "the retry is deduplicated");
    assert_eq!(store.allocate(5, ""), 12, "a new ID");
    store.restart();
}

#[test]
fn restore_bumps_revision_but_keeps_it_exact_as_a_json_number() {
    let restore = |bump| Machine::default().into_new_cluster(bump, true);
    let machine = restore(99).unwrap();
    assert_eq!(machine.revision(), Revision(100));
    assert_eq!(machine.compacted(), Revision(100));
    assert!(restore((1 << 52) - 1).is_some());
    assert!(restore(1 << 52).is_none());
    assert!(restore(u64::MAX).is_none());
}

/// Returns a store of this cluster version that was restored from revision 3 to 103.
fn restored(version: ClusterVersion) -> Store {
    let mut store = Store::default();
    store.machine.raise_cluster_version(version);
    store.put("a", "1");
    store.put("b", "2");
    store.machine = store.machine.into_new_cluster(100, false).unwrap();
    store.restart();
    store
}

/// Reads in a transaction, whose result every replica must agree on.
fn read_at(store: &mut Store, revision: i64) -> Result<(), Refusal> {
    let mut range = Range::new(one("a"));
    range.revision = Revision(revision);
    store.txn([Operation::Range(range)]).map(drop)
}

#[test]
fn only_skipped_revisions_are_refused_after_a_restore() {
    let mut store = restored(ClusterVersion::REVISION_GAPS);
    let compacted = Revision(103);
    for revision in [4, 102] {
        let refusal = Refusal::Compacted { compacted };
        assert_eq!(read_at(&mut store, revision), Err(refusal));
    }
    for revision in [2, 3, 103] {
        assert_eq!(read_at(&mut store, revision), Ok(()));
    }
    let revision = Revision(50);
    store.run(Command::Compact(Compact { revision })).unwrap();
    assert_eq!(store.machine.compacted(), compacted);
}

#[test]
fn restore_compacts_while_the_previous_release_must_read_the_state() {
    let store = restored(ClusterVersion::PREVIOUS);
    let machine = &store.machine;
    assert_eq!(machine.cluster_version(), ClusterVersion::PREVIOUS);
    assert_eq!(machine.compacted(), Revision(103));
    assert_eq!(machine.revision_gaps().original(Revision(103)), Revision(3));

    // An imported or older state has no rollback window.
    let machine = restored(ClusterVersion::INITIAL).machine;
    assert_eq!(machine.cluster_version(), ClusterVersion::SUPPORTED);
    assert_eq!(machine.compacted(), Revision(0));
}

#[test]
fn any_number_of_restores_leaves_a_valid_state() {
    let mut store = restored(ClusterVersion::REVISION_GAPS);
    for _ in 0..200 {
        let skipped = store.revision() + 1;
        store.machine = store.machine.into_new_cluster(2, false).unwrap();
        store.restart();
        assert!(read_at(&mut store, skipped).is_err());
    }
}
