//! The benchmark phases and their order.

use super::generator::Pace;
use super::layout::Layout;
use super::operation::Operation;
use super::results::Phase;

pub(super) const COMPARE_AND_SWAP: Phase = closed(Operation::CompareAndSwap, 64);
pub(super) const GET: Phase = closed(Operation::Get, 64);
pub(super) const LIST_ALL: Phase = closed(Operation::List(None), 6);
pub(super) const LIST_PREFIX: Phase = closed(Operation::List(Some(1000)), 6);
pub(super) const WATCH: Phase = Phase::Watchers(100);
pub(super) const STEADY_PUT: Phase = Phase::Clients(Operation::Put, Pace::Open(1000));
pub(super) const KEEP_ALIVE: Phase = closed(Operation::KeepAlive(64), 64);
pub(super) const KEEP_ALIVE_MANY: Phase = closed(Operation::KeepAlive(10_000), 64);

/// The phases of `--kubernetes`, which `--phase` can also select. Leases outlive their phase, so
/// keep-alives come last.
const KUBERNETES_PHASES: [Phase; 8] = [
    GET,
    LIST_PREFIX,
    LIST_ALL,
    COMPARE_AND_SWAP,
    WATCH,
    STEADY_PUT,
    KEEP_ALIVE,
    KEEP_ALIVE_MANY,
];

const fn closed(operation: Operation, clients: usize) -> Phase {
    Phase::Clients(operation, Pace::Closed(clients))
}

/// Returns the phases of a run without `--phase`.
pub(super) fn phases(layout: Layout) -> Vec<Phase> {
    // With delayed links, latency dominates and more clients only queue.
    let many = if layout.is_delayed { 64 } else { 256 };
    let mut phases = Vec::new();
    for operation in [Operation::Put, Operation::Get] {
        phases.extend([closed(operation, 1), closed(operation, many)]);
    }
    if layout == Layout::local(3) {
        phases.insert(1, closed(Operation::Put, 64));
        phases.extend([
            closed(Operation::SerializableGet, 256),
            closed(Operation::Mix(90), 256),
            Phase::Clients(Operation::Get, Pace::Open(4000)),
            Phase::Watchers(10_000),
            Phase::WatchStreams(1000),
        ]);
    }
    phases
}

/// Returns the phases that `--phase` selects from.
pub(super) fn all_phases() -> Vec<Phase> {
    [&phases(Layout::local(3))[..], &KUBERNETES_PHASES].concat()
}
