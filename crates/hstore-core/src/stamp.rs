//! When a revision was made, and by whom (ADR 0038).

use std::sync::Arc;

use crate::id::Revision;

/// The time and the author of one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The cluster's time in milliseconds since the Unix epoch, or 0 if nothing was recorded.
    pub time_ms: u64,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
    /// Whether the revision deleted the keys of a lease that expired or was revoked.
    pub is_lease_end: bool,
}

/// The time of day in a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallTime {
    /// Milliseconds since the Unix epoch.
    pub ms: u64,
    /// Absent before cluster version 6.
    pub status: Option<TimeStatus>,
}

/// What the leader knew about the time of an entry (ADR 0041).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeStatus {
    /// A majority of the voters agreed on it.
    Agreed = 0,
    /// Like `Agreed`, and their clocks had stepped since the previous entry.
    Stepped = 1,
    /// No majority agreed.
    Uncertain = 2,
}

/// The replicated clock from which stamps get their time. Nothing else depends on it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StampClock {
    /// The highest time of any applied entry since the last step.
    #[prost(uint64, tag = "1")]
    pub now_ms: u64,
    /// The time at which this cluster began to stamp revisions, or 0 if it has not.
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    /// The revision that was current then.
    #[prost(int64, tag = "3")]
    pub since_revision: i64,
}

impl StampClock {
    pub(crate) fn advance(&mut self, time_ms: u64, restarts: bool, revision: Revision) {
        if restarts || time_ms > self.now_ms {
            self.now_ms = time_ms;
        }
        if self.since_ms == 0 {
            self.since_ms = self.now_ms;
            self.since_revision = revision.0;
        }
    }
}
