//! The renewals that this node acknowledged as leader and has not logged yet.
//!
//! Invariants:
//! - A renewal is in every `LogRenewals` from when it is recorded until one of them is applied.
//! - No renewal is dated before the `through` of an earlier command, even if the clock moves
//!   backward. Its lease is therefore open in the replicated state until the renewal is logged.

use std::collections::BTreeMap;

use hstore_core::id::LeaseTime;
use hstore_core::injected_bugs::Bug;
use hstore_core::machine::Machine;
use hstore_core::renewals::{LeaderId, LogRenewals};

/// The maximum number of unlogged renewals. Further ones go through the log.
const RENEWALS_MAX: usize = 16 * 1024;

/// The number of renewals that are logged without delay, which keeps commands quick to apply.
const COMMAND_RENEWALS: usize = 2048;

/// How urgently renewals must be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    Empty,
    Partial,
    Full,
}

/// The unlogged renewals of one period of leadership.
#[derive(Debug, Default)]
pub(super) struct Unlogged {
    leader: LeaderId,
    /// The `through` of the latest command, whether or not it was applied.
    through: LeaseTime,
    /// The renewals since that command was built.
    recent: BTreeMap<i64, LeaseTime>,
    /// The renewals in that command, until it is applied.
    logging: BTreeMap<i64, LeaseTime>,
}

impl Unlogged {
    pub(super) fn new(leader: LeaderId) -> Unlogged {
        Unlogged {
            leader,
            ..Unlogged::default()
        }
    }

    pub(super) fn leader(&self) -> LeaderId {
        self.leader
    }

    /// Records a renewal and returns the lease's TTL, or `None` if it must go through the log.
    pub(super) fn record(&mut self, machine: &Machine, lease: i64, now: LeaseTime) -> Option<i64> {
        let at = now.max(self.through);
        let state = machine.lease_in_window(lease, at)?;
        if self.recent.len() + self.logging.len() >= RENEWALS_MAX {
            return None;
        }
        self.recent.insert(lease, at);
        Some(state.ttl)
    }

    pub(super) fn renewed_at(&self, lease: i64) -> Option<LeaseTime> {
        let renewal = self.recent.get(&lease).or_else(|| self.logging.get(&lease));
        renewal.copied()
    }

    pub(super) fn backlog(&self) -> Backlog {
        match self.recent.len() + self.logging.len() {
            0 => Backlog::Empty,
            1..COMMAND_RENEWALS => Backlog::Partial,
            _ => Backlog::Full,
        }
    }

    /// Builds the command that logs all renewals so far.
    pub(super) fn command(&mut self, now: LeaseTime) -> LogRenewals {
        self.through = self.through.max(now);
        self.logging.append(&mut self.recent);
        LogRenewals {
            leader: self.leader,
            through: self.through,
            renewals: self.logging.iter().map(|(id, at)| (*id, *at)).collect(),
        }
    }

    /// Forgets the renewals of the latest command, which was applied.
    pub(super) fn on_logged(&mut self) {
        self.logging.clear();
        if Bug::RenewalDroppedWhileLogging.is_enabled() {
            self.recent.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::auth::Principal;
    use hstore_core::command::{Command, GrantLease, Proposal};
    use hstore_core::id::{LogIndex, NodeId, Term};
    use hstore_core::testing::MemoryView;

    use super::*;

    const LEADER: LeaderId = LeaderId {
        term: Term(1),
        node: NodeId(1),
    };

    /// Returns a state in which the windows of leases `1..=count` end at 5 s.
    fn machine(count: i64) -> Machine {
        let commands = (1..=count).flat_map(|lease| {
            let grant = Command::GrantLease(GrantLease { lease, ttl: 10 });
            [grant, Command::RenewLease { lease }]
        });
        let mut machine = Machine::default();
        let mut view = MemoryView::new();
        for command in std::iter::once(Command::TakeOverLeases(LEADER)).chain(commands) {
            let bytes = Proposal::new(Principal::Node, command).encode();
            let Ok(_outcome) = machine.apply(&mut view, LogIndex(1), &bytes);
        }
        machine
    }

    #[test]
    fn renewal_is_repeated_until_its_command_is_applied() {
        let machine = machine(2);
        let mut unlogged = Unlogged::new(LEADER);
        assert_eq!(unlogged.record(&machine, 1, LeaseTime(10)), Some(10));
        let _lost = unlogged.command(LeaseTime(20));
        unlogged.record(&machine, 2, LeaseTime(30));
        let renewals = unlogged.command(LeaseTime(40)).renewals;
        assert_eq!(renewals, [(1, LeaseTime(10)), (2, LeaseTime(30))]);
        unlogged.record(&machine, 2, LeaseTime(50));
        unlogged.on_logged();
        let renewals = unlogged.command(LeaseTime(60)).renewals;
        assert_eq!(renewals, [(2, LeaseTime(50))]);
    }

    #[test]
    fn clock_that_moves_backward_does_not_reopen_a_lease() {
        let machine = machine(1);
        let mut unlogged = Unlogged::new(LEADER);
        assert_eq!(unlogged.record(&machine, 1, LeaseTime(4999)), Some(10));
        unlogged.command(LeaseTime(5000));
        assert_eq!(unlogged.record(&machine, 1, LeaseTime(4999)), None);
    }

    #[test]
    fn renewals_beyond_the_limit_are_declined() {
        let count = RENEWALS_MAX as i64 + 1;
        let machine = machine(count);
        let mut unlogged = Unlogged::new(LEADER);
        let recorded = (1..=count).filter_map(|id| unlogged.record(&machine, id, LeaseTime(0)));
        assert_eq!(recorded.count(), RENEWALS_MAX);
        assert_eq!(unlogged.backlog(), Backlog::Full);
    }
}
