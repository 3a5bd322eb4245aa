//! Benchmark results, keyed by system, cluster layout and kind of measurement.

use std::collections::BTreeMap;
use std::fmt;

use super::generator::Pace;
use super::layout::Layout;
use super::operation::Operation;
use super::system::System;

/// The results of one round, or the medians over all rounds.
pub(super) type Results = BTreeMap<ResultKey, f64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResultKey {
    pub(super) system: System,
    pub(super) layout: Layout,
    pub(super) kind: ResultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ResultKind {
    /// A metric of one load phase.
    Load(Phase, Metric),
    /// Resident memory of the largest node with all keys loaded, in MiB.
    Resident,
    /// Bytes written to disk by all nodes per byte of loaded keys and values.
    WriteAmplification,
    /// Seconds from the first process start to the first acknowledged write.
    FirstWrite,
    /// Seconds from the first process start until all nodes are voters.
    AllVoters,
    /// Seconds from restarting all nodes to the first acknowledged write.
    Restart,
    /// Seconds from killing the leader to the first acknowledged write.
    LeaderKilled,
}

/// One workload of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Clients that repeat one operation.
    Clients(Operation, Pace),
    /// Writes observed by this number of watchers.
    Watchers(u64),
    /// Like `Watchers`, with a stream for each watch.
    WatchStreams(u64),
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Phase::Clients(operation, Pace::Closed(clients)) => {
                write!(f, "{operation} | {clients}")
            }
            Phase::Clients(operation, Pace::Open(rate)) => write!(f, "{operation} | {rate}/s"),
            Phase::WatchStreams(count) => write!(f, "watch events | {count} streams"),
            Phase::Watchers(watchers) => write!(f, "watch events | {watchers} watchers"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Metric {
    /// Operations per second.
    PerSecond,
    /// The median latency in milliseconds.
    P50,
    /// The 99th percentile latency in milliseconds.
    P99,
    /// CPU time of all nodes per operation, in microseconds.
    Cpu,
    /// Average number of cores used by the load generator.
    GeneratorCores,
}

/// Returns the median of each result present in every round. For other results, a median would be
/// biased toward the successful rounds.
pub(super) fn medians(rounds: &[Results]) -> Results {
    let mut medians = Results::new();
    for key in rounds.iter().take(1).flat_map(BTreeMap::keys) {
        let values = rounds.iter().map(|round| round.get(key).copied());
        if let Some(values) = values.collect::<Option<Vec<f64>>>() {
            medians.insert(*key, median(values));
        }
    }
    medians
}

/// Returns the median of at least one value.
pub(super) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_requires_a_result_in_every_round() {
        let key = ResultKey {
            system: System::Hstore,
            layout: Layout::local(1),
            kind: ResultKind::Resident,
        };
        let with_nodes = |nodes| ResultKey {
            layout: Layout::local(nodes),
            ..key
        };
        let (early, late) = (with_nodes(3), with_nodes(5));
        let rounds = [
            Results::from([(key, 9.0), (early, 1.0)]),
            Results::from([(key, 1.0), (early, 1.0), (late, 1.0)]),
            Results::from([(key, 5.0), (late, 1.0)]),
        ];
        assert_eq!(medians(&rounds), Results::from([(key, 5.0)]));
    }
}
