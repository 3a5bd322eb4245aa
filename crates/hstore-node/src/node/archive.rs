//! The interface for an archiver, which the host program runs for continuous backup: the committed
//! log, a hold on purging, and a status that followers copy from the leader.

use bytes::Bytes;
use hstore_core::id::LogIndex;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::peer::{decode, kind};
use crate::raft::{CommittedEntry, Hold};
use crate::shared::archive::ArchiveStatus;

/// A hold keeps at most this multiple of the log size that triggers a snapshot.
const HOLD_FACTOR: u64 = 4;

impl Node {
    /// Keeps the log from index `from` on and records when entries are appended, or stops both.
    /// The hold is bounded in bytes, so a stalled archiver cannot fill the disk.
    pub fn hold_log(&self, from: Option<LogIndex>) {
        let bytes_max = HOLD_FACTOR.saturating_mul(self.shared.config.snapshot_log_bytes_min);
        let hold = from.map(|from| Hold { from, bytes_max });
        self.shared.consensus.log.hold_log(hold);
        self.shared.store().hold_state_hashes(from);
    }

    /// Returns the state hash after an entry that this process has applied, if the entry is recent
    /// or held.
    pub fn state_hash_at(&self, index: LogIndex) -> Option<u64> {
        self.shared.store().state_hash_at(index)
    }

    /// Reads about 1 MiB of applied entries, starting at `from`. The result is empty if there are
    /// none yet, and `None` if the log no longer has that entry.
    pub async fn read_committed(
        &self,
        from: LogIndex,
    ) -> Result<Option<Vec<CommittedEntry>>, NodeError> {
        let entries = self.shared.consensus.apply.read_committed(from).await;
        entries.map_err(|_stopped| self.shared.stop_error())
    }

    /// Returns the state of continuous backup, or `None` if it is off. Without news from the
    /// archiver, the age keeps growing.
    pub fn archive_status(&self) -> Option<ArchiveStatus> {
        self.shared.backups.archive.status()
    }

    /// Replaces the result of [`Node::archive_status`].
    pub fn set_archive_status(&self, status: Option<ArchiveStatus>) {
        let is_failing = status.as_ref().is_some_and(|it| it.error.is_some());
        let fitness = &self.shared.consensus.election.fitness;
        fitness
            .has_failing_backup
            .store(is_failing, std::sync::atomic::Ordering::Relaxed);
        self.shared.backups.archive.set_status(status);
    }

    /// Fetches the leader's status, and gives it this node's warning, if any.
    pub async fn fetch_archive_status(
        &self,
        warning: Option<&str>,
        deadline: Instant,
    ) -> Option<ArchiveStatus> {
        let shared = &self.shared;
        let leader = shared.consensus.election.leader()?;
        if leader == shared.identity.node {
            return None;
        }
        let warning = warning.map(|text| format!("{}: {text}", shared.local.effective().name));
        let body = Bytes::from(warning.unwrap_or_default());
        let response = shared.peers.rpc.call(leader, kind::ARCHIVE, body, deadline);
        decode(&response.await.ok()?)
    }
}
