//! Makes room for a full member to catch up, at the cost of its old data (ADR 0033).

use std::ops::Range;
use std::time::Duration;

use hstore_storage::disk::Disk;
use tokio::time::Instant;

use super::context::Context;
use super::old_files;
use crate::config::NodeConfig;
use crate::damage::{Cause, History};
use crate::peer::PeerSpace;
use crate::raft::Refused;

/// How long compaction and the leader's retries get before each request for a replacement.
const PATIENCE: Duration = Duration::from_secs(10);

/// A successor needs the space of this many WAL segments to start.
const START_SEGMENTS: u64 = 2;

#[derive(Default)]
pub(super) struct RoomMaker {
    /// Set while the node is full: since when only a replacement would have helped.
    waiting_since: Option<Instant>,
}

impl RoomMaker {
    /// `gain` ranges from the space beside this node's data to the space without it.
    pub(super) async fn poll(&mut self, context: &Context, gain: Range<u64>, reserve: u64) {
        let consensus = &context.consensus;
        let refused = consensus.log.disk().admission.refused();
        let Some(refused) = refused.filter(|_| !consensus.replica.is_fenced()) else {
            self.waiting_since = None;
            return;
        };
        let Some(since) = self.waiting_since else {
            old_files::remove(&context.files, 0).await;
            self.waiting_since = Some(Instant::now());
            return;
        };
        let leader = consensus
            .election
            .leader()
            .map(|it| context.monitor.space(it));
        let has_data = context.consensus.store().stats().block_bytes > 0;
        let needed = needed_bytes(refused, leader, reserve);
        if !has_data || !needed.is_some_and(|it| gain.contains(&it)) {
            // If space is freed, the leader's next retry must come before a replacement.
            self.waiting_since = Some(Instant::now());
        } else if since.elapsed() >= PATIENCE {
            self.waiting_since = None;
            context.request_replacement(Cause::NoSpace);
        }
    }
}

/// Returns the space in which an empty successor would catch up, if that is known.
fn needed_bytes(refused: Refused, leader: Option<PeerSpace>, reserve: u64) -> Option<u64> {
    match (refused, leader) {
        (Refused::Snapshot { needed_bytes }, _) => Some(needed_bytes),
        // The deletes that shrank the leader's data follow the entries that do not fit. Without the
        // reserve, a successor might be as full as this node.
        (Refused::Entries, Some(PeerSpace::Reported(leader))) => {
            Some(leader.data_bytes.saturating_add(reserve))
        }
        (Refused::Entries, _) => None,
    }
}

/// Lets a successor create its WAL on a disk that its predecessor has filled. Blocks.
pub(crate) fn make_room_to_start(disk: &dyn Disk, config: &NodeConfig, history: &History) {
    let needed = START_SEGMENTS * u64::from(config.segment_bytes);
    if disk
        .free_bytes(&config.data_dir)
        .is_ok_and(|free| free < needed)
    {
        old_files::remove_blocking(disk, &config.data_dir, history, 0);
    }
}
