//! The node's list of limits and their use, which the status, `doctor` and the metrics report.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use hstore_core::capacity::{Kind, Usage};
use hstore_doctor::problem::{self, NodeProblem};

/// A transient limit reports the median of this many samples. That hides a burst, but not a full
/// queue that drains now and then.
const SAMPLES: usize = 15;

/// The recent samples and the reported use of each limit, by name.
#[derive(Debug, Default)]
pub(crate) struct Limits(Mutex<BTreeMap<&'static str, ([u64; SAMPLES], Usage)>>);

impl Limits {
    /// Adds one second's measurements. A limit without one keeps its value.
    pub(super) fn add(&self, measured: Vec<Usage>) {
        let mut limits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for mut usage in measured {
            let (samples, reported) = limits
                .entry(usage.limit.name)
                .or_insert(([0; SAMPLES], usage));
            if usage.limit.kind == Kind::Transient {
                samples.copy_within(..SAMPLES - 1, 1);
                samples[0] = usage.used;
                let mut sorted = *samples;
                sorted.sort_unstable();
                usage.used = sorted[SAMPLES / 2];
            }
            *reported = usage;
        }
    }

    /// Returns the limits that are in force.
    pub(crate) fn list(&self) -> Vec<Usage> {
        let limits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all = limits.values().map(|(_, usage)| *usage);
        all.filter(|usage| usage.max > 0).collect()
    }

    /// Describes the limits that are near.
    pub(crate) fn problems(&self) -> impl Iterator<Item = NodeProblem> {
        self.list().into_iter().filter_map(problem::limit)
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::capacity::PENDING_WRITES;

    use super::*;

    #[test]
    fn queue_is_reported_only_while_it_is_mostly_full() {
        let limits = Limits::default();
        for (used, seconds, problems) in [
            (100, 7, 0),
            (0, 15, 0),
            (79, 15, 0),
            (80, 8, 1),
            (0, 7, 1),
            (0, 1, 0),
        ] {
            for _ in 0..seconds {
                limits.add(vec![PENDING_WRITES.usage(used, 100)]);
            }
            assert_eq!(
                limits.problems().count(),
                problems,
                "{used} for {seconds} s"
            );
        }
    }
}
