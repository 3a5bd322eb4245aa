//! Makes room for a full member to catch up, at the cost of its old data (ADR 0033).
//!
//! Invariant: only the files of former IDs are deleted. The quorum cannot need them, because a
//! majority has committed the addition of the successor without them.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use hstore_storage::disk::Disk;
use tokio::time::Instant;

use crate::config::NodeConfig;
use crate::env::Executor;
use crate::peer::PeerSpace;
use crate::raft::Refused;
use crate::repair::replacement::ASIDE_PREFIX;
use crate::shared::Shared;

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
    pub(super) async fn poll(
        &mut self,
        shared: &Shared,
        executor: &Executor,
        gain: Range<u64>,
        reserve: u64,
    ) {
        let consensus = &shared.consensus;
        let refused = consensus.disk().admission.refused();
        let Some(refused) = refused.filter(|_| !consensus.is_fenced()) else {
            self.waiting_since = None;
            return;
        };
        let Some(since) = self.waiting_since else {
            let (disk, dir) = (shared.env.disk.clone(), shared.config.data_dir.clone());
            let _stopping = executor
                .run(move || remove_former_files(&*disk, &dir))
                .await;
            self.waiting_since = Some(Instant::now());
            return;
        };
        let leader = consensus.leader().map(|it| shared.monitor.space(it));
        let has_data = shared.store().stats().block_bytes > 0;
        let needed = needed_bytes(refused, leader, reserve);
        if !has_data || !needed.is_some_and(|it| gain.contains(&it)) {
            // If space is freed, the leader's next retry must come before a replacement.
            self.waiting_since = Some(Instant::now());
        } else if since.elapsed() >= PATIENCE {
            self.waiting_since = None;
            let reason = "the cluster's data fits the disk only without this member's old data";
            shared.request_replacement(reason.to_owned());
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
pub(crate) fn make_room_to_start(disk: &dyn Disk, config: &NodeConfig) {
    let needed = START_SEGMENTS * u64::from(config.segment_bytes);
    if disk
        .free_bytes(&config.data_dir)
        .is_ok_and(|free| free < needed)
    {
        remove_former_files(disk, &config.data_dir);
    }
}

fn remove_former_files(disk: &dyn Disk, dir: &Path) {
    let is_former = |name: &String| {
        name.strip_prefix(ASIDE_PREFIX)
            .is_some_and(|id| id.parse::<u64>().is_ok())
    };
    let remove = || -> io::Result<()> {
        for name in disk.list(dir)?.into_iter().filter(is_former) {
            disk.remove_dir_all(&dir.join(&name))?;
            tracing::warn!(name, "deleted the files of a former member ID to make room");
        }
        Ok(())
    };
    if let Err(error) = remove() {
        tracing::warn!(%error, "failed to delete the files of a former member ID");
    }
}
