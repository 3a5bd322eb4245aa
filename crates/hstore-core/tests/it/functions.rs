//! Tests for the function registry and the guards of evaluated calls.

use bytes::Bytes;
use hstore_core::auth::AuthRefusal;
use hstore_core::change::{
    ChangeFailure, ChangeReply, Effect, EvaluatedCall, Evaluation, FailureKind, Guard,
};
use hstore_core::command::{Command, Proposal};
use hstore_core::functions::{FUNCTIONS_MAX, MODULE_BYTES_MAX, MODULES_BYTES_MAX, SetFunction};
use hstore_core::id::Revision;
use hstore_core::machine::Machine;
use hstore_core::outcome::Refusal;

use crate::common::*;

const RETRY: Result<ChangeReply, Refusal> = Ok(ChangeReply::Retry);

pub(crate) fn set_function(name: &str, module: Option<Bytes>) -> Proposal {
    let name = name.to_owned();
    proposal(Command::SetFunction(SetFunction { name, module }))
}

pub(crate) fn evaluated(evaluation: Option<Evaluation>) -> Proposal {
    proposal(Command::EvaluatedCall(Box::new(EvaluatedCall {
        key: bytes("k"),
        function: "f".to_owned(),
        evaluation,
    })))
}

/// Returns a run of version 1 of the function that read `revision` and writes `value`.
pub(crate) fn run(revision: i64, writes: u32, value: &str) -> Evaluation {
    let value = Some(bytes(value));
    let result = None;
    let revision = Revision(revision);
    let chain = 7;
    Evaluation {
        version: 1,
        guard: Guard {
            revision,
            chain,
            writes,
        },
        effect: Ok(Effect { value, result }),
    }
}

impl Store {
    /// Returns a store with the function `f`, in which `k` was written at revision 2.
    fn with_function() -> Store {
        let mut store = Store::default();
        store
            .apply_versioned(&set_function("f", Some(bytes("m"))))
            .unwrap();
        store.put("k", "0");
        store
    }

    fn call(&mut self, evaluation: Evaluation) -> Result<ChangeReply, Refusal> {
        self.apply_change(&evaluated(Some(evaluation)))
    }
}

#[test]
fn chain_writes_one_revision_per_call_even_across_a_restart() {
    let mut store = Store::with_function();
    assert_eq!(store.call(run(2, 0, "1")), Ok(done(true, None)));
    store.put("other", "");
    store.restart();
    assert_eq!(store.call(run(2, 1, "2")), Ok(done(true, None)));
    assert_eq!(
        (store.value("k").unwrap(), store.revision()),
        (bytes("2"), 5)
    );
}

#[test]
fn competing_write_invalidates_the_rest_of_a_chain() {
    for applied in 0..2 {
        let mut store = Store::with_function();
        for writes in 0..applied {
            store.call(run(2, writes, "chain")).unwrap();
        }
        store.put("k", "put");
        for writes in applied..3 {
            assert_eq!(store.call(run(2, writes, "chain")), RETRY);
        }
        assert_eq!(store.value("k").unwrap(), "put");
    }
}

#[test]
fn call_cannot_follow_a_skipped_call_or_another_chain() {
    let mut store = Store::with_function();
    store.call(run(2, 0, "1")).unwrap();
    assert_eq!(store.call(run(2, 2, "3")), RETRY);
    assert_eq!(
        store.call(run(2, 1, "2").with(|it| it.guard.chain = 8)),
        RETRY
    );
}

#[test]
fn failure_and_read_only_result_are_guarded_too() {
    let failure = ChangeFailure::new(FailureKind::Rejected, "no");
    let value = None;
    let result = Some(bytes("0"));
    for (effect, expected) in [
        (Err(failure.clone()), ChangeReply::Failed(failure)),
        (Ok(Effect { value, result }), done(false, Some("0"))),
    ] {
        let mut store = Store::with_function();
        let evaluation = run(2, 0, "").with(|it| it.effect = effect);
        assert_eq!(store.call(evaluation.clone()), Ok(expected));
        store.run(delete(one("k"), false)).unwrap();
        assert_eq!(store.call(evaluation), RETRY);
    }
}

#[test]
fn result_of_a_replaced_or_removed_function_is_not_applied() {
    let mut store = Store::with_function();
    assert_eq!(store.apply_change(&evaluated(None)), RETRY);
    assert_eq!(store.apply_versioned(&set_function("f", None)), Ok(1));
    let Ok(ChangeReply::Failed(failure)) = store.call(run(2, 0, "1")) else {
        panic!("the function was removed");
    };
    assert_eq!(failure.kind(), FailureKind::FunctionNotFound);
    store.restart();
    assert_eq!(
        store.apply_versioned(&set_function("f", Some(bytes("m")))),
        Ok(2)
    );
    assert_eq!(store.call(run(2, 0, "1")), RETRY);
}

#[test]
fn request_is_used_up_by_a_result_but_not_by_a_failed_guard() {
    let mut store = Store::with_function();
    let call = |revision, value| {
        evaluated(Some(run(revision, 0, value))).with_request(Some(request(1, 1)))
    };
    assert_eq!(store.apply_change(&call(1, "stale")), RETRY);
    assert_eq!(store.apply_change(&call(2, "1")), Ok(done(true, None)));
    assert_eq!(store.apply_change(&call(3, "2")), Ok(done(true, None)));
    store.apply_versioned(&set_function("f", None)).unwrap();
    assert_eq!(store.apply_change(&call(3, "2")), Ok(done(true, None)));
    assert_eq!(store.value("k").unwrap(), "1");
}

#[test]
fn permissions_are_checked_when_the_entry_is_applied() {
    let mut store = Store::with_function();
    store.enable_users();
    let denied = Refusal::from(AuthRefusal::PermissionDenied);
    let call = evaluated(Some(run(2, 0, "1"))).with(|p| p.principal = store.user("write"));
    assert_eq!(store.apply_change(&call), Err(denied.clone()));
    for (user, expected) in [("both", Err(denied)), ("root", Ok(1))] {
        let remove = set_function("f", None).with(|p| p.principal = store.user(user));
        assert_eq!(store.apply_versioned(&remove), expected);
    }
}

#[test]
fn registry_is_bounded_in_count_and_bytes() {
    let largest = MODULES_BYTES_MAX / MODULE_BYTES_MAX;
    for (count, size) in [(FUNCTIONS_MAX, 1), (largest, MODULE_BYTES_MAX)] {
        let mut store = Store::default();
        let mut add = |name: &str, size| {
            store.apply_versioned(&set_function(name, Some(vec![0; size].into())))
        };
        for number in 0..count {
            add(&number.to_string(), size).unwrap();
        }
        assert_eq!(add("more", 1), Err(Refusal::FunctionsFull));
        assert_eq!(add("0", MODULE_BYTES_MAX + 1), Err(Refusal::Malformed));
        assert_eq!(add("a/b", 0), Err(Refusal::Malformed));
        assert_eq!(add("0", size), Ok(count as u64 + 1));
    }
}

#[test]
fn functions_survive_backup_and_restore() {
    let store = Store::with_function();
    let backup = Machine::decode_state(store.machine.encode_backup_state()).unwrap();
    let restored = backup.into_new_cluster(0, false).unwrap();
    assert_eq!(restored.functions().get("f").unwrap().module, "m");
}
