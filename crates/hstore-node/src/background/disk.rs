//! Samples the health of the disk, logs its changes, and moves leadership off an unhealthy disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{Fuse, FusedFuture as _, FutureExt as _};
use tokio::time::sleep;

use crate::membership::successor::Reason;
use crate::raft::Grade;
use crate::shared::Shared;

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (consensus, disk) = (&shared.consensus, shared.consensus.disk());
    let mut handover = Box::pin(Fuse::terminated());
    loop {
        tokio::select! {
            // Sampling continues during a handover.
            biased;
            () = &mut handover => continue,
            () = sleep(consensus.timing().disk_sample) => {}
        }
        let was_unhealthy = disk.is_unhealthy();
        consensus.sample_disk();
        // If the log output is on the hung disk, this blocks the node. The followers then replace
        // it like any silent leader.
        match (was_unhealthy, disk.problem()) {
            (false, Some(problem)) => tracing::warn!("{problem}; check the device"),
            (true, None) => tracing::info!("the disk is healthy again"),
            _ => {}
        }
        if let Some(grade) = disk.successor_grade()
            && handover.is_terminated()
            && consensus.is_leader()
        {
            handover.set(hand_over(&shared, grade).fuse());
        }
    }
}

async fn hand_over(shared: &Shared, grade: Grade) {
    let disk = shared.consensus.disk();
    let reason = disk.problem();
    if let Ok(leader) = shared.members.hand_over(Reason::Disk(grade)).await {
        disk.handovers.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(%leader, reason, "transferred leadership");
    }
}
