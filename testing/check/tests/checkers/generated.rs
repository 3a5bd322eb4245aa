//! Tests that the witness and the search accept valid generated histories and detect injected
//! violations.

use hstore_check::generate::{self, Calls, Log, Plan, Planted};
use hstore_check::history::History;
use hstore_check::search::{self, Limits};
use hstore_check::witness;

use crate::{seeds, to_text};

const LOGS: [Log; 3] = [Log::None, Log::Nameless, Log::Named];

fn plan(seed: u64) -> Plan {
    Plan {
        clients: 1 + seed % 7,
        operations: 40 + seed % 120,
        keys: 1 + seed % 5,
        unknown_percent: [0, 2, 10, 30][(seed / 3 % 4) as usize],
        refused_percent: seed % 9,
        calls: if seed.is_multiple_of(4) {
            Calls::OneKey
        } else {
            Calls::All
        },
        unique_values: !seed.is_multiple_of(5),
        log: LOGS[(seed % 3) as usize],
    }
}

#[test]
fn witness_accepts_valid_histories() {
    let mut completed = 0;
    let mut unchecked = 0;
    for seed in 0..seeds(2000) {
        let history = generate::good(seed, &plan(seed));
        let findings = witness::check(&history);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        completed += findings.answered;
        unchecked += findings.unchecked;
    }
    assert!(unchecked * 10 < completed);
}

#[test]
fn witness_detects_each_injected_violation() {
    for injected in Planted::ALL {
        for seed in 0..seeds(30) {
            for log in LOGS {
                // Unknown writes can mask the violation: without a log they can explain any gap,
                // and without operation IDs deletes are indistinguishable.
                let can_be_masked = log == Log::None
                    || log == Log::Nameless && matches!(injected, Planted::WrongDeleted);
                let plan = Plan {
                    unknown_percent: if can_be_masked { 0 } else { 4 },
                    keys: 1 + seed % 4,
                    operations: 60,
                    log,
                    ..Plan::default()
                };
                let needs_log = matches!(injected, Planted::LogLostWrite);
                if needs_log && log == Log::None {
                    continue;
                }
                let history = generate::bad(seed, &plan, *injected);
                let findings = witness::check(&history);
                assert!(
                    !findings.violations.is_empty(),
                    "{injected:?} not detected with seed {seed} and log {log:?}"
                );
            }
        }
    }
}

#[test]
fn generated_histories_round_trip() {
    for seed in 0..40 {
        let logged = Plan {
            log: Log::Named,
            ..plan(seed)
        };
        for history in [
            generate::good(seed, &plan(seed)),
            generate::good_with_watches(seed, &logged, 4),
            generate::good_lock(seed, 60),
        ] {
            let text = to_text(&history);
            assert_eq!(History::read(text.as_bytes()).unwrap(), history);
        }
    }
}

#[test]
fn generation_is_deterministic() {
    assert_eq!(generate::good(7, &plan(7)), generate::good(7, &plan(7)));
    assert_ne!(generate::good(7, &plan(7)), generate::good(8, &plan(7)));
}

#[test]
fn search_accepts_valid_histories() {
    let mut windows = 0;
    let mut undecided = 0;
    let limits = Limits {
        steps_max: 4000,
        states_max: 1000,
        ..Limits::default()
    };
    for seed in 0..seeds(1000) {
        let history = generate::good(seed, &plan(seed));
        let findings = search::check(&history, &limits);
        assert!(findings.violations.is_empty(), "seed {seed}: {findings:#?}");
        windows += findings.windows;
        undecided += findings.undecided;
    }
    assert!(undecided * 20 < windows, "{undecided} of {windows}");
}

#[test]
fn search_decides_a_long_history_with_many_unknown_outcomes() {
    let plan = Plan {
        clients: 2,
        operations: 8_000,
        keys: 1,
        unknown_percent: 4,
        calls: Calls::OneKey,
        unique_values: true,
        ..Plan::default()
    };
    let limits = Limits {
        window_operations: 200,
        steps_max: 5_000,
        ..Limits::default()
    };
    let findings = search::check(&generate::good(1, &plan), &limits);
    assert!(findings.violations.is_empty(), "{findings:?}");
    assert!(findings.undecided * 4 < findings.windows, "{findings:?}");
    let bad = generate::bad(1, &plan, Planted::Phantom);
    let flawed = search::check(&bad, &limits);
    assert!(
        !flawed.violations.is_empty() || flawed.undecided * 4 > flawed.windows,
        "{flawed:?}"
    );
}

#[test]
fn search_detects_violations_visible_in_values() {
    for injected in Planted::ALL {
        if !injected.shows_in_values() {
            continue;
        }
        for seed in 0..seeds(60) {
            let plan = Plan {
                unknown_percent: 0,
                keys: 1 + seed % 4,
                operations: 60,
                ..Plan::default()
            };
            let history = generate::bad(seed, &plan, *injected);
            let findings = search::check(&history, &Limits::default());
            assert!(
                !findings.violations.is_empty(),
                "{injected:?} not detected with seed {seed}"
            );
        }
    }
}

#[test]
fn search_over_limit_is_undecided_without_false_positives() {
    let mut windows = 0;
    let mut undecided = 0;
    for seed in 0..seeds(150) {
        let plan = Plan {
            clients: 2 + seed % 30,
            operations: 500,
            keys: 1,
            unknown_percent: [0, 5, 20][(seed % 3) as usize],
            calls: Calls::OneKey,
            unique_values: seed.is_multiple_of(2),
            ..Plan::default()
        };
        let limits = Limits {
            window_operations: 5 + seed % 40,
            steps_max: 20 + seed % 200,
            states_max: 10 + seed as usize % 30,
        };
        let findings = search::check(&generate::good(seed, &plan), &limits);
        let found = findings.violations.retained();
        assert!(
            found.is_empty(),
            "seed {seed} {plan:?} {limits:?}: {found:#?}"
        );
        windows += findings.windows;
        undecided += findings.undecided;
    }
    assert!(
        undecided > 100 && undecided < windows,
        "{undecided} of {windows}"
    );
}

#[test]
fn search_detects_violation_after_undecided_window() {
    for seed in 0..seeds(40) {
        let mut plan = Plan {
            clients: 25,
            operations: 300,
            keys: 1,
            unknown_percent: 0,
            calls: Calls::OneKey,
            ..Plan::default()
        };
        let limits = Limits {
            // Reset the step budget after every operation.
            window_operations: 1,
            steps_max: 60,
            states_max: 30,
        };
        let undecided = search::check(&generate::good(seed, &plan), &limits).undecided;
        assert!(undecided > 0);
        // The injected operations are sequential, so they are decided regardless of earlier
        // windows.
        plan.operations = 301;
        let bad = generate::bad(seed, &plan, Planted::Phantom);
        let found = search::check(&bad, &limits).violations;
        assert!(!found.is_empty(), "seed {seed}");
    }
}
