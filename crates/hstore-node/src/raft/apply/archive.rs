//! Reads the log for continuous backup.
//!
//! Invariant: only applied entries are handed out, and never with the trust document or a signing
//! key.

use std::io;

use hstore_core::id::{LeaseTime, LogIndex};
use hstore_storage::wal::LogEntry;
use tokio::time::Instant;

use super::Apply;
use crate::raft::codec;

/// A committed log entry, without any command that carries the trust document.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The entry.
    pub entry: LogEntry,
    /// When this process appended the entry to its log, if that was recorded.
    pub appended_at: Option<Instant>,
    /// The leader's lease clock when it created the entry, if the entry is a batch.
    pub lease_time: Option<LeaseTime>,
    /// Whether a secret was removed, so that a replay leads to another state hash.
    pub is_redacted: bool,
}

impl Apply {
    /// Reads a bounded run of applied entries. Returns `None` if `from` has been purged.
    pub(crate) async fn read_committed(
        &self,
        from: LogIndex,
    ) -> io::Result<Option<Vec<CommittedEntry>>> {
        let (applied, _membership) = self.store.applied();
        let Some(applied) = applied.filter(|applied| applied.index >= from) else {
            return Ok(Some(Vec::new()));
        };
        // A snapshot that is being installed is applied before the log is purged up to it. Until
        // then the log may hold uncommitted entries at applied indexes.
        let last = self.log.entries.read_if_present(applied.index.0, 1).await?;
        if last.is_none_or(|last| last[0].id != applied) {
            return Ok(None);
        }
        let count = applied.index.0 - from.0 + 1;
        let entries = self.log.entries.read_if_present(from.0, count).await?;
        let convert = |LogEntry {
                           id,
                           payload: logged,
                       }| {
            let (payload, lease_time) = codec::without_trust(logged.clone());
            let payload = codec::without_signing_keys(payload);
            CommittedEntry {
                is_redacted: payload != logged,
                entry: LogEntry { id, payload },
                appended_at: self.log.entries.backlog().appended_at(id.index),
                lease_time,
            }
        };
        Ok(entries.map(|entries| entries.into_iter().map(convert).collect()))
    }
}
