//! Notices a step of the clocks while the whole cluster was stopped (ADR 0041).
//!
//! The steady clock keeps running until the host reboots. A node therefore saves how the cluster's
//! time relates to it, and compares that at its next start. If it then leads, it logs one entry by
//! the former clock, which records the downtime, and the next entry records the step.

use hstore_core::clock_history::STEP_MIN_MS;
use hstore_core::id::LeaseTime;
use hstore_storage::store::Store;

use super::ClusterClock;

/// The contents of the file `store/clock`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Anchor {
    #[prost(string, tag = "1")]
    boot_id: String,
    /// The cluster's time minus the steady clock.
    #[prost(sint64, tag = "2")]
    clock_offset_us: i64,
    /// The log's time minus its lease time. Once that changes, the log has moved past the anchor.
    #[prost(sint64, tag = "3")]
    log_offset_ms: i64,
    /// The lease time of the last applied entry.
    #[prost(uint64, tag = "4")]
    applied_lease_ms: u64,
}

impl Anchor {
    pub(crate) const FILE: &str = "store/clock";

    /// Returns whether `other` differs enough to be saved instead.
    pub(crate) fn is_outdated_by(&self, other: &Anchor) -> bool {
        let clock_ms = self.clock_offset_us.abs_diff(other.clock_offset_us) / 1000;
        let log_ms = self.log_offset_ms.abs_diff(other.log_offset_ms);
        clock_ms.max(log_ms) > STEP_MIN_MS / 2
    }
}

/// The anchor of the previous process, until the log shows any step since then.
pub(super) struct Resumed {
    anchor: Anchor,
    /// The lease time of the entry that this node has dated by the former clock.
    stamped_at: Option<LeaseTime>,
}

impl ClusterClock {
    /// Continues from the anchor of an earlier process, unless the host has rebooted since.
    pub(crate) fn resume(&self, anchor: Anchor, boot_id: &str) {
        self.state.lock().resumed = (anchor.boot_id == boot_id).then_some(Resumed {
            anchor,
            stamped_at: None,
        });
    }

    /// Returns the current anchor, unless the time is not agreed or the log lacks a step.
    pub(crate) fn anchor(&self, store: &Store, lease: LeaseTime, boot_id: &str) -> Option<Anchor> {
        if self.former_time_ms(store, lease).is_some() {
            return None;
        }
        let log_offset_ms = store.time_offset_ms()?;
        let LeaseTime(applied_lease_ms) = store.lease_clock().0;
        let mut state = self.state.lock();
        let time = state.update(self.node, self.local());
        if !time.is_agreed || state.has_stepped || state.resumed.is_some() {
            return None;
        }
        Some(Anchor {
            boot_id: boot_id.to_owned(),
            clock_offset_us: state.agreement?.offset_us,
            log_offset_ms,
            applied_lease_ms,
        })
    }

    /// Returns the time by the clock from before the stop, if that has stepped and the applied log
    /// does not show it yet. `lease` is the current lease time.
    pub(crate) fn former_time_ms(&self, store: &Store, lease: LeaseTime) -> Option<u64> {
        // Every proposal passes here, and must not wait for the store.
        self.state.lock().resumed.as_ref()?;
        let applied = store.lease_clock().0;
        let log_offset_ms = store.time_offset_ms();
        let (mut state, local) = (self.state.lock(), self.local());
        let time = state.update(self.node, local);
        if !time.is_known {
            return None;
        }
        let (Resumed { anchor, stamped_at }, agreement) =
            state.resumed.as_ref().zip(state.agreement)?;
        // After a crash, the store first applies earlier entries again.
        let log_offset_ms = log_offset_ms.filter(|_| applied.0 >= anchor.applied_lease_ms)?;
        let former_ms = local.time(anchor.clock_offset_us).as_millis() as u64;
        let step_ms = anchor.clock_offset_us.abs_diff(agreement.offset_us) / 1000;

        let lacks_downtime = log_offset_ms.abs_diff(anchor.log_offset_ms) <= STEP_MIN_MS;
        let log_ms = lease.0.saturating_add_signed(log_offset_ms);
        let lacks_only_step = log_ms.abs_diff(former_ms) <= STEP_MIN_MS;
        // A step back that equals the downtime leaves the log's offset as it was.
        let is_logged = stamped_at.is_some_and(|it| applied > it);
        if step_ms > STEP_MIN_MS && (lacks_downtime || lacks_only_step) && !is_logged {
            return Some(former_ms);
        }
        if time.is_agreed {
            state.resumed = None;
        }
        None
    }

    /// Returns true once, for the caller that logs the entry by the former clock at `lease`.
    pub(crate) fn claim_former_entry(&self, lease: LeaseTime) -> bool {
        let mut state = self.state.lock();
        let unclaimed = state.resumed.as_mut().filter(|it| it.stamped_at.is_none());
        let Some(resumed) = unclaimed else {
            return false;
        };
        resumed.stamped_at = Some(lease);
        true
    }
}
