//! Watches the free disk space. A node that runs short first reclaims what it can, and then raises
//! the `NoSpace` alarm while there is still room to log deletes and compactions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::env::Executor;
use crate::shared::Shared;
use crate::shared::repair::DiskSpace;

/// Little enough is written in this time that the reserve suffices.
const POLL: Duration = Duration::from_millis(100);

/// The reserve, in WAL segments: for the next two, the write buffer and a rewrite.
const RESERVE_SEGMENTS: u64 = 8;

/// A small volume reserves this fraction of the space that the node could use.
const RESERVE_DIVISOR: u64 = 3;

/// Runs until the node stops.
pub(super) async fn run(shared: Arc<Shared>, executor: Executor) {
    let segment_bytes = u64::from(shared.config.segment_bytes);
    loop {
        let (disk, dir) = (shared.env.disk.clone(), shared.config.data_dir.clone());
        let free = executor.run(move || disk.free_bytes(&dir)).await;
        let free = free.ok().and_then(Result::ok).unwrap_or(u64::MAX);
        let used =
            shared.store().segment_bytes() + shared.consensus.log_stats().segments * segment_bytes;
        let reserve =
            (RESERVE_SEGMENTS * segment_bytes).min(used.saturating_add(free) / RESERVE_DIVISOR);
        let stats = shared.store().stats();
        let before = shared.repair.disk_space();
        let now = grade(free.saturating_sub(stats.recent_bytes), reserve, before);
        if now != before {
            shared.repair.set_disk_space(now);
            tracing::warn!(
                free_bytes = free,
                reserve_bytes = reserve,
                "{}",
                describe(now)
            );
        }
        // A pass over a large store is not worth a little garbage.
        if now != DiskSpace::Ample && stats.block_bytes - stats.live_bytes > reserve / 8 {
            shared.store().request_full_reclaim();
            shared.wake_compaction.notify_one();
        }
        sleep(if free / 8 > reserve { 10 * POLL } else { POLL }).await;
    }
}

/// Each grade lasts until an eighth more space is free than caused it, so that it does not flap.
fn grade(free: u64, reserve: u64, before: DiskSpace) -> DiskSpace {
    let is_below = |limit: u64, grade| free < limit + u64::from(before >= grade) * limit / 8;
    if is_below(reserve, DiskSpace::Exhausted) {
        DiskSpace::Exhausted
    } else if is_below(2 * reserve, DiskSpace::Low) {
        DiskSpace::Low
    } else {
        DiskSpace::Ample
    }
}

fn describe(space: DiskSpace) -> &'static str {
    match space {
        DiskSpace::Ample => "the disk has enough free space again",
        DiskSpace::Low => "the disk is low on space; keeping as little log and garbage as possible",
        DiskSpace::Exhausted => {
            "the disk is nearly full; free space on it, or delete keys and compact"
        }
    }
}
