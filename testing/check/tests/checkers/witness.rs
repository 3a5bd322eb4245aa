//! Tests the witness on small, explicit histories.

use hstore_check::history::{Call, History, Lease, Moment, Outcome};
use hstore_check::violation::Kind;
use hstore_check::witness::{Findings, check};
use hstore_core::command::{Operation, Txn};
use hstore_core::outcome::Reply;
use serde_json::{Value, json};

/// Parses lines of the form `INVOKED-RETURNED CALL -> OUTCOME` or `log REVISION RECORDS`. A record
/// is `KEY=VALUE`, or `KEY` for a deletion.
fn history(lines: &[&str]) -> History {
    let mut text = "{\"header\":{\"version\":1}}\n".to_owned();
    let mut id = 0;
    for line in lines {
        if let Some(log) = line.strip_prefix("log ") {
            let (revision, records) = log.split_once(' ').unwrap();
            let records = records
                .split(' ')
                .map(|record| match record.split_once('=') {
                    Some((key, value)) => json!({"key": key, "value": value}),
                    None => json!({"key": record}),
                });
            let records: Value = records.collect();
            text += &format!("{{\"log\":{{\"revision\":{revision},\"records\":{records}}}}}\n");
            continue;
        }
        id += 1;
        let (times, rest) = line.split_once(' ').unwrap();
        let (call, outcome) = rest.split_once(" -> ").unwrap();
        let (invoked, returned) = times.split_once('-').unwrap();
        let returned = match returned {
            "" => String::new(),
            at => format!("\"returned\":{at},"),
        };
        text += &format!(
            "{{\"operation\":{{\"id\":{id},\"client\":{id},\"invoked\":{invoked},{returned}\
             \"call\":{},\"outcome\":{}}}}}\n",
            call_json(call),
            outcome_json(outcome)
        );
    }
    History::read(text.as_bytes()).unwrap()
}

/// Accepts `put KEY VALUE [LEASE]`, `get KEY`, `old KEY` (a serializable read), `delete KEY` and
/// `delete START END`.
fn call_json(text: &str) -> String {
    let tokens: Vec<&str> = text.split(' ').collect();
    match tokens[..] {
        ["put", key, value] => format!(r#"{{"put":{{"key":"{key}","value":"{value}"}}}}"#),
        ["put", key, value, lease] => {
            format!(r#"{{"put":{{"key":"{key}","value":"{value}","lease":{lease}}}}}"#)
        }
        ["get", key] => format!(r#"{{"range":{{"keys":{{"one":"{key}"}}}}}}"#),
        ["old", key] => format!(r#"{{"range":{{"keys":{{"one":"{key}"}},"serializable":true}}}}"#),
        ["delete", key] => format!(r#"{{"delete":{{"keys":{{"one":"{key}"}}}}}}"#),
        ["delete", start, end] => {
            format!(r#"{{"delete":{{"keys":{{"span":["{start}","{end}"]}}}}}}"#)
        }
        _ => panic!("{text}"),
    }
}

/// Accepts `?`, `refused`, `REVISION put`, `REVISION deleted N`, `REVISION none` and `REVISION
/// KEY=VALUE@CREATE/MOD/VERSION`.
fn outcome_json(text: &str) -> String {
    let tokens: Vec<&str> = text.split(' ').collect();
    let (revision, reply) = match tokens[..] {
        ["?"] => return "\"unknown\"".to_owned(),
        ["refused"] => return r#"{"refused":"overloaded"}"#.to_owned(),
        [revision, "put"] => (revision, r#"{"put":{}}"#.to_owned()),
        [revision, "deleted", n] => (revision, format!(r#"{{"delete":{{"deleted":{n}}}}}"#)),
        [revision, "none"] => (revision, r#"{"range":{"count":0}}"#.to_owned()),
        [revision, record] => {
            let (pair, meta) = record.split_once('@').unwrap();
            let (key, value) = pair.split_once('=').unwrap();
            let meta: Vec<&str> = meta.split('/').collect();
            let record = format!(
                r#"{{"key":"{key}","value":"{value}","create":{},"mod":{},"version":{}}}"#,
                meta[0], meta[1], meta[2]
            );
            let reply = format!(r#"{{"range":{{"count":1,"records":[{record}]}}}}"#);
            (revision, reply)
        }
        _ => panic!("{text}"),
    };
    format!(r#"{{"answered":{{"revision":{revision},"reply":{reply}}}}}"#)
}

fn passes(lines: &[&str]) -> Findings {
    let findings = check(&history(lines));
    assert!(findings.violations.is_empty(), "{lines:?}: {findings:?}");
    findings
}

fn fails(kind: Kind, lines: &[&str]) {
    let findings = check(&history(lines));
    assert!(findings.violations.has(kind), "{kind}: {findings:?}");
}

#[test]
fn empty_history_passes() {
    passes(&[]);
}

#[test]
fn consistent_writes_and_reads_pass() {
    passes(&[
        "1-2 get a -> 1 none",
        "3-4 put a 1 -> 2 put",
        "5-6 get a -> 2 a=1@2/2/1",
        "7-8 put a 2 -> 3 put",
        "9-10 get a -> 3 a=2@2/3/2",
        "11-12 delete a -> 4 deleted 1",
        "13-14 delete a -> 4 deleted 0",
        "15-16 get a -> 4 none",
        "17-18 put a 3 -> 5 put",
        "19-20 get a -> 5 a=3@5/5/1",
    ]);
}

#[test]
fn concurrent_read_may_or_may_not_see_write() {
    let write = "2-9 put a 1 -> 2 put";
    passes(&[write, "3-4 get a -> 1 none"]);
    passes(&[write, "3-4 get a -> 2 a=1@2/2/1"]);
    fails(Kind::RevisionWentBack, &[write, "10-11 get a -> 1 none"]);
    fails(Kind::RevisionWentBack, &[write, "1-1 get a -> 2 a=1@2/2/1"]);
}

#[test]
fn serializable_read_may_be_stale_but_must_match_its_revision() {
    let write = "2-3 put a 1 -> 2 put";
    passes(&[write, "5-6 old a -> 1 none"]);
    fails(Kind::WrongRecords, &[write, "5-6 old a -> 2 none"]);
    fails(Kind::RevisionWentBack, &[write, "1-1 old a -> 2 a=1@2/2/1"]);
}

#[test]
fn unknown_write_is_resolved_by_log_or_read() {
    let lines = ["1-2 put a 1 -> ?", "5-6 get a -> 2 a=1@2/2/1"];
    let log = "log 2 a=1";
    assert_eq!(passes(&[lines[0], lines[1], log]).resolved, 1);
    assert_eq!(passes(&lines).resolved, 1);
    fails(Kind::Phantom, &[lines[1]]);
    fails(Kind::AppliedBeforeInvoked, &["7-8 put a 1 -> ?", lines[1]]);
    fails(
        Kind::AppliedBeforeInvoked,
        &["7-8 put a 1 -> ?", lines[1], log],
    );
    fails(Kind::RefusedApplied, &["1-2 put a 1 -> refused", lines[1]]);
    fails(
        Kind::RefusedApplied,
        &["1-2 put a 1 -> refused", lines[1], log],
    );
}

#[test]
fn acknowledged_write_must_match_log() {
    let log = "log 2 a=1";
    fails(
        Kind::LogMissing,
        &["1-2 put a 1 -> 2 put", "3-4 put a 2 -> 3 put", log],
    );
    fails(Kind::LogDiffers, &["1-2 put a 2 -> 2 put", log]);
}

#[test]
fn unobserved_revision_may_belong_to_either_unknown_write() {
    // Either write may be revision 2, and no response observes its record.
    let unknown = ["1-2 put a 1 -> ?", "1-2 put b 1 -> ?"];
    let findings = passes(&[unknown[0], unknown[1], "3-4 put c 1 -> 3 put"]);
    assert_eq!((findings.resolved, findings.unchecked), (0, 0));
    // The read rules out the write to `a`.
    let read = "5-6 get a -> 3 none";
    passes(&[unknown[0], unknown[1], "3-4 put c 1 -> 3 put", read]);
    // Two unknown writes can account for two revisions, but not three.
    passes(&[unknown[0], unknown[1], "3-4 put c 1 -> 4 put"]);
    fails(
        Kind::RevisionSkipped,
        &[unknown[0], unknown[1], "3-4 put c 1 -> 5 put"],
    );
}

#[test]
fn earlier_identical_write_is_left_for_earlier_revision() {
    passes(&[
        "1-2 put a x -> ?",
        "3-4 put b 1 -> 3 put",
        "5-6 put a x -> ?",
        "7-8 get a -> 4 a=x@2/4/2",
    ]);
}

#[test]
fn skipped_and_reused_revisions_are_reported() {
    fails(Kind::RevisionSkipped, &["1-2 put a 1 -> 3 put"]);
    fails(
        Kind::RevisionSkipped,
        &["1-2 put a 1 -> 4611686018427387903 put"],
    );
    fails(
        Kind::RevisionReused,
        &["1-2 put a 1 -> 2 put", "1-2 put b 1 -> 2 put"],
    );
}

#[test]
fn lease_expiry_deletes_exactly_its_keys() {
    let ending_with = |last| {
        [
            "1-2 put a 1 7 -> 2 put",
            "3-4 put b 1 7 -> 3 put",
            "5-6 put c 1 -> 4 put",
            "9-10 get a -> 5 none",
            "log 2 a=1",
            "log 3 b=1",
            "log 4 c=1",
            last,
        ]
    };
    passes(&ending_with("log 5 a b"));
    for wrong in ["log 5 a", "log 5 a b c", "log 5 c"] {
        fails(Kind::Phantom, &ending_with(wrong));
    }
}

/// The first lease's expiry must not delete a key that has moved to another lease.
#[test]
fn lease_does_not_end_early_unless_revoked() {
    let mut history = history(&[
        "1-2 put a 1 7 -> 2 put",
        "3-4 put a 2 8 -> 3 put",
        "9-10 get a -> 4 none",
        "log 2 a=1",
        "log 3 a=2",
        "log 4 a",
    ]);
    let mut is_phantom = |until: u64, revoked: Option<u64>| {
        let until = Moment(until);
        let revoked = revoked.map(Moment);
        history.leases = [(7, Lease::default()), (8, Lease { until, revoked })].into();
        check(&history).violations.has(Kind::Phantom)
    };
    assert!(is_phantom(11, None) && is_phantom(11, Some(11)));
    assert!(!is_phantom(10, None) && !is_phantom(11, Some(10)));
}

/// Builds a history from `operations` followed by `changes`, one revision every 10 ns. `KEY` is an
/// acknowledged put, and `-KEY` is a delete that appears only in the log.
fn with_changes(operations: &[&str], changes: &[&str]) -> History {
    let mut lines: Vec<String> = operations.iter().map(|line| (*line).to_owned()).collect();
    for (change, revision) in changes.iter().zip(2..) {
        let at = revision * 10;
        if let Some(key) = change.strip_prefix('-') {
            lines.push(format!("log {revision} {key}"));
        } else {
            lines.push(format!("{at}-{at} put {change} 1 -> {revision} put"));
            lines.push(format!("log {revision} {change}=1"));
        }
    }
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    history(&lines)
}

#[test]
fn unknown_delete_matches_at_most_one_revision() {
    let two = ["1-2 delete a c -> ?", "1-2 delete a c -> ?"];
    let findings = check(&with_changes(&two, &["a", "-a", "a", "-a"]));
    assert!(findings.violations.is_empty() && findings.resolved == 2);
    let findings = check(&with_changes(&two, &["a", "-a", "a", "-a", "a", "-a"]));
    assert!(findings.violations.has(Kind::AppliedTwice));
}

#[test]
fn unknown_delete_is_reassigned_to_complete_matching() {
    // The first delete matches either deletion, the second only that of `a`.
    let both = ["1-2 delete a c -> ?", "3-4 delete a b -> ?"];
    let findings = check(&with_changes(&both, &["a", "-a", "b", "-b"]));
    assert!(findings.violations.is_empty() && findings.resolved == 2);
}

#[test]
fn unknown_write_cannot_apply_after_linger_period() {
    let mut history = with_changes(&["1-2 delete a -> ?"], &["a", "b", "-a"]);
    for (max_delay, is_valid) in [(None, true), (Some(30), true), (Some(5), false)] {
        history.max_delay = max_delay;
        let violations = check(&history).violations;
        assert_eq!(!violations.has(Kind::Phantom), is_valid, "{max_delay:?}");
    }
}

#[test]
fn keys_only_range_in_txn_reveals_no_value() {
    let mut history = history(&["1-2 put a 1 -> ?", "5-6 get a -> 2 a=@2/2/1"]);
    let read = &mut history.operations[1];
    let (Call::Range { mut range, .. }, Outcome::Answered { reply, .. }) =
        (read.call.clone(), &mut read.outcome)
    else {
        panic!("expected a successful read");
    };
    range.keys_only = true;
    read.call = Call::Txn(Txn {
        then: vec![Operation::Range(range)],
        ..Txn::default()
    });
    let succeeded = true;
    let replies = vec![reply.clone()];
    *reply = Reply::Txn { succeeded, replies };
    let findings = check(&history);
    assert!(findings.violations.is_empty(), "{findings:?}");
}
