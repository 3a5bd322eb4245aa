//! Tests for the encodings of changes, user functions and named options.

use hstore_core::auth::Principal;
use hstore_core::change::{ChangeFailure, ChangeReply, Effect, FailureKind, Function, Query};
use hstore_core::codec::{self, Batch, BatchSummary};
use hstore_core::command::{Command, Proposal};
use hstore_core::id::Revision;
use hstore_core::outcome::{Outcome, Reply};
use hstore_core::settings::{SettingChange, SettingValue};
use hstore_core::version::ClusterVersion;

use crate::common::*;
use crate::functions::{evaluated, run, set_function};
use crate::golden;
use crate::options::change_options;

fn call(query: Query) -> Proposal {
    let name = "f".to_owned();
    let argument = bytes("argument");
    change(Function::User { name, argument }, query)
}

fn proposals() -> Vec<(&'static str, Proposal)> {
    let min = Some(0);
    let max = Some(i64::MAX);
    let bounded = Function::Increment {
        delta: -1,
        min,
        max,
    };
    let identified = |proposal: Proposal| {
        let proposal = proposal.with_request(Some(request(1, 2)));
        proposal.with(|p| p.principal = Principal::Node)
    };
    let with_effect = |effect| evaluated(Some(run(2, 0, "").with(|it| it.effect = effect)));
    let value = None;
    let result = Some(bytes(""));
    let cache = SettingChange::set(None, SettingValue::CacheBytes(1 << 30));
    vec![
        ("increment", change(increment(1), Query::NewValue)),
        ("bounded", identified(change(bounded, Query::OldValue))),
        ("min", change(Function::Min(0), Query::Nothing)),
        ("max", change(Function::Max(-2), Query::Nothing)),
        (
            "append",
            change(Function::Append(bytes("")), Query::Nothing),
        ),
        (
            "set if absent",
            change(Function::SetIfAbsent(bytes("v")), Query::Nothing),
        ),
        (
            "json merge patch",
            change(Function::MergePatch(bytes("{}")), Query::Nothing),
        ),
        (
            "json patch",
            change(Function::JsonPatch(bytes("[]")), Query::Nothing),
        ),
        (
            "json pointer",
            change(increment(0), Query::Pointer("/a".to_owned())),
        ),
        ("call", call(Query::NewValue)),
        (
            "call with query",
            identified(call(Query::Function(bytes("q")))),
        ),
        (
            "evaluated write",
            identified(evaluated(Some(run(2, 3, "v")))),
        ),
        ("evaluated read", with_effect(Ok(Effect { value, result }))),
        (
            "evaluated failure",
            with_effect(Err(ChangeFailure::new(FailureKind::Trap, "m"))),
        ),
        ("not evaluated", evaluated(None)),
        ("add function", set_function("f", Some(bytes("module")))),
        ("remove function", set_function("f", None)),
        (
            "set option",
            change_options(None, Vec::new(), &[("a", Some(""))]),
        ),
        (
            "unset option",
            change_options(Some(3), vec![cache], &[("a", None)]),
        ),
    ]
}

#[test]
fn encodings_are_stable_and_round_trip() {
    let encode = golden::encoder(Proposal::encode, Proposal::decode);
    let proposals = proposals().into_iter();
    let mut lines: Vec<_> = proposals.map(|(label, it)| encode(label, it)).collect();
    let failures = FailureKind::ALL.iter();
    let failures = failures.map(|kind| {
        (
            kind.reason(),
            ChangeReply::Failed(ChangeFailure::new(*kind, "m")),
        )
    });
    let others = [
        ("changed", done(true, Some("v"))),
        ("empty result", done(true, Some(""))),
        ("unchanged", done(false, None)),
        ("retry", ChangeReply::Retry),
        ("overloaded", ChangeReply::Overloaded),
    ];
    for (label, reply) in others.into_iter().chain(failures) {
        lines.push(golden::outcome(label, Ok(Reply::Change(reply))));
    }
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(2));
    store
        .apply_versioned(&set_function("f", Some(bytes("m"))))
        .unwrap();
    store
        .apply_versioned(&change_options(None, Vec::new(), &[("a", Some("1"))]))
        .unwrap();
    store
        .apply_change(&evaluated(Some(run(0, 0, "v"))))
        .unwrap();
    lines.push(golden::line("state", &store.restart()));
    golden::check("change.txt", lines);
}

#[test]
fn proposals_are_classified_without_being_applied() {
    for (label, proposal) in proposals() {
        let encoded = proposal.encode();
        assert_eq!(
            codec::is_function_call(&encoded),
            label.starts_with("call"),
            "{label}"
        );
        let batch = Batch::default().with(|batch| batch.proposals = vec![encoded]);
        let summary = BatchSummary::from_encoded(batch.encode());
        let takes_long = label.starts_with("json") || ["append", "set if absent"].contains(&label);
        assert_eq!(summary.is_broad, takes_long, "{label}");
        assert!(!summary.needs_newer_version, "{label}");
    }
}

#[test]
fn previous_value_of_a_put_is_not_mistaken_for_a_change_reply() {
    let mut store = Store::default();
    // The value is the encoding of `done(true, None)`.
    store.put("k", "\x01\x02\x08\x01");
    let reply = store.run(Command::Put(put("k", "").with(|put| put.prev_kv = true)));
    let decoded = decode_outcome(Outcome::new(Revision(3), reply).encode()).unwrap();
    assert!(matches!(decoded.result, Ok(Reply::Put { .. })));
}

#[test]
fn long_failure_message_is_truncated_at_a_character_boundary() {
    let failure = ChangeFailure::new(FailureKind::Rejected, "€".repeat(1000));
    assert_eq!(failure.message(), "€".repeat(341));
}
