//! Reads and writes `planted.txt`: the seed, scenario and invariant that detect each injected bug.
//!
//! The file has one line per bug, in the order of `injected_bugs::names`. Lines that start with
//! `#` are comments.

use anyhow::{Context, Result, bail};
use hstore_core::injected_bugs;

const HEADER: &str = "# Injected bugs, the seeds that detect them, and the invariant or checker that fails.\n\
     # `cargo xtask sim planted --record` writes this file.\n\
     # bug | seed | scenario | invariant\n";

/// A run that detects a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detection {
    pub(super) bug: &'static str,
    pub(super) seed: u64,
    pub(super) scenario: String,
    pub(super) invariant: String,
}

impl Detection {
    /// Creates a detection from the first invariant in a run's failure `reasons`.
    pub(super) fn new(bug: &'static str, seed: u64, scenario: &str, reasons: &str) -> Detection {
        Detection {
            bug,
            seed,
            scenario: scenario.to_owned(),
            invariant: invariants(reasons).next().unwrap_or_default(),
        }
    }

    /// Returns whether `reasons` includes this detection's invariant.
    pub(super) fn matches(&self, reasons: &str) -> bool {
        invariants(reasons).any(|invariant| invariant == self.invariant)
    }

    fn position(&self) -> Option<usize> {
        injected_bugs::names().position(|bug| bug == self.bug)
    }

    fn parse(line: &str) -> Result<Detection> {
        let mut fields = line.split('|').map(str::trim);
        let mut next = |field: &str| fields.next().with_context(|| format!("no {field}: {line}"));
        let name = next("bug")?;
        let bug = injected_bugs::names().find(|bug| *bug == name);
        let bug = bug.with_context(|| format!("unknown bug {name}"))?;
        let seed = next("seed")?.parse().context("invalid seed")?;
        let scenario = next("scenario")?.to_owned();
        let invariant = next("invariant")?.to_owned();
        Ok(Detection {
            bug,
            seed,
            scenario,
            invariant,
        })
    }
}

/// Extracts the invariant names from `reasons`. History checker failures include the violation
/// kind.
fn invariants(reasons: &str) -> impl Iterator<Item = String> {
    reasons.split("; ").map(|reason| {
        let mut parts = reason.split(": ");
        let invariant = parts.next().unwrap_or_default();
        match parts.next() {
            Some(kind) if invariant == "history" => format!("{invariant}: {kind}"),
            _ => invariant.to_owned(),
        }
    })
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Detections(Vec<Detection>);

impl Detections {
    pub(super) fn parse(text: &str) -> Result<Detections> {
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let detections: Vec<Detection> = lines.map(Detection::parse).collect::<Result<_>>()?;
        if let Some(pair) = detections
            .windows(2)
            .find(|pair| pair[0].position() >= pair[1].position())
        {
            bail!("{} is out of order after {}", pair[1].bug, pair[0].bug);
        }
        Ok(Detections(detections))
    }

    pub(super) fn get(&self, bug: &str) -> Option<&Detection> {
        self.0.iter().find(|detection| detection.bug == bug)
    }

    /// Adds `updates`, replacing existing entries for the same bugs.
    pub(super) fn merge(self, updates: impl IntoIterator<Item = Detection>) -> Detections {
        let mut all = self.0;
        for detection in updates {
            all.retain(|known| known.bug != detection.bug);
            all.push(detection);
        }
        all.sort_by_key(Detection::position);
        Detections(all)
    }

    pub(super) fn render(&self) -> String {
        self.0.iter().fold(HEADER.to_owned(), |text, detection| {
            let Detection {
                bug,
                seed,
                scenario,
                invariant,
            } = detection;
            text + &format!("{bug} | {seed} | {scenario} | {invariant}\n")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_lists_every_bug_once() {
        let list = Detections::parse(include_str!("../../../sim/planted.txt")).unwrap();
        let bugs: Vec<&str> = list.0.iter().map(|detection| detection.bug).collect();
        assert_eq!(bugs, injected_bugs::names().collect::<Vec<_>>());
    }

    #[test]
    fn merge_replaces_entries_and_round_trips() {
        let first = "change-applied-twice";
        let second = "vote-not-synced";
        let old = Detection::new(second, 1, "swarm", "election_safety: node 1 leads");
        let new = Detection::new(second, 2, "swarm", "history: wrong_value: operation 7");
        let other = Detection::new(first, 3, "swarm", "availability: 3 of 20");
        assert_eq!(new.invariant, "history: wrong_value");
        assert_eq!(old.invariant, "election_safety");
        assert!(new.matches("availability: 3 of 20; history: wrong_value: operation 9"));
        assert!(!new.matches("availability: 3 of 20; history: wrong_reply: operation 9"));
        let list = Detections::default()
            .merge([old])
            .merge([new.clone(), other.clone()]);
        assert_eq!(list, Detections(vec![other, new]));
        assert_eq!(Detections::parse(&list.render()).unwrap(), list);
    }

    #[test]
    fn rejects_malformed_and_duplicate_lines() {
        for text in ["no-such-bug | 1 | swarm | x", "x", "a | b | c | d"] {
            assert!(Detections::parse(text).is_err(), "{text}");
        }
        let line = "alarm-stays | 1 | swarm | x\n";
        assert!(Detections::parse(&format!("{line}{line}")).is_err());
    }
}
