//! Tests the permission checker on generated histories, with and without injected violations.

use hstore_check::generate::{self, PlantedRight};
use hstore_check::history::Moment;
use hstore_check::permissions::{AuthHistory, AuthOutcome, Change, check};
use hstore_check::violation::Kind;
use hstore_core::auth::{Access, AuthCommand, Permission};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;

use crate::kinds;

#[test]
fn valid_auth_histories_pass() {
    let mut checked = 0;
    let mut denied = 0;
    let mut stale = 0;
    let mut unknown = 0;
    let mut undecided = 0;
    for seed in 0..250 {
        let history = generate::good_auth(seed, 10 + seed % 40);
        let findings = check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        checked += findings.judged;
        denied += findings.denied;
        stale += findings.dead;
        unknown += findings.unknown;
        undecided += findings.undecided;
    }
    let summary = format!("{checked} checked, {denied} denied, {stale} stale, {unknown} unknown");
    assert!(
        checked > 10_000 && denied > 2_000 && stale > 200 && unknown > 300,
        "{summary}"
    );
    assert!(
        undecided < checked / 10,
        "{undecided} undecided of {summary}"
    );
}

#[test]
fn each_injected_violation_is_reported_exactly_once() {
    for injected in PlantedRight::ALL {
        for seed in 0..25 {
            let findings = check(&generate::bad_auth(seed, 12, *injected));
            let kinds = kinds(&findings.violations);
            assert_eq!(kinds, [injected.kind()], "{injected:?} with seed {seed}");
        }
    }
}

#[test]
fn unknown_change_may_never_apply_and_rejected_change_never_does() {
    for injected in [
        PlantedRight::DoneAfterRevoke,
        PlantedRight::DoneWithoutRole,
        PlantedRight::TokenOutlivesPassword,
    ] {
        let mut history = generate::bad_auth(3, 12, injected);
        let last = history.changes.last_mut().unwrap();
        last.learned = None;
        let findings = check(&history);
        assert!(findings.violations.is_empty(), "{injected:?}");
        // A rejection unrelated to auth still means that the change was not applied.
        history.changes.last_mut().unwrap().learned = Some(Err(ErrorCode::Overloaded));
        let denied = |history: &mut AuthHistory| {
            let last = history.requests.last_mut().unwrap();
            last.learned = Some(Err(ErrorCode::PermissionDenied));
            check(history).violations
        };
        assert!(check(&history).violations.is_empty(), "{injected:?}");
        assert!(denied(&mut history).has(Kind::LockedOut), "{injected:?}");
    }
}

/// The generator applies a lost request at most 300 ns after its invocation.
#[test]
fn maximum_bounds_delay_of_unknown_changes() {
    let mut false_positives = 0;
    for seed in 0..60 {
        let mut history = generate::good_auth(seed, 150);
        history.max_delay = Some(300);
        let findings = check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        history.max_delay = Some(0);
        false_positives += check(&history).violations.count();
    }
    assert!(false_positives > 0);
}

/// Appends a change long after all others and moves the last request after it.
fn append_change(history: &mut AuthHistory, command: AuthCommand, outcome: AuthOutcome) {
    let invoked = history.changes.last().unwrap().returned.0 + 1_000;
    let times = |from| (Moment(from), Moment(from + 1));
    let (invoked, returned) = times(invoked);
    history.changes.push(Change {
        invoked,
        returned,
        command,
        learned: outcome,
    });
    let last = history.requests.last_mut().unwrap();
    (last.invoked, last.returned) = times(returned.0 + 100);
}

fn grant(key: &'static str) -> AuthCommand {
    AuthCommand::GrantPermission {
        role: "ward".into(),
        permission: Permission {
            keys: KeyRange::One(key.into()),
            access: Access::Write,
        },
    }
}

#[test]
fn equivalent_candidate_states_are_merged() {
    let mut history = generate::bad_auth(3, 12, PlantedRight::DoneAfterRevoke);
    for _ in 0..12 {
        append_change(&mut history, grant("x"), None);
        append_change(&mut history, grant("x"), Some(Ok(())));
    }
    let unbounded = check(&history);
    assert!(unbounded.undecided > 0 && unbounded.violations.is_empty());
    history.max_delay = Some(300);
    assert!(check(&history).violations.has(Kind::Unauthorized));
}

/// A rejection constrains only the state at that time, not later states.
#[test]
fn unknown_change_may_apply_after_rejection_it_would_have_prevented() {
    let mut history = generate::bad_auth(3, 12, PlantedRight::DoneAfterRevoke);
    let revoke = history.changes.last().unwrap().command.clone();
    append_change(&mut history, grant("v"), None);
    let rejected = Some(Err(ErrorCode::PermissionNotGranted));
    append_change(&mut history, revoke, rejected);
    assert!(check(&history).violations.is_empty());
}

#[test]
fn request_concurrent_with_change_may_see_old_state() {
    let mut history = generate::bad_auth(3, 12, PlantedRight::DoneAfterRevoke);
    let Change { invoked, .. } = *history.changes.last().unwrap();
    let last = history.requests.last_mut().unwrap();
    last.invoked = invoked;
    last.returned = invoked;
    assert!(check(&history).violations.is_empty());
}

#[test]
fn too_many_candidate_states_count_as_undecided() {
    let mut history = generate::bad_auth(3, 12, PlantedRight::DoneAfterRevoke);
    let invoked = history.changes.last().unwrap().returned;
    for nth in 0..12 {
        let name = format!("new{nth}").into();
        history.changes.push(Change {
            invoked,
            returned: invoked,
            command: AuthCommand::RoleAdd { name },
            learned: None,
        });
    }
    let findings = check(&history);
    assert!(findings.undecided > 0);
    assert!(findings.violations.is_empty());
}
