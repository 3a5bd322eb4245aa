//! The leases by ID. A takeover changes every lease that has a window, which would stall the apply
//! path. The table therefore records the takeover, and applies it to a lease when that is read.
//!
//! Invariants:
//! - Reads return the same whether or not a lease has been stored again since a takeover.
//! - A takeover never makes a lease end earlier than it is stored.

use std::num::NonZeroU64;

use super::paged_map::PagedMap;
use crate::id::LeaseTime;
use crate::injected_bugs::Bug;
use crate::outcome::LeaseState;

/// The number of leases that one step of the sweep visits.
const SWEEP_LEASES: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) state: LeaseState,
    /// Whether the lease was renewed since the last takeover. A grant starts no window, so a
    /// takeover never extends a lease that is not being renewed.
    pub(super) has_window: bool,
    /// Identifies the user whose limit the lease counts against.
    pub(super) owner: Option<NonZeroU64>,
    /// The table's epoch when the lease was stored.
    epoch: u32,
}

impl Lease {
    pub(super) fn new(state: LeaseState, owner: Option<NonZeroU64>) -> Lease {
        Lease {
            state,
            has_window: false,
            owner,
            epoch: 0,
        }
    }

    /// Returns whether the lease has a window that ends after `time`.
    pub(super) fn is_in_window(self, time: LeaseTime) -> bool {
        let half_ttl_ms = self.state.ttl.unsigned_abs().saturating_mul(500);
        self.has_window && time.0 < self.state.ends.0.saturating_sub(half_ttl_ms)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Takeover {
    pub(super) at: LeaseTime,
    /// The time up to which the previous leader had logged its renewals.
    pub(super) logged_through: LeaseTime,
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseTable {
    stored: PagedMap<Lease>,
    /// The number of takeovers so far. Not replicated.
    epoch: u32,
    /// The takeovers since the last complete sweep, oldest first.
    takeovers: Vec<Takeover>,
    /// The ID at which the sweep continues.
    sweep_from: i64,
}

impl LeaseTable {
    pub(super) fn get(&self, id: i64) -> Option<Lease> {
        let stored = self.stored.get(id)?;
        Some(self.taken_over(stored).unwrap_or(stored))
    }

    /// Returns all leases in ascending order of ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, Lease)> {
        let all = self.stored.entries_from(i64::MIN);
        all.map(|(id, stored)| (id, self.taken_over(stored).unwrap_or(stored)))
    }

    /// Returns the replaced lease as it was stored.
    pub(super) fn insert(&mut self, id: i64, lease: Lease) -> Option<Lease> {
        let epoch = self.epoch;
        self.stored.insert(id, Lease { epoch, ..lease })
    }

    /// Returns the lease as it was stored.
    pub(super) fn remove(&mut self, id: i64) -> Option<Lease> {
        self.stored.remove(id)
    }

    pub(super) fn take_over(&mut self, takeover: Takeover) {
        self.takeovers.push(takeover);
        self.epoch = self.epoch.wrapping_add(1);
        self.sweep_from = i64::MIN;
    }

    /// Stores the effect of the takeovers on the next few leases. Calls `on_change` with the ID, the
    /// old end and the new end of each.
    pub(super) fn sweep(&mut self, mut on_change: impl FnMut(i64, LeaseTime, LeaseTime)) {
        if self.takeovers.is_empty() {
            return;
        }
        let rest = self.stored.entries_from(self.sweep_from);
        let step: Vec<_> = rest.take(SWEEP_LEASES).collect();
        for (id, stored) in &step {
            if let Some(lease) = self.taken_over(*stored) {
                self.insert(*id, lease);
                on_change(*id, stored.state.ends, lease.state.ends);
            }
            self.sweep_from = *id;
        }
        if step.len() < SWEEP_LEASES {
            self.takeovers.clear();
        }
    }

    /// Returns the current state of a stored lease if a takeover has changed it. Only the first one
    /// does, because it ends the window.
    fn taken_over(&self, mut lease: Lease) -> Option<Lease> {
        let missed = self.epoch.wrapping_sub(lease.epoch) as usize;
        if !lease.has_window || missed == 0 {
            return None;
        }
        let first = self.takeovers[self.takeovers.len() - missed];
        if lease.is_in_window(first.logged_through) && !Bug::TakeoverIgnoresOpenLeases.is_enabled()
        {
            lease.state.ends = first.at.after_seconds(lease.state.ttl);
        }
        lease.has_window = false;
        Some(lease)
    }
}
