//! Generates a fault schedule from a seed.
//!
//! Invariants:
//! - The same seed, faults and duration produce the same schedule.
//! - Every fault is scheduled once before any fault repeats.
//! - An injection's target depends only on its seed and the state of the cluster.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::fault::Fault;

/// Time between injections. It is shorter than most faults last, so that faults overlap.
const GAP_MS: std::ops::Range<u64> = 300..2_500;
const DURATION_MS: std::ops::Range<u64> = 300..4_000;
/// Fault duration with `--rounds`.
const ROUND_DURATION_MS: std::ops::Range<u64> = 20..250;
/// Pause after each cycle through all faults.
const CYCLE_PAUSE: Duration = Duration::from_secs(4);
/// Period at the end of a run that is kept free of new faults.
const COOL_DOWN: Duration = Duration::from_secs(3);

/// One scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Injection {
    /// Offset from the start of the run.
    pub(super) at: Duration,
    pub(super) fault: Fault,
    /// Ignored by instantaneous faults.
    pub(super) duration: Duration,
    /// Selects the target and the severity.
    pub(super) seed: u64,
}

/// One `FAULT=COUNT` item of `--rounds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rounds {
    /// The fault name or prefix from the command line.
    pub(super) name: String,
    /// The matching faults, which are injected in turn.
    pub(super) faults: Vec<Fault>,
    /// Total number of targets to hit.
    pub(super) targets: u64,
}

/// Generates a schedule of overlapping faults.
pub(super) fn generate(seed: u64, faults: &[Fault], duration: Duration) -> Vec<Injection> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut schedule = Vec::new();
    let mut remaining: Vec<Fault> = Vec::new();
    let mut at = Duration::from_millis(rng.random_range(GAP_MS));
    while at + COOL_DOWN < duration && !faults.is_empty() {
        if remaining.is_empty() {
            remaining.extend(faults);
            remaining.shuffle(&mut rng);
            if !schedule.is_empty() && faults.len() > 3 {
                at += CYCLE_PAUSE;
            }
        }
        let Some(fault) = remaining.pop() else { break };
        schedule.push(sample(&mut rng, at, fault, DURATION_MS));
        at += Duration::from_millis(rng.random_range(GAP_MS));
    }
    // The pause between cycles may have pushed the last fault into the cool-down.
    schedule.retain(|injection| injection.at + COOL_DOWN < duration);
    schedule
}

/// Generates one injection for `--rounds`.
pub(super) fn for_round(rng: &mut StdRng, fault: Fault) -> Injection {
    sample(rng, Duration::ZERO, fault, ROUND_DURATION_MS)
}

fn sample(rng: &mut StdRng, at: Duration, fault: Fault, millis: std::ops::Range<u64>) -> Injection {
    Injection {
        at,
        fault,
        duration: Duration::from_millis(rng.random_range(millis)),
        seed: rng.random_range(0..u64::MAX),
    }
}

/// Parses a list such as `kill=200,power=60`.
pub(super) fn parse_rounds(text: &str) -> anyhow::Result<Vec<Rounds>> {
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    items
        .map(|item| {
            let parts = item.split_once('=');
            let parts = parts.and_then(|(name, count)| Some((name, count.parse().ok()?)));
            let (name, targets) = parts.ok_or_else(|| {
                anyhow::anyhow!("invalid round `{item}`: expected FAULT=COUNT, such as kill=200")
            })?;
            Ok(Rounds {
                name: name.to_owned(),
                faults: Fault::parse(name)?,
                targets,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_schedule() {
        let schedule = |seed| generate(seed, Fault::ALL, Duration::from_mins(2));
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
    }

    #[test]
    fn schedule_is_sorted_and_covers_all_faults_before_repeating() {
        let schedule = generate(3, Fault::ALL, Duration::from_mins(5));
        let mut first: Vec<_> = schedule[..Fault::ALL.len()]
            .iter()
            .map(|s| s.fault)
            .collect();
        first.sort_unstable();
        assert_eq!(first, Fault::ALL);
        assert!(schedule.is_sorted_by_key(|injection| injection.at));
        assert!(schedule.last().unwrap().at < Duration::from_mins(5));
        assert!(generate(3, &[], Duration::from_mins(5)).is_empty());
    }

    #[test]
    fn no_fault_starts_during_cool_down() {
        let duration = Duration::from_secs(20);
        for seed in 0..50 {
            let last = generate(seed, &Fault::ALL[..4], duration).pop().unwrap();
            assert!(last.at + COOL_DOWN < duration, "seed {seed}");
        }
    }

    #[test]
    fn parses_rounds() {
        let rounds = parse_rounds("kill=200, power-all=5").unwrap();
        assert_eq!((rounds[0].targets, rounds[0].faults.len()), (200, 3));
        assert_eq!(rounds[1].faults, [Fault::PowerAll]);
        for invalid in ["kill", "kill=x", "nothing=3"] {
            assert!(parse_rounds(invalid).is_err(), "{invalid}");
        }
    }
}
