//! Searches for the largest node count that a store sustains.
//!
//! The count grows until it fails, and is then bisected. A count fails only if two runs in a row
//! fail, because a single run may suffer from a stall of the machine.

use super::model::NODES_PER_NAMESPACE;

const GROWTH: f64 = 1.5;

/// The search ends when the failed count is at most this factor above the passed one.
const RESOLUTION: f64 = 1.12;

/// The state of a search. Invariant: `passed < failed`, and no count exceeds `nodes_max`.
#[derive(Debug)]
pub(super) struct Search {
    /// The largest count that passed, or 0.
    passed: u64,
    /// The smallest count that failed twice.
    failed: Option<u64>,
    /// The count to run next, or `None` if the search is complete.
    next: Option<u64>,
    has_failed_once: bool,
    nodes_max: u64,
}

impl Search {
    pub(super) fn new(first: u64, nodes_max: u64) -> Search {
        Search {
            passed: 0,
            failed: None,
            next: Some(first.min(nodes_max)),
            has_failed_once: false,
            nodes_max,
        }
    }

    pub(super) fn next(&self) -> Option<u64> {
        self.next
    }

    /// Returns the largest count that passed, and the smallest that failed.
    pub(super) fn bounds(&self) -> (u64, Option<u64>) {
        (self.passed, self.failed)
    }

    /// Records the result of the run that `next` asked for.
    pub(super) fn record(&mut self, has_passed: bool) {
        let Some(nodes) = self.next else { return };
        self.has_failed_once = !has_passed && !self.has_failed_once;
        if self.has_failed_once {
            return;
        }
        if has_passed {
            self.passed = nodes;
        } else {
            self.failed = Some(nodes);
        }
        let next = match self.failed {
            None => ((nodes as f64 * GROWTH) as u64).next_multiple_of(NODES_PER_NAMESPACE),
            Some(failed) if failed as f64 <= self.passed as f64 * RESOLUTION => self.passed,
            Some(failed) => {
                self.passed.midpoint(failed) / NODES_PER_NAMESPACE * NODES_PER_NAMESPACE
            }
        };
        self.next = Some(next.min(self.nodes_max)).filter(|next| *next > self.passed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(mut passes: impl FnMut(u64) -> bool) -> (u64, Option<u64>) {
        let mut search = Search::new(4000, 80_000);
        while let Some(nodes) = search.next() {
            assert!(nodes <= 80_000 && nodes.is_multiple_of(NODES_PER_NAMESPACE));
            search.record(passes(nodes));
        }
        search.bounds()
    }

    #[test]
    fn bounds_enclose_the_capacity() {
        for capacity in (0..80_000).step_by(170) {
            let (passed, failed) = search(|nodes| nodes <= capacity);
            let failed = failed.unwrap();
            assert!((passed..failed).contains(&capacity));
            assert!(failed <= (passed + NODES_PER_NAMESPACE).max(passed * 112 / 100));
        }
    }

    #[test]
    fn single_failures_do_not_end_the_search() {
        let mut passes = true;
        let alternate = |_| {
            passes = !passes;
            passes
        };
        assert_eq!(search(alternate), (80_000, None));
    }
}
