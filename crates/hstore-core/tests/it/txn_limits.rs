//! The limits on the work of commands, which start at cluster version 3.

use hstore_core::auth::Principal;
use hstore_core::command::{Command, CompareTarget, Operation, Proposal, Relation, Txn};
use hstore_core::id::LogIndex;
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::version::ClusterVersion;

use crate::common::*;

/// Returns a store with values of 1 MiB at `k0` to `k8`.
fn store_at(version: u32) -> Store {
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(version));
    for n in 0..9 {
        store.put(&format!("k{n}"), &"v".repeat(1 << 20));
    }
    store
}

/// Applies a transaction with the request ID `sequence` in the entry `index`.
fn apply(store: &mut Store, index: u64, sequence: u64, txn: Txn) -> Result<Reply, Refusal> {
    let proposal = Proposal::new(Principal::Node, Command::Txn(txn));
    let encoded = proposal.with_request(Some(request(7, sequence))).encode();
    let Ok(outcome) = store
        .machine
        .apply(&mut store.view, LogIndex(index), &encoded);
    assert!(Outcome::decode(outcome.encode(), &encoded).unwrap() == outcome);
    outcome.result
}

fn copies(count: usize) -> Txn {
    let copy = |n| put(&format!("k{n}"), "").with(|put| put.ignore_value = true);
    then(
        (0..count)
            .map(|n| nested([Operation::Put(copy(n))]))
            .collect::<Vec<_>>(),
    )
}

#[test]
fn transaction_that_copies_too_much_changes_nothing() {
    apply(&mut store_at(2), 20, 1, copies(9)).unwrap();
    let mut store = store_at(3);
    assert_eq!(
        apply(&mut store, 20, 1, copies(9)),
        Err(Refusal::TxnCopiesTooMuch)
    );
    assert_eq!(store.revision(), 10);
    store.index = 20;
    store.put("k0", &"v".repeat(9 << 20));
    apply(&mut store, 30, 2, copies(1)).expect("a single value has no limit");
}

#[test]
fn copies_fill_an_entry_and_the_refused_request_runs_in_the_next() {
    let mut store = store_at(3);
    apply(&mut store, 20, 1, copies(8)).unwrap();
    assert_eq!(apply(&mut store, 20, 2, copies(1)), Err(Refusal::EntryFull));
    apply(&mut store, 21, 2, copies(1)).unwrap();
}

#[test]
fn transaction_stops_scanning_at_the_limit() {
    let differs = compare(
        from("k"),
        Relation::NotEqual,
        CompareTarget::Value(bytes("")),
    );
    let scans =
        |count| when(vec![differs.clone(); count]).with(|txn| txn.then = vec![range_op(one("x"))]);
    assert!(matches!(
        apply(&mut store_at(2), 20, 1, scans(115)),
        Ok(Reply::Txn {
            succeeded: true,
            ..
        })
    ));
    let mut store = store_at(3);
    assert!(matches!(
        apply(&mut store, 20, 1, scans(113)),
        Ok(Reply::Txn {
            succeeded: true,
            ..
        })
    ));
    assert_eq!(apply(&mut store, 21, 2, scans(114)), Ok(Reply::TooLarge));
    assert_eq!(
        apply(&mut store, 22, 3, scans(115)),
        Err(Refusal::TxnComparesTooMuch)
    );
}

#[test]
fn large_reply_is_hashed_by_its_records_and_not_run_again() {
    let hashes = [2, 3].map(|version| {
        let mut store = store_at(2);
        let read = || then([range_op(from("k"))]);
        store.machine.raise_cluster_version(ClusterVersion(version));
        apply(&mut store, 20, 1, read()).unwrap();
        assert_eq!(
            apply(&mut store, 21, 1, read()),
            Err(Refusal::OutcomeForgotten)
        );
        store.machine.state_hash()
    });
    assert_ne!(hashes[0], hashes[1]);
}
