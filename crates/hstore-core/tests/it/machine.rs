//! Tests for applying commands to the state machine. The expected results match etcd's.

use bytes::Bytes;
use hstore_core::command::{Command, Compare, CompareTarget, Operation, Put, Relation, Txn};
use hstore_core::id::{LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_core::machine::{Machine, View};
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};
use hstore_core::testing::MemoryView;

use crate::common::*;

impl Store {
    /// Runs a transaction and returns whether its comparisons held.
    fn succeeds(&mut self, txn: Txn) -> bool {
        match self.run(Command::Txn(txn)) {
            Ok(Reply::Txn { succeeded, .. }) => succeeded,
            other => panic!("expected a txn reply, got {other:?}"),
        }
    }

    fn meta(&self, key: &str) -> Option<Meta> {
        self.view.get(key.as_bytes(), self.machine.revision())
    }

    pub(crate) fn value(&self, key: &str) -> Option<Bytes> {
        let meta = self.meta(key)?;
        Some(self.view.value(key.as_bytes(), &meta).unwrap())
    }
}

fn read_at(revision: i64) -> Operation {
    Operation::Range(Range::new(one("a")).with(|r| r.revision = Revision(revision)))
}

/// Returns a transaction that writes "then" or "else" to `key`, depending on the branch it takes.
fn record_branch(key: &str, compare: Vec<Compare>) -> Txn {
    Txn {
        compare,
        then: vec![put_op(key, "then")],
        otherwise: vec![put_op(key, "else")],
    }
}

#[test]
fn empty_store_is_at_revision_one() {
    let store = Store::default();
    assert_eq!(store.revision(), 1);
    assert_eq!(store.machine.compacted(), Revision(0));
}

#[test]
fn put_increments_revision_and_version() {
    let mut store = Store::default();
    store.put("a", "1");
    store.put("b", "1");
    store.put("a", "2");
    let expected = Meta {
        create_revision: Revision(2),
        mod_revision: Revision(4),
        sub: 0,
        version: 2,
        lease: 0,
    };
    assert_eq!(store.meta("a"), Some(expected));
    assert_eq!(store.value("a"), Some(bytes("2")));
}

#[test]
fn recreated_key_starts_at_version_one() {
    let mut store = Store::default();
    store.put("a", "1");
    store.put("a", "2");
    store.run(delete(one("a"), false)).unwrap();
    assert_eq!(store.meta("a"), None);
    store.put("a", "3");
    let meta = store.meta("a").unwrap();
    assert_eq!(
        (meta.create_revision.0, meta.mod_revision.0, meta.version),
        (5, 5, 1)
    );
    let tombstone = &store.view.history(b"a")[2];
    assert!(tombstone.meta.is_tombstone() && tombstone.value.is_empty());
}

#[test]
fn delete_of_missing_keys_keeps_revision() {
    let mut store = Store::default();
    store.put("a", "1");
    let expected = Reply::Delete {
        deleted: 0,
        previous: vec![],
    };
    assert_eq!(store.run(delete(span("b", "z"), false)), Ok(expected));
    assert_eq!(store.revision(), 2);
}

#[test]
fn range_delete_numbers_tombstones_within_one_revision() {
    let mut store = Store::default();
    for key in ["a", "b", "c", "d"] {
        store.put(key, key);
    }
    let Ok(Reply::Delete { deleted, previous }) = store.run(delete(span("b", "d"), true)) else {
        panic!("expected a delete reply");
    };
    assert_eq!(deleted, 2);
    let values: Vec<_> = previous.iter().map(|record| record.value.clone()).collect();
    assert_eq!(values, [bytes("b"), bytes("c")]);
    assert_eq!(store.revision(), 6);
    let subs = [b"b", b"c"].map(|key| store.view.history(key)[1].meta.sub);
    assert_eq!(subs, [0, 1]);
}

#[test]
fn put_with_prev_kv_returns_previous_record() {
    let mut store = Store::default();
    let with_prev = |value| put("a", value).with(|p| p.prev_kv = true);
    let first = store.run(Command::Put(with_prev("1")));
    assert_eq!(first, Ok(Reply::Put { previous: None }));
    let Ok(Reply::Put { previous }) = store.run(Command::Put(with_prev("2"))) else {
        panic!("expected a put reply");
    };
    assert_eq!(previous.unwrap().value, bytes("1"));
    let plain = store.run(Command::Put(put("a", "3")));
    assert_eq!(plain, Ok(Reply::Put { previous: None }));
}

#[test]
fn ignore_value_keeps_value_and_requires_existing_key() {
    let mut store = Store::default();
    let keep_value = Put {
        ignore_value: true,
        prev_kv: true,
        ..put("a", "")
    };
    let rejected = store.run(Command::Put(keep_value.clone()));
    assert_eq!(rejected, Err(Refusal::KeyNotFound));
    assert_eq!(store.revision(), 1);
    store.put("a", "kept");
    store.run(Command::Put(keep_value)).unwrap();
    assert_eq!(store.value("a"), Some(bytes("kept")));
    assert_eq!(store.meta("a").unwrap().version, 2);
}

#[test]
fn ignore_lease_requires_existing_key() {
    let mut store = Store::default();
    let keep_lease = put("a", "1").with(|p| p.ignore_lease = true);
    let rejected = store.run(Command::Put(keep_lease.clone()));
    assert_eq!(rejected, Err(Refusal::KeyNotFound));
    store.put("a", "0");
    assert!(store.run(Command::Put(keep_lease)).is_ok());
}

#[test]
fn missing_lease_and_missing_key_are_checked_in_etcd_order() {
    let mut store = Store::default();
    let leased = leased_put("a", 7).with(|p| p.ignore_value = true);
    // As in etcd, a standalone put checks the lease first and a transaction checks the key first.
    let standalone = store.run(Command::Put(leased.clone()));
    assert_eq!(standalone, Err(Refusal::LeaseNotFound));
    let in_txn = store.txn([Operation::Put(leased.clone())]);
    assert_eq!(in_txn, Err(Refusal::KeyNotFound));
    store.put("a", "1");
    let in_txn = store.txn([Operation::Put(leased)]);
    assert_eq!(in_txn, Err(Refusal::LeaseNotFound));
    assert_eq!(store.revision(), 2);
}

#[test]
fn comparisons_match_etcd() {
    use CompareTarget::{CreateRevision, Lease, ModRevision, Value, Version};
    use Relation::{Equal, Greater, Less, NotEqual};
    let mut store = Store::default();
    store.put("a", "m"); // revision 2
    store.put("b", "m"); // revision 3
    store.put("b", "m"); // revision 4
    let cases = [
        (one("a"), Equal, Value(bytes("m")), true),
        (one("a"), NotEqual, Value(bytes("m")), false),
        (one("a"), Greater, Value(bytes("l")), true),
        (one("a"), Less, Value(bytes("l")), false),
        (one("a"), Equal, Version(1), true),
        (one("b"), Greater, Version(1), true),
        (one("b"), Equal, CreateRevision(3), true),
        (one("b"), Equal, ModRevision(4), true),
        (one("b"), Less, ModRevision(4), false),
        (one("b"), Equal, Lease(0), true),
        // A missing key has all-zero metadata but no value, so value comparisons always fail.
        (one("x"), Equal, Version(0), true),
        (one("x"), Equal, CreateRevision(0), true),
        (one("x"), Equal, ModRevision(0), true),
        (one("x"), Equal, Lease(0), true),
        (one("x"), Less, Version(1), true),
        (one("x"), Greater, Version(0), false),
        (one("x"), Equal, Value(bytes("")), false),
        (one("x"), NotEqual, Value(bytes("m")), false),
        // A comparison must hold for every key in a range. An empty range acts as a missing key.
        (span("a", "c"), Equal, Value(bytes("m")), true),
        (span("a", "c"), Greater, Version(0), true),
        (span("a", "c"), Equal, Version(1), false),
        (KeyRange::From(bytes("b")), Equal, Version(2), true),
        (span("x", "z"), Equal, Version(0), true),
        (span("x", "z"), NotEqual, Version(0), false),
        (span("x", "z"), NotEqual, Value(bytes("m")), false),
        (span("c", "a"), Equal, Version(0), true),
    ];
    for (keys, relation, target, expected) in cases {
        let case = compare(keys, relation, target);
        assert_eq!(store.succeeds(when([case.clone()])), expected, "{case:?}");
    }
    assert_eq!(store.revision(), 4, "comparisons do not write");
}

#[test]
fn one_failed_comparison_selects_else_branch() {
    let mut store = Store::default();
    let holds = version_is(one("a"), 0);
    let fails = version_is(one("a"), 1);
    assert!(!store.succeeds(record_branch("a", vec![holds, fails])));
    assert_eq!(store.value("a"), Some(bytes("else")));
}

#[test]
fn txn_writes_one_revision_and_reads_its_own_writes() {
    let mut store = Store::default();
    store.put("a", "old");
    let result = store.txn([
        put_op("a", "new"),
        nested([put_op("b", "nested")]),
        range_op(span("a", "z")),
        read_at(2),
        delete_op(one("nothing"), false),
    ]);
    assert_eq!(store.revision(), 3);
    let Ok(Reply::Txn { replies, .. }) = result else {
        panic!("expected a txn reply");
    };
    let [_, _, Reply::Range(new), Reply::Range(old), _] = &replies[..] else {
        panic!("expected two range replies");
    };
    let summary = |r: &Record| (r.value.clone(), r.meta.mod_revision.0, r.meta.sub);
    let seen: Vec<_> = new.records.iter().map(summary).collect();
    assert_eq!(seen, [(bytes("new"), 3, 0), (bytes("nested"), 3, 1)]);
    assert_eq!(old.records[0].value, bytes("old"));
}

#[test]
fn nested_comparisons_see_state_before_txn() {
    let mut store = Store::default();
    let inner = Operation::Txn(record_branch("b", vec![version_is(one("a"), 0)]));
    store.txn([put_op("a", "1"), inner]).unwrap();
    assert_eq!(store.value("b"), Some(bytes("then")));
}

#[test]
fn rejected_txn_changes_nothing() {
    let mut store = Store::default();
    store.put("a", "1");
    store.put("a", "2");
    store.run(compact(3)).unwrap();
    let compacted = Revision(3);
    let current = Revision(3);
    let keep_value = Operation::Put(put("x", "").with(|p| p.ignore_value = true));
    let cases = [
        (read_at(2), Refusal::Compacted { compacted }),
        (nested([read_at(2)]), Refusal::Compacted { compacted }),
        // The revision that this transaction would create is still a future revision.
        (read_at(4), Refusal::FutureRevision { current }),
        (keep_value.clone(), Refusal::KeyNotFound),
        (nested([nested([keep_value])]), Refusal::KeyNotFound),
    ];
    for (operation, refusal) in cases {
        let before = store.view.clone();
        assert_eq!(store.txn([put_op("b", "1"), operation]), Err(refusal));
        assert_eq!(store.view, before);
        assert_eq!(store.revision(), 3);
    }
    assert!(store.txn([read_at(3)]).is_ok());
}

#[test]
fn untaken_branch_is_not_checked() {
    let txn = otherwise([Operation::Put(leased_put("a", 1))]);
    assert!(Store::default().succeeds(txn));
}

#[test]
fn compaction_rejects_compacted_and_future_revisions() {
    let mut store = Store::default();
    store.put("a", "1");
    store.put("a", "2");
    let compacted = |compacted| Err(Refusal::Compacted { compacted });
    let future = |current| Err(Refusal::FutureRevision { current });
    for (revision, expected) in [
        (0, compacted(Revision(0))),
        (4, future(Revision(3))),
        (2, Ok(Reply::Compact)),
        (2, compacted(Revision(2))),
        (1, compacted(Revision(2))),
        (3, Ok(Reply::Compact)),
    ] {
        assert_eq!(
            store.apply_at(9, &proposal(compact(revision))).result,
            expected
        );
    }
    assert_eq!(store.machine.compacted(), Revision(3));
    assert_eq!(store.revision(), 3);
}

#[test]
fn malformed_proposal_is_rejected_and_changes_nothing() {
    let mut store = Store::default();
    let malformed = Bytes::from_static(b"\x01\x02no");
    let Ok(outcome) = store
        .machine
        .apply(&mut store.view, LogIndex(1), &malformed);
    assert_eq!(outcome.result, Err(Refusal::Malformed));
    assert_eq!(store.view, MemoryView::new());
}

#[test]
fn txn_beyond_maximum_depth_is_malformed() {
    let nested = |depth| then([(1..depth).fold(put_op("a", "1"), |inner, _| nested([inner]))]);
    let mut store = Store::default();
    let rejected = store.run(Command::Txn(nested(33)));
    assert_eq!(rejected, Err(Refusal::Malformed));
    assert_eq!(store.revision(), 1);
    let outcome = store.propose(proposal(Command::Txn(nested(32))));
    assert!(outcome.result.is_ok());
    let encoded = outcome.encode();
    assert_eq!(decode_outcome(encoded), Ok(outcome));
}

#[test]
fn node_id_derives_from_log_index_and_is_stable_per_incarnation() {
    let mut store = Store::default();
    let mut allocate = |index, incarnation| {
        let applied = store.apply_at(index, &proposal(allocate(incarnation, "")));
        node_id(applied.result.unwrap())
    };
    assert_eq!(allocate(1, 50), 2, "the bootstrap node has ID 1");
    assert_eq!(allocate(7, 51), 7);
    assert_eq!(allocate(9, 51), 7);
    // Two allocations in one log entry, then one in the next entry.
    assert_eq!(allocate(9, 52), 9);
    assert_eq!(allocate(9, 53), 10);
    assert_eq!(allocate(10, 54), 11);
    assert_eq!(allocate(20, 55), 20);
}

#[test]
fn node_ids_stay_unique_after_incarnations_are_evicted() {
    let mut store = Store::default();
    let mut seen = std::collections::BTreeSet::new();
    for n in 0..10_100_u64 {
        assert!(seen.insert(store.allocate(n, "")));
    }
    let node = store.allocate(0, "");
    assert!(seen.insert(node), "an evicted incarnation gets a new ID");
}

#[test]
fn revisions_and_versions_do_not_overflow() {
    let mut store = Store::default().with(|store| store.machine = machine_at(i64::MAX - 1));
    store.put("a", "last");
    assert_eq!(store.revision(), i64::MAX);
    for write in [Command::Put(put("a", "none")), delete(one("a"), false)] {
        assert_eq!(store.run(write), Err(Refusal::RevisionsExhausted));
    }

    let mut store = Store::default();
    let old = Meta {
        create_revision: Revision(1),
        mod_revision: Revision(1),
        version: i64::MAX,
        ..Meta::default()
    };
    store.view.append(bytes("a"), bytes("1"), |_previous| old);
    store.put("a", "2");
    assert_eq!(store.meta("a").unwrap().version, i64::MAX);
}

/// Returns an empty state machine at a revision too high to reach by writing. Builds its encoded
/// state directly.
fn machine_at(revision: i64) -> Machine {
    // Field 1 is the revision and field 4 the last node ID.
    let mut state = vec![1 << 3];
    prost::encoding::encode_varint(revision as u64, &mut state);
    state.extend([4 << 3, 1]);
    Machine::decode_state(delimited(&[1], &state)).unwrap()
}
