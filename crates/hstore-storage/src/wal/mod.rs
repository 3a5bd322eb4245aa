//! The write-ahead log (WAL): one ordered sequence of entry, vote, truncate and purge records,
//! split into segment files. The WAL and the snapshots are a node's durable state. Entry and vote
//! payloads are opaque here.
//!
//! There is one writer ([`Wal`]), and any thread can read ([`WalReader`]). Records are buffered
//! until [`Wal::sync`] writes and syncs them together. After a crash, some prefix of the unsynced
//! records is recovered.
//!
//! Invariants:
//! 1. After any crash, all synced records are recovered or opening fails. The log is never silently
//!    shortened.
//! 2. Only records that were written are recovered, regardless of the old contents of a recycled
//!    file.
//! 3. Entries are contiguous from the purge point to the last entry.
//! 4. After a failed write or sync, the WAL is unusable until the process restarts. Nothing is
//!    retried.
//!
//! See `docs/formats.md` for the layout. Suggested reading order: `tag`, `record`, `segment_head`,
//! `scan`, `replay`, `recovery`, `active_segment` and `writer`, then `index`, `shared` and `reader`
//! for the read path.

mod active_segment;
mod error;
mod file_names;
#[cfg(test)]
mod forgery_tests;
mod index;
mod leftovers;
mod marker;
mod reader;
mod record;
mod recovery;
mod replay;
mod salvage;
mod scan;
mod scrub;
mod segment_head;
mod shared;
mod tag;
mod torn_tail;
mod writer;

use bytes::Bytes;
use hstore_core::id::LogId;

pub use self::salvage::Salvage;
pub use self::{
    error::WalError,
    reader::WalReader,
    writer::{PurgedSegments, Wal},
};

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's log ID.
    pub id: LogId,
    /// The opaque payload.
    pub payload: Bytes,
}

/// WAL configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The size of a segment file. A larger entry gets a segment of its own.
    pub segment_bytes: u32,
    /// The size limit of the in-memory cache of recent entries. Above it, the oldest synced entries
    /// are evicted. Unsynced entries are never evicted.
    pub tail_bytes_max: usize,
    /// A random secret that tags the records of new segments, so that a client value cannot be
    /// mistaken for a record. Ignored if the existing WAL already has a salt.
    pub salt: u32,
}

impl Default for WalOptions {
    fn default() -> Self {
        WalOptions {
            segment_bytes: 64 << 20,
            tail_bytes_max: 4 << 20,
            salt: 0,
        }
    }
}

/// The state recovered by [`Wal::open`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` if the log is empty.
    pub last: Option<LogId>,
}

/// The bounds of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` if the log is empty.
    pub last: Option<LogId>,
}

/// WAL statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Entries that have not been purged.
    pub entries: u64,
    /// Bytes used in live segments, excluding preallocated space.
    pub bytes: u64,
    /// Segment files, including spares.
    pub segments: u64,
    /// Syncs since the log was opened.
    pub syncs: u64,
    /// Bytes of records written since the log was opened.
    pub written_bytes: u64,
}
