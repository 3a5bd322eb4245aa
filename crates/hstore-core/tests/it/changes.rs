//! Tests for the built-in change functions and the semantics that all changes share.

use hstore_core::alarm::AlarmKind;
use hstore_core::auth::AuthRefusal;
use hstore_core::change::{ChangeReply, FailureKind, Function, Query};
use hstore_core::command::Command;
use hstore_core::outcome::{Refusal, Reply};

use crate::common::*;

/// Applies one change to a store in which `k` has the value `old`. Checks that a failure leaves the
/// store as it was.
pub(crate) fn apply(old: Option<&str>, function: Function, query: Query) -> (ChangeReply, Store) {
    let mut store = Store::default();
    if let Some(old) = old {
        store.put("k", old);
    }
    let before = store.clone();
    let reply = store.apply_change(&change(function, query)).unwrap();
    if matches!(reply, ChangeReply::Done { changed: true, .. }) {
        assert_eq!(store.revision(), before.revision() + 1);
    } else {
        assert!((store.revision(), &store.view) == (before.revision(), &before.view));
    }
    (reply, store)
}

/// Returns the stored value after a change, or its failure.
pub(crate) fn new_value(old: Option<&str>, function: Function) -> Result<String, FailureKind> {
    match apply(old, function, Query::NewValue) {
        (ChangeReply::Done { result, .. }, store) => {
            assert_eq!(result, store.value("k"));
            Ok(String::from_utf8(result.unwrap().into()).unwrap())
        }
        (ChangeReply::Failed(failure), _) => Err(failure.kind()),
        (other, _) => panic!("{other:?}"),
    }
}

#[test]
fn counters_are_decimal_and_fail_instead_of_wrapping() {
    use FailureKind::{OutOfBounds, Overflow, WrongType};
    let bounded = |delta| {
        let min = Some(0);
        let max = Some(10);
        Function::Increment { delta, min, max }
    };
    for (old, function, expected) in [
        (None, increment(-3), Ok("-3")),
        (Some("41"), increment(1), Ok("42")),
        (Some(" +007\n"), increment(1), Ok("8")),
        (Some("9223372036854775807"), increment(i64::MIN), Ok("-1")),
        (Some("9223372036854775807"), increment(1), Err(Overflow)),
        (Some("-9223372036854775808"), increment(-1), Err(Overflow)),
        (Some("9223372036854775808"), increment(-1), Err(Overflow)),
        (Some("99999999999999999999x"), increment(1), Err(WrongType)),
        (Some(""), increment(1), Err(WrongType)),
        (Some("1.0"), increment(1), Err(WrongType)),
        (Some("9"), bounded(1), Ok("10")),
        (Some("10"), bounded(1), Err(OutOfBounds)),
        (Some("1"), bounded(-1), Ok("0")),
        (None, bounded(-1), Err(OutOfBounds)),
        (Some("x"), Function::Min(1), Err(WrongType)),
        (Some("x"), Function::Max(1), Err(WrongType)),
    ] {
        let actual = new_value(old, function.clone());
        assert_eq!(actual, expected.map(String::from), "{old:?} {function:?}");
    }
}

#[test]
fn conditional_functions_write_only_if_they_take_effect() {
    for (old, function, changed, new) in [
        (None, Function::Min(5), true, "5"),
        (Some("6"), Function::Min(5), true, "5"),
        (Some("5"), Function::Min(5), false, "5"),
        (None, Function::Max(-5), true, "-5"),
        (Some("4"), Function::Max(5), true, "5"),
        (Some("10"), Function::Max(9), false, "10"),
        (None, Function::SetIfAbsent(bytes("b")), true, "b"),
        (Some(""), Function::SetIfAbsent(bytes("b")), false, ""),
        (None, Function::Append(bytes("b")), true, "b"),
        (Some("a"), Function::Append(bytes("b")), true, "ab"),
    ] {
        let (reply, store) = apply(old, function.clone(), Query::NewValue);
        assert_eq!(reply, done(changed, Some(new)), "{old:?} {function:?}");
        assert_eq!(store.value("k").unwrap(), new);
    }
}

#[test]
fn query_selects_the_result() {
    for (old, query, result) in [
        (Some("1"), Query::OldValue, Some("1")),
        (None, Query::OldValue, None),
        (Some("1"), Query::Nothing, None),
        (Some("1"), Query::Pointer(String::new()), Some("2")),
    ] {
        assert_eq!(apply(old, increment(1), query).0, done(true, result));
    }
}

#[test]
fn value_cannot_grow_beyond_the_limit() {
    let almost_full = "x".repeat(VALUE_BYTES_MAX - 1);
    let append = |suffix| new_value(Some(&almost_full), Function::Append(bytes(suffix)));
    assert_eq!(append("y").unwrap().len(), VALUE_BYTES_MAX);
    assert_eq!(append("yy"), Err(FailureKind::ResultTooLarge));
}

#[test]
fn change_writes_the_same_record_as_a_put_that_keeps_the_lease() {
    let mut store = Store::default();
    store.run(grant_lease(7, 60)).unwrap();
    store.run(Command::Put(leased_put("k", 7))).unwrap();
    let mut expected = store.clone();
    let put = put("k", "x").with(|put| put.lease = 7);
    expected.run(Command::Put(put)).unwrap();
    let append = change(Function::Append(bytes("x")), Query::Nothing);
    store.apply_change(&append).unwrap();
    assert_eq!(store.view, expected.view);
}

#[test]
fn retry_gets_the_original_reply_even_after_a_restart() {
    let mut store = Store::default();
    let add =
        |sequence| change(increment(1), Query::NewValue).with_request(Some(request(1, sequence)));
    assert_eq!(store.apply_change(&add(1)), Ok(done(true, Some("1"))));
    store.put("k", "text");
    let failed = store.apply_change(&add(2));
    assert!(matches!(failed, Ok(ChangeReply::Failed(_))));
    store.put("k", "5");
    store.restart();
    assert_eq!(store.apply_change(&add(1)), Ok(done(true, Some("1"))));
    assert_eq!(store.apply_change(&add(2)), failed);
    assert_eq!(store.apply_change(&add(3)), Ok(done(true, Some("6"))));
}

#[test]
fn change_needs_read_and_write_permission() {
    let mut store = Store::default();
    store.enable_users();
    let denied = Err(AuthRefusal::PermissionDenied.into());
    for (user, expected) in [
        ("read", denied.clone()),
        ("write", denied),
        ("both", Ok(done(true, None))),
    ] {
        let proposal =
            change(increment(1), Query::Nothing).with(|p| p.principal = store.user(user));
        assert_eq!(store.apply_change(&proposal), expected, "{user}");
    }
    assert_eq!(store.value("k").unwrap(), "1");
}

#[test]
fn alarms_block_changes() {
    for (kind, refusal) in [
        (AlarmKind::NoSpace, Refusal::NoSpace),
        (AlarmKind::Corrupt, Refusal::Corrupt),
    ] {
        let mut store = Store::default();
        store.run(raise(kind, 1, true)).unwrap();
        let refused = store.apply_change(&change(increment(1), Query::Nothing));
        assert_eq!((refused, store.value("k")), (Err(refusal), None));
    }
}

#[test]
fn shifted_elements_count_against_the_limit_of_an_entry() {
    let mut store = Store::default();
    store.put("k", &format!("[0{}]", ",0".repeat(10_000)));
    let rotations = [r#"{"op":"move","from":"/0","path":"/-"}"#; 500].join(",");
    let rotate = change(
        Function::JsonPatch(format!("[{rotations}]").into()),
        Query::Nothing,
    );
    for expected in [done(true, None), ChangeReply::Retry] {
        let reply = store.apply_at(2, &rotate).result.unwrap();
        assert_eq!(reply, Reply::Change(expected));
    }
}

#[test]
fn work_beyond_the_limit_of_an_entry_is_deferred_to_the_next() {
    let mut store = Store::default();
    store.put("k", &"x".repeat(1 << 20));
    let append = |sequence| {
        change(Function::Append(bytes("y")), Query::Nothing)
            .with_request(Some(request(1, sequence)))
    };
    for sequence in 1..=34 {
        let reply = store.apply_at(2, &append(sequence)).result.unwrap();
        let is_deferred = reply == Reply::Change(ChangeReply::Retry);
        assert_eq!(is_deferred, sequence > 32, "{sequence}");
    }
    assert_eq!(store.apply_change(&append(33)), Ok(done(true, None)));
    assert_eq!(store.value("k").unwrap().len(), (1 << 20) + 33);
}
