//! A prepared transaction has the effect and, once its ranges are read, the reply of a plain one.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Compare, CompareTarget, Proposal, Relation, Txn};
use hstore_core::id::{LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_core::machine;
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::prepared::{PreparedTxn, Verified};
use hstore_core::range::{Range, RangeResult};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::common::{Store, compare, from, put_op, raise, range_op, then, when};
use crate::strategies::{self, Domain::Small};

fn apply(store: &mut Store, command: Command) -> Outcome {
    store.index += 1;
    let bytes = Proposal::new(Principal::Anonymous, command).encode();
    let index = LogIndex(store.index);
    let Ok(outcome) = store.machine.apply(&mut store.view, index, &bytes);
    Outcome::decode(outcome.encode(), &bytes).unwrap()
}

fn read(store: &Store, range: &Range) -> RangeResult {
    let Ok(result) = machine::read(&store.view, store.machine.readable(), range);
    result.unwrap()
}

fn prepare(store: &Store, mut txn: Txn) -> Command {
    let mut prepared = PreparedTxn::new(txn.clone(), store.machine.revision());
    prepared.defers_ranges = true;
    for compare in txn.range_comparisons() {
        let records = read(store, &Range::new(compare.keys.clone())).records;
        let mut records = records.into_iter();
        let violation = records.find(|record| !compare.holds_for(&record.meta, &record.value));
        let verified = violation.map_or(Verified::All, |record| Verified::Below(record.key));
        prepared.verified.push(verified);
    }
    Command::PreparedTxn(Box::new(prepared))
}

fn writes() -> impl Strategy<Value = Vec<Command>> {
    let write = prop_oneof![
        3 => strategies::put(Small).prop_map(Command::Put),
        1 => strategies::delete(Small).prop_map(Command::Delete),
    ];
    vec(write, 0..10)
}

/// Transactions whose reply shows the result of every comparison.
fn comparisons() -> impl Strategy<Value = Txn> {
    let nested = |compare: Compare| hstore_core::command::Operation::Txn(when([compare]));
    vec(strategies::compare(Small).prop_map(nested), 40).prop_map(then)
}

proptest! {
    #[test]
    fn writes_after_the_preparation_are_taken_into_account(
        before in writes(),
        after in writes(),
        txn in prop_oneof![strategies::txn(Small), comparisons()],
    ) {
        let mut store = Store::default();
        for write in before {
            apply(&mut store, write);
        }
        let prepared = prepare(&store, txn.clone());
        for write in after {
            apply(&mut store, write);
        }
        let mut plain = store.clone();
        let expected = apply(&mut plain, Command::Txn(txn));
        let mut outcome = apply(&mut store, prepared);
        prop_assert_eq!(&store.view, &plain.view);
        store.put("c", "later");
        for reply in outcome.result.iter_mut().flat_map(Reply::deferred_ranges) {
            let Reply::DeferredRange(range) = reply else { unreachable!() };
            *reply = Reply::Range(read(&store, range));
        }
        prop_assert_eq!(outcome, expected);
    }
}

#[test]
fn verified_keys_are_not_examined_again() {
    let mut store = Store::default();
    store.put("a", "x");
    store.put("b", "wrong");
    let target = CompareTarget::Value("x".into());
    let txn = when([compare(from("a"), Relation::Equal, target)]);
    let mut prepared = PreparedTxn::new(txn, store.machine.revision());
    prepared.verified.push(Verified::All);
    let result = apply(&mut store, Command::PreparedTxn(Box::new(prepared))).result;
    assert!(matches!(
        result,
        Ok(Reply::Txn {
            succeeded: true,
            ..
        })
    ));
}

#[test]
fn only_a_range_between_two_writes_is_read_in_place() {
    let mut store = Store::default();
    let all = || range_op(KeyRange::all());
    let txn = then([all(), put_op("a", ""), all(), put_op("b", ""), all()]);
    let prepared = prepare(&store, txn);
    let Ok(Reply::Txn { replies, .. }) = apply(&mut store, prepared).result else {
        panic!("expected a transaction's reply");
    };
    let deferred_to = |index: usize| match &replies[index] {
        Reply::DeferredRange(range) => Some(range.revision.0),
        _ => None,
    };
    assert_eq!([0, 2, 4].map(deferred_to), [Some(1), None, Some(2)]);
}

#[test]
fn permissions_and_alarms_apply() {
    let mut store = Store::default();
    let prepared = prepare(&store, then([put_op("a", "")]));
    let no_space = raise(hstore_core::alarm::AlarmKind::NoSpace, 1, false);
    store.run(no_space).unwrap();
    assert_eq!(
        apply(&mut store, prepared.clone()).result,
        Err(Refusal::NoSpace)
    );
    store.enable_users();
    assert!(matches!(
        apply(&mut store, prepared).result,
        Err(Refusal::Auth(_))
    ));
}

#[test]
fn encoding_is_stable() {
    let mut prepared = PreparedTxn::new(Txn::default(), Revision(7));
    prepared.verified = vec![Verified::All, Verified::Below("k".into())];
    prepared.defers_ranges = true;
    let proposal = Proposal::new(
        Principal::Anonymous,
        Command::PreparedTxn(Box::new(prepared)),
    );
    let bytes = b"\x01\x12\xe2\x03\x0f\x0a\x00\x10\x07\x1a\x02\x08\x01\x1a\x03\x12\x01k\x20\x01";
    assert_eq!(proposal.encode(), bytes[..]);
    assert_eq!(Proposal::decode(Bytes::from_static(bytes)), Ok(proposal));
}
