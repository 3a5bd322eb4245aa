//! Tests for the response size limit. A command that exceeds it still takes full effect.

use bytes::Bytes;
use hstore_core::command::{Command, Operation, Put};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::machine::{RECORD_BYTES, RESPONSE_BYTES_MAX};
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::SortTarget;

use crate::common::*;

/// The number of large records that fit in one response.
const CAPACITY: usize = 63;
const KEY_BYTES: usize = 4;
const VALUE_BYTES: usize = RESPONSE_BYTES_MAX / CAPACITY - RECORD_BYTES - KEY_BYTES;

/// Returns a store with `count` keys that share one large value.
fn with_keys(count: usize) -> Store {
    let mut store = Store::default();
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for n in 0..count {
        let put = put(&key(n), "").with(|p| p.value = value.clone());
        store.run(Command::Put(put)).unwrap();
    }
    store
}

fn key(n: usize) -> String {
    format!("k{n:03}")
}

fn read_all() -> Operation {
    range_op(KeyRange::all())
}

fn record_count(result: Result<Reply, Refusal>) -> usize {
    match result.unwrap() {
        Reply::Txn { replies, .. } => replies.into_iter().map(Ok).map(record_count).sum(),
        Reply::Range(result) => result.records.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn txn_response_is_dropped_one_record_over_limit() {
    let mut store = with_keys(CAPACITY);
    assert_eq!(record_count(store.txn(vec![read_all()])), CAPACITY);
    let one = range_op(one("k000"));
    let more = store.txn(vec![read_all(), one.clone()]);
    assert_eq!(more, Ok(Reply::TooLarge));
    // The order and nesting of the operations do not matter.
    let nested = [nested([one.clone()]), read_all()];
    assert_eq!(store.txn(nested), Ok(Reply::TooLarge));
    // Single-key reads count too. Records excluded by `limit` do not.
    assert_eq!(
        record_count(store.txn(vec![one.clone(); CAPACITY])),
        CAPACITY
    );
    assert_eq!(store.txn(vec![one; CAPACITY + 1]), Ok(Reply::TooLarge));
    let limited = Operation::Range(all().with(|r| r.limit = 1));
    assert_eq!(record_count(store.txn(vec![limited; CAPACITY])), CAPACITY);
}

#[test]
fn txn_with_oversized_response_still_commits_in_one_revision() {
    let mut store = with_keys(CAPACITY + 1);
    let before = store.machine.revision();
    let outcome = store.txn([put_op("before", "v"), read_all(), put_op("behind", "v")]);
    assert_eq!(outcome, Ok(Reply::TooLarge));
    assert_eq!(store.machine.revision(), Revision(before.0 + 1));
    for key in ["before", "behind"] {
        let written = store.view.history(key.as_bytes());
        assert_eq!(written.len(), 1, "{key}");
        assert_eq!(written[0].meta.mod_revision, store.machine.revision());
    }
}

#[test]
fn large_delete_commits_and_drops_response_only_with_prev_kv() {
    for (prev_kv, expected) in [(true, Reply::TooLarge), (false, deleted(CAPACITY + 1))] {
        let mut store = with_keys(CAPACITY + 1);
        let outcome = store.run(delete(KeyRange::all(), prev_kv));
        assert_eq!(outcome, Ok(expected), "{prev_kv}");
        let latest = store.view.history(key(CAPACITY).as_bytes()).last().cloned();
        assert!(latest.unwrap().meta.is_tombstone());
    }
}

#[test]
fn prev_kv_counts_toward_limit_regardless_of_ignore_value() {
    for ignore_value in [false, true] {
        let mut store = with_keys(CAPACITY + 1);
        let puts = |count: usize| {
            let puts = (0..count).map(|n| {
                Operation::Put(Put {
                    prev_kv: true,
                    ignore_value,
                    ..put(&key(n), "")
                })
            });
            puts.collect::<Vec<_>>()
        };
        let beyond = store.txn(puts(CAPACITY + 1));
        assert_eq!(beyond, Ok(Reply::TooLarge), "{ignore_value}");
        let written = store.view.history(key(CAPACITY).as_bytes()).last().cloned();
        let written = written.unwrap();
        assert_eq!(written.meta.mod_revision, store.machine.revision());
        assert_eq!(written.value.is_empty(), !ignore_value);
        let within = with_keys(CAPACITY).txn(puts(CAPACITY));
        assert!(matches!(within, Ok(Reply::Txn { .. })));
    }
}

fn deleted(count: usize) -> Reply {
    Reply::Delete {
        deleted: count as u64,
        previous: Vec::new(),
    }
}

/// Sorting by value loads every value before applying `limit`. Records without values count too.
#[test]
fn sort_buffer_and_keys_count_toward_limit() {
    let mut store = with_keys(CAPACITY + 1);
    let by_value = all().with(|r| (r.limit, r.sort.target) = (1, SortTarget::Value));
    let sorted = store.txn(vec![Operation::Range(by_value)]);
    assert_eq!(sorted, Ok(Reply::TooLarge));

    let keys = all().with(|r| r.keys_only = true);
    let ops = RESPONSE_BYTES_MAX / ((CAPACITY + 1) * (RECORD_BYTES + KEY_BYTES));
    let within = store.txn(vec![Operation::Range(keys.clone()); ops]);
    assert_eq!(record_count(within), ops * (CAPACITY + 1));
    let beyond = store.txn(vec![Operation::Range(keys); ops + 1]);
    assert_eq!(beyond, Ok(Reply::TooLarge));
    let count_only = all().with(|r| r.count_only = true);
    let counts = store.txn(vec![Operation::Range(count_only); ops + 1]);
    assert_eq!(record_count(counts), 0);
}

#[test]
fn duplicate_of_request_with_oversized_response_gets_same_outcome() {
    let mut store = with_keys(CAPACITY + 1);
    let command = Command::Txn(then([put_op("a", ""), read_all()]));
    let proposal = with_id(request(7, 1), command);
    let first = store.propose(proposal.clone());
    assert_eq!(first.result, Ok(Reply::TooLarge));
    assert_eq!(store.propose(proposal), first);
    let encoded = first.encode();
    assert_eq!(decode_outcome(encoded).unwrap(), first);
}
