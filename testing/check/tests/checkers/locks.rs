//! Tests the lock checker on generated histories, with and without injected violations.

use hstore_check::checker::check_history;
use hstore_check::generate::{self, PlantedLock};
use hstore_check::lock::{Lifespan, Lock};
use hstore_core::id::Revision;

use crate::kinds;

#[test]
fn valid_lock_histories_pass() {
    let mut grants = 0;
    let mut fenced = 0;
    for seed in 0..500 {
        let report = check_history(&generate::good_lock(seed, 20 + seed % 200));
        let found = &report.violations;
        assert!(found.is_empty(), "seed {seed}: {:#?}", found.retained());
        assert_eq!((report.locks, report.lock_unchecked), (1, 0));
        grants += report.lock_grants;
        fenced += report.lock_writes;
    }
    assert!(
        grants > 10_000 && fenced > 5_000,
        "{grants} grants, {fenced} writes"
    );
}

#[test]
fn injected_violations_are_reported_with_expected_kind() {
    for injected in PlantedLock::ALL {
        for seed in 0..100 {
            let found = check_history(&generate::bad_lock(seed, 60, *injected)).violations;
            let kinds = kinds(&found);
            assert!(
                kinds.contains(&injected.kind()),
                "{injected:?} with seed {seed}: {kinds:?}"
            );
            // A write with a lost token may also be reported as `TokenWentBack`.
            assert!(kinds.len() <= 2, "{injected:?} with seed {seed}: {kinds:?}");
        }
    }
}

#[test]
fn lifespan_runs_from_creation_to_deletion() {
    let mut lock = Lock::default();
    let history = [(2, true), (3, true), (5, false), (6, false), (8, true)];
    let history = history.map(|(at, exists)| (Revision(at), exists));
    lock.record_key("a".into(), history);
    let span = |from, until| Lifespan {
        from: Revision(from),
        until: Revision(until),
    };
    assert_eq!(lock.lives[&b"a"[..]], [span(2, 5), span(8, i64::MAX)]);
}

#[test]
fn grants_outside_log_count_as_unchecked() {
    let mut history = generate::bad_lock(1, 60, PlantedLock::SecondHolds);
    assert!(!check_history(&history).is_good());
    let grants = history.locks[0].grants.len() as u64;
    let entry = history.log.remove(0);
    let report = check_history(&history);
    assert_eq!(
        (report.lock_grants, report.lock_unchecked),
        (grants, grants)
    );
    assert!(
        report
            .to_string()
            .contains(&format!("{grants} grants unchecked"))
    );
    // A grant past the end of the log is also unchecked.
    history.log.insert(0, entry);
    history.locks[0].grants[0].at = Revision(1_000_000);
    assert_eq!(check_history(&history).lock_unchecked, 1);
    history.log.clear();
    assert_eq!(check_history(&history).lock_unchecked, grants);
}
