//! Mutation test of the simulator: injects each bug in turn and runs seeds until one detects it.
//!
//! Invariants:
//! - A bug counts as detected only if its recorded invariant or checker reports a violation.
//!   Invalid, hung and crashed runs do not count.
//! - Control runs without a bug must not report a violation, so that failures are due to the bug.
//!   A seed is recorded only after such a run of its own.
//! - `planted.txt` lists every bug exactly once.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use hstore_core::injected_bugs;
use hstore_harness::{parallel, shell};

use super::detections::{Detection, Detections};
use super::runner::{Outcome, RunSpec, Simulator};

/// Maximum printed length of a failure reason.
const REASON_CHARS_MAX: usize = 160;

/// Options of `sim planted`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Maximum number of seeds to try per bug.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Number of control seeds to run without a bug.
    #[arg(long, default_value_t = 4)]
    clean: u64,
    /// Scenario for all seeds other than the recorded ones [default: the bug's recorded scenario,
    /// or swarm].
    #[arg(long)]
    scenario: Option<String>,
    /// Inject only bugs whose name contains this string.
    #[arg(long)]
    only: Option<String>,
    /// Number of parallel runs.
    #[arg(long, default_value_t = super::cores())]
    jobs: usize,
    /// Save the detecting seeds to testing/sim/planted.txt.
    #[arg(long)]
    record: bool,
}

enum Verdict {
    /// The run violated an invariant, for these reasons.
    Violation(String),
    Passed,
    /// The run was invalid, crashed or timed out.
    Inconclusive(String),
}

/// Builds the simulator and checks that it detects each selected bug.
pub(crate) fn run(options: &Options) -> Result<()> {
    let start = Instant::now();
    let simulator = super::build()?;
    println!("planted: built in {} s", start.elapsed().as_secs());
    let path = shell::root().join("testing/sim/planted.txt");
    let list = Detections::parse(&fs::read_to_string(&path).context("testing/sim/planted.txt")?)?;
    let start = Instant::now();
    check_clean(options, &simulator)?;
    let bugs: Vec<&str> = injected_bugs::names()
        .filter(|bug| {
            let filter = options.only.as_deref().unwrap_or_default();
            bug.contains(filter)
        })
        .collect();
    let results = parallel::map(options.jobs, &bugs, |bug| {
        (*bug, detect(options, &simulator, &list, bug))
    });
    let missed: Vec<&str> = results
        .iter()
        .filter(|(_bug, detection)| detection.is_none())
        .map(|(bug, _detection)| *bug)
        .collect();
    println!(
        "planted: detected {} of {} bugs in {} s",
        results.len() - missed.len(),
        results.len(),
        start.elapsed().as_secs()
    );
    if options.record {
        let updates = results
            .iter()
            .filter_map(|(_bug, detection)| detection.clone());
        fs::write(&path, list.merge(updates).render())?;
    }
    if !missed.is_empty() {
        bail!(
            "{} bugs were not detected in {} seeds: {}; the simulator may lack a fault or check",
            missed.len(),
            options.seeds,
            missed.join(", ")
        );
    }
    Ok(())
}

fn check_clean(options: &Options, simulator: &Simulator) -> Result<()> {
    let scenario = options.scenario.as_deref().unwrap_or(super::SWARM);
    let mut passed = 0;
    for seed in 1..=options.clean {
        match run_one(simulator, seed, scenario) {
            Verdict::Passed => passed += 1,
            Verdict::Inconclusive(reason) => {
                println!("clean: seed {seed} is inconclusive: {reason}");
            }
            Verdict::Violation(reasons) => {
                bail!("seed {seed} fails without an injected bug: {reasons}")
            }
        }
    }
    if passed == 0 && options.clean > 0 {
        bail!("every control seed was inconclusive; see the reasons above");
    }
    println!("clean: no violation in {} control seeds", options.clean);
    Ok(())
}

/// Tries the recorded seed, then the others. Unless `--record` is set, the recorded invariant must
/// be among those violated.
fn detect(
    options: &Options,
    simulator: &Simulator,
    list: &Detections,
    bug: &'static str,
) -> Option<Detection> {
    let start = Instant::now();
    let control = simulator;
    let simulator = simulator.with_bug(bug);
    let known = list.get(bug);
    let is_expected =
        |reasons: &str| options.record || known.is_none_or(|known| known.matches(reasons));
    let recorded = known.map(|detection| (detection.seed, detection.scenario.clone()));
    let scenario = options
        .scenario
        .as_ref()
        .or(known.map(|known| &known.scenario));
    let scenario = scenario.map_or(super::SWARM, String::as_str);
    let others = (1..=options.seeds).map(|seed| (seed, scenario.to_owned()));
    let mut inconclusive = 0;
    for (seed, scenario) in recorded.into_iter().chain(others) {
        match run_one(&simulator, seed, &scenario) {
            Verdict::Violation(_)
                if options.record
                    && matches!(run_one(control, seed, &scenario), Verdict::Violation(_)) =>
            {
                println!("{bug}: seed {seed} of {scenario} also fails without the bug");
            }
            Verdict::Violation(reasons) if is_expected(&reasons) => {
                println!(
                    "{bug}: seed {seed} of {scenario} in {} ms: {}",
                    start.elapsed().as_millis(),
                    truncate(&reasons)
                );
                let mut detection = Detection::new(bug, seed, &scenario, &reasons);
                // The first reason is often only a consequence of the recorded one.
                if let Some(known) = known.filter(|known| known.matches(&reasons)) {
                    detection.invariant.clone_from(&known.invariant);
                }
                return Some(detection);
            }
            Verdict::Violation(reasons) => println!(
                "{bug}: seed {seed} of {scenario} did not violate the recorded invariant: {}",
                truncate(&reasons)
            ),
            Verdict::Passed => {}
            Verdict::Inconclusive(reason) => {
                inconclusive += 1;
                println!(
                    "{bug}: seed {seed} of {scenario} is inconclusive: {}",
                    truncate(&reason)
                );
            }
        }
    }
    println!(
        "{bug}: not detected in {} seeds ({inconclusive} inconclusive)",
        options.seeds
    );
    None
}

fn truncate(text: &str) -> String {
    text.chars().take(REASON_CHARS_MAX).collect()
}

fn run_one(simulator: &Simulator, seed: u64, scenario: &str) -> Verdict {
    let spec = RunSpec {
        seed,
        scenario: scenario.to_owned(),
    };
    classify(simulator.run(&spec, None, None))
}

fn classify(outcome: Outcome) -> Verdict {
    match outcome.verdict.as_str() {
        "ok" => Verdict::Passed,
        "violation" => Verdict::Violation(outcome.reason),
        other => Verdict::Inconclusive(format!("{other}: {}", outcome.reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_violation_counts_as_detection() {
        let outcome = |verdict: &str| {
            classify(Outcome {
                verdict: verdict.to_owned(),
                reason: "lost".to_owned(),
                ..Outcome::default()
            })
        };
        assert!(matches!(outcome("violation"), Verdict::Violation(reasons) if reasons == "lost"));
        assert!(matches!(outcome("ok"), Verdict::Passed));
        for verdict in ["invalid", "died"] {
            assert!(
                matches!(outcome(verdict), Verdict::Inconclusive(_)),
                "{verdict}"
            );
        }
    }
}
