//! Tests the watch checker on generated histories, with and without injected violations.

use hstore_check::generate::{self, Log, Plan, PlantedWatch};
use hstore_check::history::WatchMessage;
use hstore_check::violation::Kind;
use hstore_check::{checker, watch};
use hstore_core::id::Revision;

fn plan(seed: u64) -> Plan {
    Plan {
        clients: 1 + seed % 6,
        operations: 60 + seed % 100,
        keys: 1 + seed % 4,
        unknown_percent: [0, 4, 15][(seed % 3) as usize],
        unique_values: !seed.is_multiple_of(5),
        log: if seed.is_multiple_of(2) {
            Log::Named
        } else {
            Log::Nameless
        },
        ..Plan::default()
    }
}

#[test]
fn valid_watches_pass() {
    let mut events = 0;
    let mut streams = 0;
    let mut progress = 0;
    for seed in 0..1500 {
        let history = generate::good_with_watches(seed, &plan(seed), 5);
        let findings = watch::check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        assert_eq!(findings.unchecked, 0);
        events += findings.events;
        streams += findings.streams;
        progress += findings.marks;
    }
    assert!(
        events > 50_000 && streams > 8_000 && progress > 1_000,
        "{events} events, {streams} streams, {progress} progress notifications"
    );
}

#[test]
fn injected_violations_are_reported_with_expected_kind() {
    for injected in PlantedWatch::ALL {
        let mut tried = 0;
        for seed in 0..80 {
            let plan = Plan {
                operations: 60,
                ..plan(seed)
            };
            let Some(history) = generate::bad_watch(seed, &plan, *injected) else {
                continue;
            };
            tried += 1;
            let findings = watch::check(&history);
            assert!(
                findings.violations.has(injected.kind()),
                "{injected:?} with seed {seed}: {:#?}",
                findings.violations.retained()
            );
        }
        assert!(tried > 10, "{injected:?} was injected in only {tried} runs");
    }
}

#[test]
fn baseline_watch_passes_without_injection() {
    // Removing the duplicate `Created` message restores the watch that all injections start from.
    for seed in 0..60 {
        let mut history = generate::bad_watch(seed, &plan(seed), PlantedWatch::MadeTwice).unwrap();
        let messages = &mut history.watches[0].streams[0].messages;
        let duplicate = messages
            .iter()
            .rposition(|message| matches!(message, WatchMessage::Created { .. }));
        messages.remove(duplicate.unwrap());
        let findings = watch::check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        assert!(checker::check_history(&history).is_good());
    }
}

#[test]
fn without_log_only_internal_consistency_is_checked() {
    for (injected, is_detected) in [
        (PlantedWatch::ToldTwice, true),
        (PlantedWatch::OutOfOrder, true),
        (PlantedWatch::BehindProgress, true),
        (PlantedWatch::BeforeStart, true),
        (PlantedWatch::UnwantedKey, true),
        (PlantedWatch::EndedUnasked, true),
        (PlantedWatch::Missed, false),
        (PlantedWatch::PhantomValue, false),
    ] {
        let mut history = generate::bad_watch(4, &plan(4), injected).unwrap();
        history.log.clear();
        let findings = watch::check(&history);
        assert_eq!(
            findings.violations.has(injected.kind()),
            is_detected,
            "{injected:?}"
        );
        assert_eq!(findings.unchecked, findings.events);
    }
}

#[test]
fn partial_log_checks_covered_revisions() {
    for seed in 0..100 {
        let mut history = generate::good_with_watches(seed, &plan(seed), 5);
        history.log.drain(..10.min(history.log.len()));
        let findings = watch::check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
    }
    let mut history = generate::bad_watch(4, &plan(4), PlantedWatch::Missed).unwrap();
    history.log.drain(..10);
    assert!(!watch::check(&history).violations.is_empty());
}

#[test]
fn report_counts_watches() {
    let history = generate::good_with_watches(3, &plan(3), 4);
    let report = checker::check_history(&history);
    assert_eq!(report.watches, 4);
    assert!(report.is_good());
    assert!(report.to_string().contains("watches     4 ("));
    let history = generate::good(3, &plan(3));
    assert!(
        !checker::check_history(&history)
            .to_string()
            .contains("watches")
    );
}

#[test]
fn denied_watch_has_no_compact_revision_or_later_messages() {
    let violations = |compacted: i64, more: bool| {
        let mut history = generate::bad_watch(1, &plan(1), PlantedWatch::MadeTwice).unwrap();
        let messages = &mut history.watches[0].streams[0].messages;
        let created = messages[0].clone();
        let at = created.at();
        let revision = created.revision();
        *messages = vec![
            created.clone(),
            WatchMessage::Canceled {
                at,
                revision,
                compacted: Revision(compacted),
                denied: true,
            },
        ];
        if more {
            messages.push(WatchMessage::Progress { at, revision });
        }
        history.watches.truncate(1);
        watch::check(&history).violations
    };
    assert!(violations(0, false).is_empty());
    assert!(violations(1, false).has(Kind::WatchWrongEnd));
    assert!(violations(0, true).has(Kind::WatchPairing));
}
