//! Leases and the replicated lease clock.
//!
//! The state machine never reads a real clock. The leader stamps each log entry with the lease
//! clock, a millisecond counter that carries over between leaders, and the latest stamp is the
//! current time. A lease therefore expires at the same entry on all nodes, and both acknowledged
//! keep-alives and the remaining TTL survive leader changes.
//!
//! A logged renewal starts a *window* of half the TTL, in which the leader may acknowledge further
//! renewals before it logs them (ADR 0008). The lease is *open* until the leader has logged all
//! renewals up to the end of that window.
//!
//! Invariants:
//! - The clock never goes backward.
//! - An expired lease cannot be renewed.
//! - An open lease never expires, and a takeover by a new leader gives it a full TTL.
//! - A takeover ends all windows, so repeated takeovers extend a lease at most once.
//! - A lease and its keys are removed together, in one revision.
//! - The keys' latest records are the only source of which keys are attached to a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use super::View;
use super::lease_table::{Lease, LeaseTable, Takeover};
use super::writer::Writer;
use crate::id::LeaseTime;
use crate::injected_bugs::Bug;
use crate::limits::LEASE_TTL_MIN_S;
use crate::outcome::{LeaseState, Refusal};
use crate::renewals::{LeaderId, LogRenewals};

/// The limit on leases that the smallest node can hold, and the only one below cluster version 4.
pub(super) const LEASE_LIMIT_MIN: u64 = 200_000;

/// A lease with a key takes about an eighth of this, and up to a quarter during a backup.
pub(super) const MEMORY_BYTES_PER_LEASE: u64 = 3 * 1024;

/// The highest limit on leases. It bounds the size of the encoded state.
pub const LEASE_LIMIT_MAX: u64 = 4_000_000;

/// Maximum number of keys deleted by one `ExpireLeases`, unless a single lease has more.
pub(super) const EXPIRED_KEYS_MAX: usize = 1024;

/// The number of keys that the end of a lease lists at a time.
const PAGE_KEYS: usize = 128;

/// Maximum number of leases removed by one `ExpireLeases`.
pub const EXPIRED_LEASES_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    pub(super) now: LeaseTime,
    /// The leader of the last takeover. Before the first one, renewals start no window.
    pub(super) leader: LeaderId,
    /// Every renewal before this time has been applied. At most `now`.
    pub(super) logged_through: LeaseTime,
    pub(super) by_id: LeaseTable,
    /// The memory of the smallest voter in bytes, or 0 if it is unknown.
    pub(super) least_memory: u64,
    /// Contains exactly one entry per lease, with the end that `by_id` has stored.
    by_expiry: BTreeSet<(LeaseTime, i64)>,
    /// The number of leases of each owner that has any.
    counts: BTreeMap<NonZeroU64, u32>,
}

impl Leases {
    /// Advances the clock. Returns whether it changed.
    pub(super) fn advance(&mut self, now: LeaseTime) -> bool {
        let advanced = now > self.now;
        if advanced {
            self.now = now;
            self.sweep();
        }
        advanced
    }

    pub(super) fn contains(&self, lease: i64) -> bool {
        self.by_id.get(lease).is_some()
    }

    pub(super) fn count(&self) -> u64 {
        self.by_expiry.len() as u64
    }

    /// Returns the number of leases from which grants are refused.
    pub(super) fn limit(&self) -> u64 {
        (self.least_memory / MEMORY_BYTES_PER_LEASE).clamp(LEASE_LIMIT_MIN, LEASE_LIMIT_MAX)
    }

    pub(super) fn count_of(&self, owner: NonZeroU64) -> u32 {
        self.counts.get(&owner).copied().unwrap_or(0)
    }

    /// Creates a lease. Returns the granted TTL in seconds.
    pub(super) fn grant(
        &mut self,
        lease: i64,
        ttl: i64,
        owner: Option<NonZeroU64>,
    ) -> Result<i64, Refusal> {
        if self.contains(lease) {
            return Err(Refusal::LeaseExists);
        }
        if self.count() >= self.limit() {
            return Err(Refusal::TooManyLeases);
        }
        let ttl = ttl.max(LEASE_TTL_MIN_S);
        let ends = self.now.after_seconds(ttl);
        self.insert(lease, Lease::new(LeaseState { ttl, ends }, owner));
        Ok(ttl)
    }

    /// Resets a lease to its full TTL. Returns the TTL in seconds.
    pub(super) fn renew(&mut self, lease: i64) -> Result<i64, Refusal> {
        let Some(Lease { state, .. }) = self.by_id.get(lease) else {
            return Err(Refusal::LeaseNotFound);
        };
        if state.ends <= self.now && !self.is_open(lease) {
            return Err(Refusal::LeaseNotFound);
        }
        if !Bug::LeaseRenewedInName.is_enabled() {
            self.reset(lease, self.now, self.leader != LeaderId::default());
        }
        Ok(state.ttl)
    }

    /// Makes a lease end one TTL after `renewed_at`.
    fn reset(&mut self, id: i64, renewed_at: LeaseTime, has_window: bool) {
        let Some(mut lease) = self.by_id.get(id) else {
            return;
        };
        lease.state.ends = renewed_at.after_seconds(lease.state.ttl);
        lease.has_window = has_window;
        self.store(id, lease);
    }

    fn store(&mut self, id: i64, lease: Lease) {
        if let Some(old) = self.by_id.insert(id, lease) {
            self.by_expiry.remove(&(old.state.ends, id));
        }
        self.by_expiry.insert((lease.state.ends, id));
    }

    /// Returns whether the lease may have an acknowledged renewal that has not been applied.
    pub(super) fn is_open(&self, lease: i64) -> bool {
        let lease = self.by_id.get(lease);
        lease.is_some_and(|lease| lease.is_in_window(self.logged_through))
    }

    /// Assumes that the previous leader renewed every open lease just now.
    pub(super) fn take_over(&mut self, leader: LeaderId) {
        if leader <= self.leader {
            return;
        }
        let at = self.now;
        let logged_through = self.logged_through;
        self.by_id.take_over(Takeover { at, logged_through });
        self.sweep();
        self.leader = leader;
        self.logged_through = at;
    }

    fn sweep(&mut self) {
        self.by_id.sweep(|id, old_end, new_end| {
            self.by_expiry.remove(&(old_end, id));
            self.by_expiry.insert((new_end, id));
        });
    }

    pub(super) fn log_renewals(&mut self, command: &LogRenewals) {
        if command.leader != self.leader {
            return;
        }
        for (id, renewed_at) in &command.renewals {
            let renewed_at = self.now.min(*renewed_at);
            // The log may hold a later renewal, or a later grant of the same ID.
            let is_latest =
                |lease: Lease| lease.state.ends < renewed_at.after_seconds(lease.state.ttl);
            if self.by_id.get(*id).is_some_and(is_latest) {
                self.reset(*id, renewed_at, true);
            }
        }
        self.logged_through = self.logged_through.max(self.now.min(command.through));
    }

    /// Returns the next lease to remove. An open lease delays later ones until it is closed.
    pub(super) fn first_expired(&mut self) -> Option<i64> {
        let early = if Bug::LeaseEndsEarly.is_enabled() {
            1000
        } else {
            0
        };
        loop {
            let first = self.by_expiry.first();
            let (ends, id) = *first.filter(|(ends, _id)| ends.0 <= self.now.0 + early)?;
            let lease = self.by_id.get(id)?;
            if lease.state.ends == ends {
                return (!lease.is_in_window(self.logged_through)).then_some(id);
            }
            // A takeover has extended it. Such leases come due only as fast as they were renewed.
            self.store(id, lease);
        }
    }

    pub(super) fn due(&self, time: LeaseTime) -> impl Iterator<Item = i64> {
        let due = self.by_expiry.range(..=(time.max(self.now), i64::MAX));
        due.map(|(_ends, id)| *id)
    }

    pub(super) fn next_expiry(&self) -> Option<LeaseTime> {
        self.by_expiry.first().map(|(ends, _)| *ends)
    }

    pub(super) fn insert(&mut self, id: i64, lease: Lease) {
        self.store(id, lease);
        if let Some(owner) = lease.owner {
            *self.counts.entry(owner).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, id: i64) {
        if let Some(lease) = self.by_id.remove(id) {
            if let Some(owner) = lease.owner
                && let Some(count @ 2..) = self.counts.remove(&owner)
            {
                self.counts.insert(owner, count - 1);
            }
            self.by_expiry.remove(&(lease.state.ends, id));
        }
    }
}

/// Deletes all keys attached to `lease` and returns their count.
pub(super) fn delete_keys<V: View>(writer: &mut Writer<'_, V>, lease: i64) -> usize {
    if Bug::LeaseKeysStay.is_enabled() {
        return 0;
    }
    let mut count = 0;
    let mut from = Some(Vec::new());
    while let Some(start) = from {
        let page = writer.view().attached_from(lease, &start, PAGE_KEYS);
        from = page
            .get(PAGE_KEYS - 1)
            .map(|last| [last, &[0][..]].concat());
        count += page.len();
        for key in page {
            writer.delete(key);
        }
    }
    count
}
