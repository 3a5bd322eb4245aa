//! How much room this node has on its disk, in its quota and in its memory.
//!
//! The tasks that measure one of them publish the result here, for those that save space or raise
//! the alarm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use hstore_core::alarm::{Alarm, AlarmKind};
use hstore_core::id::{NodeId, Revision};
use tokio::sync::{Notify, watch};

use crate::local_member::LocalMember;
use crate::peer::{Monitor, PeerSpace, SpaceReport};
use crate::raft::Consensus;
use crate::sync::Mutex;

/// The alarm is cleared below this fraction of the quota.
const CLEAR_BELOW_TENTHS: u64 = 9;

pub(crate) struct Capacity {
    consensus: Consensus,
    local: Arc<LocalMember>,
    monitor: Monitor,
    disk_space: Mutex<DiskSpace>,
    /// See `NodeConfig::strict_quota_below_bytes`.
    pub(crate) has_strict_quota: AtomicBool,
    /// See `background::index_budget`.
    pub(crate) is_index_full: AtomicBool,
    /// See `background::small_voter`.
    pub(crate) index_peak_bytes: AtomicUsize,
    /// Wakes the quota task.
    pub(crate) changed: Notify,
    /// Wakes the compaction task.
    pub(crate) wake_compaction: Notify,
    /// The latest compaction revision whose disk space has been reclaimed.
    pub(crate) reclaimed: watch::Sender<Revision>,
}

impl Capacity {
    pub(crate) fn new(local: &Arc<LocalMember>, monitor: &Monitor) -> Capacity {
        Capacity {
            consensus: local.consensus.clone(),
            local: local.clone(),
            monitor: monitor.clone(),
            disk_space: Mutex::default(),
            has_strict_quota: AtomicBool::new(false),
            index_peak_bytes: AtomicUsize::new(0),
            is_index_full: AtomicBool::new(false),
            changed: Notify::new(),
            wake_compaction: Notify::new(),
            reclaimed: watch::Sender::new(Revision(0)),
        }
    }

    pub(crate) fn disk_space(&self) -> DiskSpace {
        *self.disk_space.lock()
    }

    pub(crate) fn is_disk_low(&self) -> bool {
        self.disk_space() >= DiskSpace::Low
    }

    pub(crate) fn set_disk_space(&self, space: DiskSpace) {
        *self.disk_space.lock() = space;
        self.changed.notify_one();
    }

    pub(crate) fn set_strict_quota(&self, is_strict: bool) {
        self.has_strict_quota.store(is_strict, Ordering::Relaxed);
        self.consensus.store().set_compression(!is_strict);
    }

    pub(crate) fn is_short_of_space(&self, member: NodeId) -> bool {
        if member == self.consensus.node() {
            return self.space_report().is_short;
        }
        matches!(self.monitor.space(member), PeerSpace::Reported(it) if it.is_short)
    }

    pub(crate) fn space_report(&self) -> SpaceReport {
        let data_bytes = self.consensus.store().stats().block_bytes;
        SpaceReport {
            is_short: self.disk_space() == DiskSpace::Exhausted,
            is_full: self.consensus.log.disk().admission.refused().is_some()
                || self.consensus.election.is_out_of_memory(),
            is_over_quota: self.is_index_full.load(Ordering::Relaxed)
                || self
                    .local
                    .effective()
                    .quota_bytes
                    .is_some_and(|quota| data_bytes > quota),
            data_bytes,
        }
    }

    /// Returns whether this node uses so much of its quota that an alarm would not be cleared.
    pub(crate) fn is_near_quota(&self) -> bool {
        let bytes = self.consensus.store().stats().block_bytes;
        quota_verdict(self.local.effective().quota_bytes, bytes) != Verdict::Clear
    }

    /// Returns whether this node has an active `NoSpace` alarm.
    pub(crate) fn has_own_alarm(&self) -> bool {
        find_alarm(
            &self.consensus.store().notices().alarms,
            self.consensus.node(),
        )
        .is_some()
    }
}

/// The grade of the free space on the node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskSpace {
    #[default]
    Ample,
    /// The node keeps nothing that only serves speed.
    Low,
    /// Only the reserve is left. The node is *short* of space.
    Exhausted,
}

/// The action on an alarm. Of two causes, the greater verdict applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Clear,
    Keep,
    Raise,
}

pub(crate) fn quota_verdict(quota: Option<u64>, bytes: u64) -> Verdict {
    match quota {
        Some(quota) if bytes > quota => Verdict::Raise,
        Some(quota) if bytes >= quota / 10 * CLEAR_BELOW_TENTHS => Verdict::Keep,
        _ => Verdict::Clear,
    }
}

pub(crate) fn find_alarm(alarms: &[Alarm], node: NodeId) -> Option<&Alarm> {
    alarms
        .iter()
        .find(|alarm| alarm.kind == AlarmKind::NoSpace && alarm.node == node)
}
