//! The reasons, apart from its disk, for which a node should leave the leadership to others.
//!
//! They only delay its campaigns and keep transfers away, so it still leads if no other node can.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct Fitness {
    /// Whether its links that carry large packets reach no majority.
    pub(crate) is_poorly_linked: AtomicBool,
    /// Whether its index exceeds a budget that is smaller than that of a majority.
    pub(crate) is_short_of_memory: AtomicBool,
    /// Whether it also refuses the leader's entries, which would exhaust its memory.
    pub(crate) is_out_of_memory: AtomicBool,
    /// Whether the continuous backup fails. S3 refuses the requests of a host with a wrong clock.
    pub(crate) has_failing_backup: AtomicBool,
    /// Set when it gives way as the leader. It would otherwise win again, with the longest log.
    pub(in crate::raft) paused_until: Mutex<Option<Instant>>,
}

impl Fitness {
    pub(super) fn is_unfit(&self) -> bool {
        self.is_poorly_linked.load(Relaxed)
            || self.is_short_of_memory.load(Relaxed)
            || *self.paused_until.lock() > Some(Instant::now())
    }
}
