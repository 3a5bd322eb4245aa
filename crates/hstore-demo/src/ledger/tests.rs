//! Tests of the ledger.

use super::*;

fn version(revision: i64, number: u64) -> Observation {
    Observation {
        revision,
        number: Some(number),
        is_deletion: false,
    }
}

fn deletion(revision: i64) -> Observation {
    Observation {
        revision,
        number: None,
        is_deletion: true,
    }
}

fn history(observed: &[Observation]) -> Versions {
    Versions {
        observed: observed.to_vec(),
        compacted: 0,
    }
}

/// Resolves the doubt that key 0 must be in.
fn explain(ledger: &mut Ledger, versions: &Versions) {
    let [(0, last)] = ledger.doubts()[..] else {
        panic!("{ledger:?}")
    };
    assert_eq!(ledger.begin_write(0), None);
    ledger.explain(0, last, versions);
    assert!(ledger.doubts().is_empty());
}

/// Returns a ledger in which key 0 was written at revisions 5 and 8, and the two values.
fn two_writes() -> (Ledger, u64, u64) {
    let mut ledger = Ledger::new(2);
    let first = ledger.begin_write(0).unwrap();
    assert_eq!(first.expect, 0);
    ledger.record_ack(0, first.number, 5);
    let second = ledger.begin_write(0).unwrap();
    assert_eq!(second.expect, 5);
    ledger.record_ack(0, second.number, 8);
    (ledger, first.number, second.number)
}

#[test]
fn write_counts_as_read_back_only_once() {
    let (mut ledger, first, second) = two_writes();
    assert_eq!(ledger.counts().acknowledged, 2);
    let floor = ledger.floor();
    assert_eq!(floor, [8, 0]);
    ledger.check_read(0, floor[0], Some(&version(8, second)));
    ledger.check_read(0, floor[0], Some(&version(8, second)));
    ledger.check_read(1, floor[1], None);
    assert_eq!(ledger.counts().read_back, 1);
    assert_eq!(
        ledger.unverified_keys(),
        [0],
        "the older write was not read"
    );
    let history = history(&[version(8, second), version(5, first)]);
    ledger.check_history(0, 5, 8, &history);
    assert_eq!(ledger.counts().read_back, 2);
    assert!(ledger.unverified_keys().is_empty());
    assert!(ledger.violations().is_empty());
}

#[test]
fn every_check_detects_a_lost_write() {
    type Check = fn(&mut Ledger, u64, u64);
    let cases: [(&str, Check); 6] = [
        ("missing key", |ledger, first, second| {
            ledger.check_read(0, 8, None);
            explain(ledger, &history(&[version(8, second), version(5, first)]));
        }),
        ("an older value", |ledger, first, _| {
            ledger.check_read(0, 8, Some(&version(5, first)));
        }),
        ("another value", |ledger, _, _| {
            ledger.check_read(0, 8, Some(&version(8, 999)));
        }),
        ("replaced without a trace", |ledger, first, _| {
            ledger.check_read(0, 8, Some(&version(9, 999)));
            explain(ledger, &history(&[version(9, 999), version(5, first)]));
        }),
        ("not in the history", |ledger, first, _| {
            ledger.check_history(0, 5, 8, &history(&[version(5, first)]));
        }),
        ("conflict with an older value", |ledger, first, _| {
            let _next = ledger.begin_write(0).unwrap();
            ledger.record_conflict(0, Some(&version(5, first)));
        }),
    ];
    for (case, check) in cases {
        let (mut ledger, first, second) = two_writes();
        check(&mut ledger, first, second);
        assert_eq!(ledger.counts().lost, 1, "{case}");
        let violations = ledger.violations();
        assert_eq!(violations.len(), 1, "{case}: {violations:?}");
        assert!(violations[0].contains("demo/00"), "{case}: {violations:?}");
        assert!(
            violations[0].contains("revision 8"),
            "{case}: {violations:?}"
        );
    }
}

#[test]
fn non_increasing_revision_is_a_violation() {
    let (mut ledger, _, _) = two_writes();
    let next = ledger.begin_write(0).unwrap();
    ledger.record_ack(0, next.number, 8);
    assert_eq!(ledger.violations().len(), 1);
}

#[test]
fn next_write_resolves_unknown_outcome() {
    let (mut ledger, _, second) = two_writes();
    let lost = ledger.begin_write(0).unwrap();
    ledger.record_unknown(0);
    // An unresolved write may or may not be visible.
    ledger.check_read(0, 8, Some(&version(9, lost.number)));
    ledger.check_read(0, 8, Some(&version(8, second)));
    assert!(ledger.violations().is_empty());
    let next = ledger.begin_write(0).unwrap();
    assert_eq!(next.expect, 8);
    ledger.record_ack(0, next.number, 10);
    let counts = ledger.counts();
    assert_eq!((counts.unknown, counts.unknown_not_done), (1, 1));
    // Once resolved as not applied, it must never be visible.
    ledger.check_read(0, 10, Some(&version(11, lost.number)));
    explain(
        &mut ledger,
        &history(&[version(11, lost.number), version(10, next.number)]),
    );
    assert_eq!(ledger.violations().len(), 1);

    let (mut ledger, _, second) = two_writes();
    let done = ledger.begin_write(0).unwrap();
    ledger.record_unknown(0);
    let _next = ledger.begin_write(0).unwrap();
    ledger.record_conflict(0, Some(&version(9, done.number)));
    explain(
        &mut ledger,
        &history(&[version(9, done.number), version(8, second)]),
    );
    let counts = ledger.counts();
    assert_eq!(
        (counts.unknown, counts.unknown_done, counts.outside),
        (1, 1, 0)
    );
    assert_eq!(counts.acknowledged, 2, "the write was not acknowledged");
    assert!(ledger.violations().is_empty());
    assert_eq!(ledger.begin_write(0).unwrap().expect, 9);
}

#[test]
fn visible_rejected_write_is_a_violation() {
    let (mut ledger, _, second) = two_writes();
    let rejected = ledger.begin_write(0).unwrap();
    ledger.record_rejection(0);
    assert_eq!(ledger.counts().refused, 1);
    ledger.check_read(0, 8, Some(&version(9, rejected.number)));
    explain(
        &mut ledger,
        &history(&[version(9, rejected.number), version(8, second)]),
    );
    assert_eq!(ledger.violations().len(), 1);
}

#[test]
fn outside_write_and_delete_are_not_losses() {
    let (mut ledger, first, second) = two_writes();
    let _next = ledger.begin_write(0).unwrap();
    // A user restores an old value.
    ledger.record_conflict(0, Some(&version(9, first)));
    explain(
        &mut ledger,
        &history(&[version(9, first), version(8, second)]),
    );
    ledger.check_read(0, 9, None);
    explain(&mut ledger, &history(&[deletion(12), version(9, first)]));
    // This read began before the deletion was known.
    ledger.check_read(0, 9, None);
    assert_eq!(ledger.begin_write(0).unwrap().expect, 0);
    assert_eq!((ledger.counts().outside, ledger.counts().lost), (2, 0));
    assert!(ledger.violations().is_empty());
}

#[test]
fn compacted_writes_are_not_losses() {
    let (mut ledger, _, _) = two_writes();
    ledger.check_read(0, 8, None);
    explain(
        &mut ledger,
        &Versions {
            observed: Vec::new(),
            compacted: 10,
        },
    );
    assert_eq!((ledger.counts().compacted, ledger.counts().lost), (2, 0));
    assert_eq!(ledger.begin_write(0).unwrap().expect, 0);
    assert!(ledger.violations().is_empty());
}

#[test]
fn writes_pause_until_read_back() {
    let mut ledger = Ledger::new(1);
    for revision in 1..=UNREAD_MAX as i64 {
        let write = ledger.begin_write(0).unwrap();
        ledger.record_ack(0, write.number, revision);
    }
    assert_eq!(ledger.begin_write(0), None);
    assert_eq!(ledger.oldest(0, false), Some(1));
    let last = UNREAD_MAX as i64;
    ledger.check_read(0, last, Some(&version(last, UNREAD_MAX as u64)));
    assert!(ledger.begin_write(0).is_some());
}

#[test]
fn retained_entries_are_bounded() {
    let mut ledger = Ledger::new(1);
    for revision in 1..=2 * ENTRIES_MAX as i64 {
        let write = ledger.begin_write(0).unwrap();
        ledger.record_ack(0, write.number, revision);
        ledger.check_read(0, revision, Some(&version(revision, write.number)));
    }
    assert_eq!(ledger.chains[0].entries.len(), ENTRIES_MAX);
    assert_eq!(ledger.counts().read_back, 2 * ENTRIES_MAX as u64);
}
