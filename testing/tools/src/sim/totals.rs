//! Adds up the runs of a batch, and fails it if they verified too little.
//!
//! No single run reveals such a gap: a feature that never works makes runs invalid, and a log that
//! was never collected leaves results unchecked, but neither is a violation.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use hstore_harness::undecided;

use super::runner::{Count, Outcome, RunSpec};

/// The percentage of runs that may be invalid. Normally 2-3% are.
const INVALID_PERCENT_MAX: usize = 6;

/// Added to the limit on invalid runs, for random variation in small batches. A scenario with more
/// runs than this must have a valid one.
const INVALID_ALLOWANCE: usize = 3;

/// Minimum batch size for the limit on undecided windows. A run has only a few windows, and one
/// with many unknown outcomes can leave all of them undecided.
const SEARCH_RUNS_MIN: usize = 50;

/// Minimum batch size in which every scheduled kind of fault must take effect at least once.
/// The rarest kind does so about 30 times in such a batch.
const COVERAGE_RUNS_MIN: usize = 150;

/// The scenarios whose clients must use learners in every way, given this many runs. Only some
/// random seeds have learners.
const LEARNER_RUNS_MIN: [(&str, usize); 2] = [("learners", 1), (super::SWARM, COVERAGE_RUNS_MIN)];

/// For each kind of result, the percentage that may be unchecked in a batch of any size, and an
/// allowance for random variation in a small one.
const UNCHECKED_LIMITS: [(&str, u64, u64); 7] = [
    ("ledger_final_states", 5, 1),
    ("ledger_responses", 5, 0),
    ("process_exits", 5, 1),
    ("quorum_samples", 10, 50),
    ("responses", 1, 0),
    ("rollback_reads", 40, 0),
    ("watch_events", 1, 0),
];

/// The aggregated results of a batch.
#[derive(Default)]
pub(super) struct Totals {
    passed: usize,
    invalid: usize,
    failed: usize,
    /// The numbers of invalid runs and of all runs of each scenario.
    scenarios: BTreeMap<String, (usize, usize)>,
    sim_seconds: f64,
    ops: u64,
    windows: u64,
    undecided: u64,
    coverage: BTreeMap<String, Count>,
    injected: BTreeMap<String, u64>,
    /// The use of learners, by scenario and kind.
    learners: BTreeMap<String, BTreeMap<String, u64>>,
}

impl Totals {
    pub(super) fn add(&mut self, spec: &RunSpec, outcome: Outcome) {
        self.sim_seconds += outcome.sim_seconds;
        self.ops += outcome.ops;
        self.windows += outcome.windows;
        self.undecided += outcome.undecided;
        for (kind, count) in outcome.coverage {
            let sum = self.coverage.entry(kind).or_default();
            sum.unchecked += count.unchecked;
            sum.total += count.total;
        }
        for (kind, count) in outcome.injected {
            *self.injected.entry(kind).or_default() += count;
        }
        let learners = self.learners.entry(spec.scenario.clone()).or_default();
        for (kind, count) in outcome.learners {
            *learners.entry(kind).or_default() += count;
        }
        let (invalid, runs) = self.scenarios.entry(spec.scenario.clone()).or_default();
        *runs += 1;
        match outcome.verdict.as_str() {
            "ok" => self.passed += 1,
            "invalid" => {
                self.invalid += 1;
                *invalid += 1;
            }
            _ => {
                let seed = spec.seed;
                let scenario = &spec.scenario;
                println!("sim: seed {seed} of {scenario} failed: {}", outcome.reason);
                println!("  cargo xtask sim --seed {seed} --scenario {scenario}");
                self.failed += 1;
            }
        }
    }

    pub(super) fn runs(&self) -> usize {
        self.passed + self.invalid + self.failed
    }

    /// Fails if a run did, or if the batch exceeds a limit.
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.failed == 0, "{} seeds failed", self.failed);
        if let Some(problem) = self.coverage_gap() {
            bail!("{problem}; check for a workload or fault that never succeeds");
        }
        self.check_unchecked()
    }

    fn coverage_gap(&self) -> Option<String> {
        let runs = self.runs();
        if self.invalid > runs * INVALID_PERCENT_MAX / 100 + INVALID_ALLOWANCE {
            return Some(format!("{} of {runs} seeds are invalid", self.invalid));
        }
        for (scenario, (invalid, runs)) in &self.scenarios {
            if invalid == runs && *runs > INVALID_ALLOWANCE {
                return Some(format!("all {runs} seeds of {scenario} are invalid"));
            }
        }
        for (scenario, counts) in self.required_learner_use() {
            if let Some((kind, _zero)) = counts.iter().find(|(_kind, count)| **count == 0) {
                return Some(format!("learners had no {kind} in scenario {scenario}"));
            }
        }
        let excess = undecided::excess("search windows", self.undecided, self.windows);
        if runs >= SEARCH_RUNS_MIN && excess.is_some() {
            return excess;
        }
        let mut injected = self.injected.iter();
        let (kind, _zero) = injected.find(|(_kind, count)| **count == 0)?;
        (runs >= COVERAGE_RUNS_MIN).then(|| format!("{kind} had no effect in {runs} seeds"))
    }

    fn required_learner_use(&self) -> impl Iterator<Item = (&str, &BTreeMap<String, u64>)> {
        LEARNER_RUNS_MIN.into_iter().filter_map(|(name, runs_min)| {
            let (_invalid, runs) = self.scenarios.get(name)?;
            (*runs >= runs_min).then_some((name, self.learners.get(name)?))
        })
    }

    fn check_unchecked(&self) -> Result<()> {
        for (kind, Count { unchecked, total }) in &self.coverage {
            let limit = UNCHECKED_LIMITS.iter().find(|limit| limit.0 == kind);
            let Some((_kind, percent, allowance)) = limit else {
                bail!("the simulator reports unchecked {kind}, for which there is no limit");
            };
            let unchecked_max = total * percent / 100 + allowance;
            ensure!(
                *unchecked <= unchecked_max,
                "{unchecked} of {total} {kind} are unchecked (limit: {unchecked_max})"
            );
        }
        Ok(())
    }

    pub(super) fn print(&self, seconds: f64) {
        let injected = self.injected.iter().filter(|(_kind, count)| **count > 0);
        let kinds: Vec<String> = injected
            .map(|(kind, count)| format!("{kind} {count}"))
            .collect();
        println!(
            "injected faults ({} kinds): {}",
            kinds.len(),
            kinds.join(", ")
        );
        for (scenario, counts) in self.required_learner_use() {
            let counts = counts.iter().map(|(kind, count)| format!("{count} {kind}"));
            let counts: Vec<String> = counts.collect();
            println!("learners in scenario {scenario}: {}", counts.join(", "));
        }
        let coverage = self.coverage.iter();
        let counts: Vec<String> = coverage
            .map(|(kind, count)| format!("{} of {} {kind}", count.unchecked, count.total))
            .collect();
        println!("unchecked: {}", counts.join(", "));
        println!(
            "sim: {:.2} simulated hours in {:.0} s ({:.0}x), {} operations, {} of {} windows \
             undecided, {} invalid",
            self.sim_seconds / 3600.0,
            seconds,
            self.sim_seconds / seconds.max(0.001),
            self.ops,
            self.undecided,
            self.windows,
            self.invalid
        );
        for (runs_min, limit) in [
            (SEARCH_RUNS_MIN, "the limit on undecided windows"),
            (
                COVERAGE_RUNS_MIN,
                "the checks that every fault has an effect and that random seeds use learners",
            ),
        ] {
            if self.runs() < runs_min {
                println!("not applied below {runs_min} runs: {limit}");
            }
        }
        println!("{} passed, {} failed", self.passed, self.failed);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Adds `count` runs whose report differs from an empty one by `fields`.
    fn add(totals: &mut Totals, scenario: &str, count: u64, fields: &Value) {
        let mut report = json!({
            "verdict": "ok", "reasons": [], "sim_seconds": 1.0, "ops": 0, "windows": 0,
            "undecided": 0, "coverage": {}, "struck": {}, "learners": {},
        });
        let fields = fields.as_object().unwrap().clone();
        report.as_object_mut().unwrap().extend(fields);
        for seed in 0..count {
            let scenario = scenario.to_owned();
            let outcome = serde_json::from_value(report.clone()).unwrap();
            totals.add(&RunSpec { seed, scenario }, outcome);
        }
    }

    /// Returns the first clause of the error of a batch, or nothing if it passes.
    fn problem(runs: &[(&str, u64, Value)]) -> String {
        let mut totals = Totals::default();
        for (scenario, count, fields) in runs {
            add(&mut totals, scenario, *count, fields);
        }
        let error = totals.check().err().map(|error| error.to_string());
        error.unwrap_or_default().split(';').next().unwrap().into()
    }

    #[test]
    fn too_many_unchecked_results_fail_a_batch_of_any_size() {
        for (kind, percent, allowance) in UNCHECKED_LIMITS {
            let run = |unchecked, total| json!({"coverage": {kind: {"unchecked": unchecked, "total": total}}});
            for runs in [1, 60] {
                let batch = |unchecked: u64| {
                    let first = ("swarm", 1, run(unchecked, 1000));
                    problem(&[first, ("swarm", runs - 1, run(0, 1000))])
                };
                let limit = runs * 10 * percent + allowance;
                assert_eq!(batch(limit), "");
                let unchecked = limit + 1;
                let total = runs * 1000;
                let expected =
                    format!("{unchecked} of {total} {kind} are unchecked (limit: {limit})");
                assert_eq!(batch(unchecked), expected);
            }
        }
    }

    #[test]
    fn kind_of_result_without_a_limit_fails_a_batch() {
        let run = json!({"coverage": {"other": {"unchecked": 0, "total": 1}}});
        assert!(problem(&[("swarm", 1, run)]).ends_with("there is no limit"));
    }

    #[test]
    fn too_many_undecided_windows_fail_a_large_batch() {
        let batch = |runs, undecided: u64| {
            problem(&[("swarm", runs, json!({"windows": 8, "undecided": undecided}))])
        };
        assert_eq!([batch(50, 2), batch(49, 8)], ["", ""]);
        assert!(batch(50, 3).starts_with("150 of 400 search windows are undecided"));
    }

    #[test]
    fn invalid_runs_fail_a_batch_of_any_size() {
        for (passed, invalid, scenario, expected) in [
            (975, 25, "swarm", ""),
            (94, 6, "swarm", ""),
            (0, 3, "swarm", ""),
            (920, 80, "swarm", "80 of 1000 seeds are invalid"),
            (1, 4, "swarm", "4 of 5 seeds are invalid"),
            (160, 4, "swarm", ""),
            (160, 4, "locks", "all 4 seeds of locks are invalid"),
        ] {
            let invalid = (scenario, invalid, json!({"verdict": "invalid"}));
            assert_eq!(problem(&[("swarm", passed, json!({})), invalid]), expected);
        }
    }

    #[test]
    fn unused_learners_fail_their_scenario_and_a_large_random_batch() {
        let run = |renewals: u64| json!({"learners": {"writes": 9, "renewals": renewals}});
        for (scenario, runs) in LEARNER_RUNS_MIN {
            let unused = (scenario, runs as u64, run(0));
            assert_eq!(problem(&[unused.clone(), (scenario, 1, run(1))]), "");
            assert_eq!(
                problem(&[unused, ("settings", 1, run(1))]),
                format!("learners had no renewals in scenario {scenario}")
            );
        }
        assert_eq!(problem(&[("swarm", 149, run(0))]), "");
    }

    #[test]
    fn ineffective_fault_fails_a_large_batch() {
        let batch = |runs| problem(&[("swarm", runs, json!({"struck": {"crash": 9, "full": 0}}))]);
        assert_eq!(batch(149), "");
        assert_eq!(batch(150), "full had no effect in 150 seeds");
    }
}
