//! Samples the health of the disk, logs its changes, and moves leadership off an unhealthy disk.

use futures::future::{Fuse, FusedFuture as _, FutureExt as _};

use crate::membership::successor::Reason;
use crate::membership::transfer::Transfers;
use crate::raft::Consensus;

/// Runs until the node stops.
pub(crate) async fn run(consensus: Consensus, transfers: Transfers) {
    let disk = consensus.log.disk();
    let timing = consensus.timing();
    let mut handover = Box::pin(Fuse::terminated());
    loop {
        tokio::select! {
            // Sampling continues during a handover.
            biased;
            _result = &mut handover => continue,
            () = timing.tick(timing.disk_sample) => {}
        }
        let was_unhealthy = disk.is_unhealthy();
        consensus.sample_disk();
        match (was_unhealthy, disk.problem()) {
            (false, Some(problem)) => tracing::warn!("{problem}; check the device"),
            (true, None) => tracing::info!("the disk is healthy again"),
            _ => {}
        }
        if let Some(grade) = disk.successor_grade()
            && handover.is_terminated()
            && consensus.election.is_leader()
        {
            handover.set(transfers.hand_over(Reason::Disk(grade)).fuse());
        }
    }
}
