//! Tests of the change checker on handwritten histories of one counter.

use bytes::Bytes;
use hstore_check::change::{self, Change, Function, Outcome, Query};
use hstore_check::checker::check_history;
use hstore_check::history::{ClientId, History, LogEntry, LogRecord, Moment};
use hstore_check::violation::Kind;
use hstore_core::id::Revision;

/// Returns an increment with an upper bound of 100 that is in flight from `time` to `time + 5`.
fn add(time: u64, delta: i64, outcome: Outcome) -> Change {
    let min = None;
    let max = Some(100);
    Change {
        client: ClientId(time),
        invoked: Moment(time),
        returned: Moment(time + 5),
        key: "n".into(),
        function: Function::Increment { delta, min, max },
        query: Query::NewValue,
        outcome,
    }
}

fn wrote(revision: i64, result: &'static str) -> Outcome {
    Outcome::Written {
        revision: Revision(revision),
        result: Some(result.into()),
    }
}

/// Returns the first violation of any checker, given the counter's values from revision 2 on.
fn first_violation(values: &[&'static str], changes: &[Change]) -> Option<Kind> {
    let entry = |(revision, value): (i64, &&'static str)| LogEntry {
        revision: Revision(revision),
        records: vec![LogRecord {
            key: "n".into(),
            value: Some((*value).into()),
        }],
        operation: None,
    };
    let mut history = History {
        log: (2..).zip(values).map(entry).collect(),
        ..History::default()
    };
    let mut violations = change::check(&mut history, changes);
    violations.join(check_history(&history).violations);
    crate::kinds(&violations).first().copied()
}

#[test]
fn second_change_must_agree_with_the_log() {
    use Outcome::{Failed, Rejected, Unknown};
    let too_high = Failed("out_of_bounds");
    for (values, delta, outcome, expected) in [
        (&["3", "7"][..], 4, wrote(3, "7"), None),
        (&["3", "7"], 4, Unknown, None),
        (&["3"], 4, Unknown, None),
        (&["3"], 98, too_high.clone(), None),
        // Lost updates.
        (&["3", "4"], 4, wrote(3, "4"), Some(Kind::WrongValue)),
        (&["3", "4"], 4, Unknown, Some(Kind::Phantom)),
        (&["3"], 4, wrote(3, "7"), Some(Kind::LogMissing)),
        // Double application.
        (
            &["3", "7", "11"],
            4,
            wrote(4, "11"),
            Some(Kind::AppliedTwice),
        ),
        (&["3", "7", "11"], 4, Unknown, Some(Kind::AppliedTwice)),
        (&["3", "7"], 4, Rejected, Some(Kind::RefusedApplied)),
        (&["3", "7"], 4, wrote(3, "3"), Some(Kind::WrongReply)),
        (&["3"], 97, too_high, Some(Kind::NotLinearizable)),
        (&["3"], 98, Failed("overflow"), Some(Kind::NotLinearizable)),
    ] {
        let changes = [add(10, 3, wrote(2, "3")), add(20, delta, outcome)];
        assert_eq!(first_violation(values, &changes), expected, "{changes:?}");
    }
}

#[test]
fn responses_must_respect_real_time() {
    let writes = [add(10, 90, wrote(2, "90")), add(30, -80, wrote(3, "10"))];
    for (time, is_valid) in [(0, false), (8, true), (20, true), (33, true), (40, false)] {
        let failed = add(time, 20, Outcome::Failed("out_of_bounds"));
        let unchanged = Change {
            function: Function::Max(50),
            ..add(
                time,
                0,
                Outcome::Unchanged {
                    result: Some("90".into()),
                },
            )
        };
        for change in [failed, unchanged] {
            let violation = first_violation(&["90", "10"], &[&writes[..], &[change]].concat());
            assert_eq!(
                violation,
                (!is_valid).then_some(Kind::NotLinearizable),
                "{time}"
            );
        }
    }
    let reordered = [add(20, 3, wrote(2, "3")), add(10, 4, wrote(3, "7"))];
    assert_eq!(
        first_violation(&["3", "7"], &reordered),
        Some(Kind::RevisionWentBack)
    );
}

#[test]
fn identical_unknown_changes_each_explain_one_revision() {
    let changes = [
        add(30, 1, Outcome::Unknown),
        add(20, 5, wrote(3, "6")),
        add(10, 1, Outcome::Unknown),
    ];
    assert_eq!(first_violation(&["1", "6", "7"], &changes), None);
    let violation = first_violation(&["1", "6", "7", "8"], &changes);
    assert_eq!(violation, Some(Kind::AppliedTwice));
}

#[test]
fn merge_patch_model_merges_and_removes_members() {
    let patch = Function::MergePatch(r#"{"b":{"c":null,"e":2},"a":[1]}"#.into());
    let merged = Bytes::from(r#"{"a":[1],"b":{"d":1,"e":2}}"#);
    assert_eq!(
        patch.apply(Some(br#"{"b":{"c":0,"d":1}}"#)),
        Ok(Some(merged))
    );
    assert_eq!(patch.apply(Some(b"{")), Err("wrong_type"));
}
