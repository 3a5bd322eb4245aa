//! Invariants that must hold at all times under any fault, one per module.
//!
//! Checks run on samples and use only observed state, so a missed transition never causes a false
//! positive.

mod agreement;
mod bounds;
mod completeness;
mod election;
mod matching;
mod membership;
mod monotone;
mod no_rollback;
mod quorum;
mod sample;
mod settings;
pub(crate) mod snapshot;
mod state_hash;
mod vote;

pub(crate) use self::no_rollback::ServedRevisions;
pub use self::sample::{ClusterSample, DiskSample, DurableLog, LogCache, NodeSample};
use crate::coverage::Count;

/// A property checked against successive samples of the cluster.
trait SampleInvariant: Send {
    /// Returns the name used in reports.
    fn name(&self) -> &'static str;

    /// Checks a sample and describes the violation, if any.
    fn check(&mut self, sample: &ClusterSample) -> Result<(), String>;

    /// Counts the samples that this invariant applies to, if it cannot check all of them.
    fn coverage(&self) -> Option<(&'static str, Count)> {
        None
    }
}

/// Limits the violations retained, because one bug tends to fail every later check.
const VIOLATIONS_MAX: usize = 10;

/// Checks all invariants and accumulates their violations.
pub struct InvariantChecker {
    invariants: Vec<Box<dyn SampleInvariant>>,
    violations: Vec<String>,
    checks: u64,
}

impl Default for InvariantChecker {
    fn default() -> InvariantChecker {
        InvariantChecker {
            invariants: vec![
                Box::new(agreement::Agreement::default()),
                Box::new(bounds::Bounds),
                Box::new(completeness::Completeness::default()),
                Box::new(election::Election::default()),
                Box::new(matching::Matching::default()),
                Box::new(membership::Memberships::default()),
                Box::new(monotone::Monotone::default()),
                Box::new(quorum::Quorum::default()),
                Box::new(state_hash::StateHashes::default()),
                Box::new(settings::Versions::default()),
                Box::new(vote::Votes),
            ],
            violations: Vec::new(),
            checks: 0,
        }
    }
}

impl InvariantChecker {
    /// Checks every invariant and returns the violations in this sample.
    pub fn check(&mut self, sample: &ClusterSample) -> Vec<String> {
        self.checks += 1;
        let mut violations = Vec::new();
        for invariant in &mut self.invariants {
            if let Err(message) = invariant.check(sample) {
                violations.push(format!("{}: {message}", invariant.name()));
            }
        }
        let capacity = VIOLATIONS_MAX.saturating_sub(self.violations.len());
        self.violations
            .extend(violations.iter().take(capacity).cloned());
        violations
    }

    /// Records a violation found by another check.
    pub fn record(&mut self, violation: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Returns the recorded violations.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Returns the counts of the invariants that skip samples.
    pub(crate) fn coverage(&self) -> Vec<(&'static str, Count)> {
        let invariants = self.invariants.iter();
        invariants.filter_map(|it| it.coverage()).collect()
    }

    /// Returns the number of samples checked.
    pub fn check_count(&self) -> u64 {
        self.checks
    }
}
