//! The store's configuration, input and result types.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use hstore_core::id::{ClusterId, LogId, Revision};
use hstore_core::membership::Membership;
use hstore_core::outcome::Refusal;
use hstore_core::range::RangeResult;

use crate::disk::Disk;
use crate::engine::EngineSource;

/// The default target size of a block before compression. With 64 KiB, writing a million records is
/// 10% cheaper, but each disk read decodes four times as much.
pub(crate) const BLOCK_BYTES: usize = 16 << 10;

/// The default size at which a segment is sealed.
pub const SEGMENT_BYTES: u64 = 32 << 20;

/// The memory limits, and the sizes of blocks and segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLimits {
    /// Capacity of the cache for flushed values, including its overhead.
    pub cache_bytes: u64,
    /// Write buffer size at which [`super::Store::needs_flush`] returns true. The caller must then
    /// flush before applying more entries.
    pub write_buffer_bytes_max: usize,
    /// Target block size before compression. Defaults to 16 KiB.
    pub block_bytes: usize,
    /// The size at which a segment is sealed.
    pub segment_bytes: u64,
    /// The budget for [`IndexUsage::bytes`](super::IndexUsage). A larger store still opens.
    pub index_bytes_max: usize,
}

impl StoreLimits {
    /// Returns the memory that may be used beside the index to sort, or to keep an old index.
    pub(super) fn spare_bytes(&self) -> usize {
        self.index_bytes_max / 3
    }

    /// Returns the most block bytes that the engine holds: 1 MiB by default.
    pub(super) fn engine_bytes_max(&self) -> u64 {
        (self.segment_bytes / 32).max(4 * self.block_bytes as u64)
    }
}

impl Default for StoreLimits {
    fn default() -> StoreLimits {
        StoreLimits {
            cache_bytes: 64 * 1024 * 1024,
            write_buffer_bytes_max: 16 * 1024 * 1024,
            block_bytes: BLOCK_BYTES,
            segment_bytes: SEGMENT_BYTES,
            index_bytes_max: usize::MAX,
        }
    }
}

/// The parameters for opening a store.
#[derive(Clone)]
pub struct StoreConfig {
    /// The memory limits, and the sizes of blocks and segments.
    pub limits: StoreLimits,
    /// The cluster that owns the data directory.
    pub cluster_id: ClusterId,
    /// Creates and opens storage engines.
    pub engines: Arc<dyn EngineSource>,
    /// The disk that holds snapshot and segment files.
    pub disk: Arc<dyn Disk>,
    /// The snapshot directory, which must exist.
    pub snapshots: PathBuf,
    /// The log entries available for replay.
    pub log: LogRange,
}

/// The entries retained in the log: those after `purged`, up to and including `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRange {
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry in the log.
    pub last: Option<LogId>,
}

/// How a store was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenOutcome {
    /// The data directory is new.
    Empty,
    /// The existing engine was valid and within the log's range.
    Reused,
    /// A new engine was built from the newest snapshot, if any. Log replay restores the rest.
    Rebuilt {
        /// Why the existing engine was not reused.
        reason: RebuildReason,
    },
}

/// The reason an existing engine cannot be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebuildReason {
    /// The log cannot be replayed from the engine's applied index.
    #[error("the previous store's applied index is outside the log")]
    AppliedOutOfRange,
    /// The engine is unreadable or corrupt.
    #[error("the previous store is damaged")]
    Damaged,
    /// The engine belongs to another cluster.
    #[error("the previous store belongs to another cluster")]
    Foreign,
    /// The engine or its marker does not exist.
    #[error("no previous store was found")]
    Missing,
    /// Unsynced bytes may be gone: the node did not stop cleanly, and a reboot or remount since
    /// then cannot be ruled out.
    #[error("the node did not stop cleanly, and the file system may have been remounted since")]
    PowerLoss,
    /// The engine has an incompatible format version.
    #[error("the previous store was written by an incompatible version")]
    OtherVersion,
}

/// The payload of a log entry to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyItem {
    /// An encoded [`hstore_core::codec::Batch`] of proposals.
    Batch(Bytes),
    /// An entry that only advances the applied index.
    Blank,
    /// A membership change. Its `log_id` is stored unchanged.
    Membership(Membership),
}

/// The result of a range read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOutcome {
    /// The store's revision at the time of the read.
    pub revision: Revision,
    /// The records, or the reason the read was rejected.
    pub result: Result<RangeResult, Refusal>,
}

/// Whether compaction has more work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No work is possible for now.
    Idle,
    /// The caller should run another step.
    More,
}

/// Store statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last entry flushed to the engine.
    pub flushed: Option<LogId>,
    /// The current revision.
    pub revision: Revision,
    /// The oldest readable revision, or 0 if the store was never compacted.
    pub compacted: Revision,
    /// Number of live keys.
    pub keys: u64,
    /// Number of indexed records, including old versions and tombstones.
    pub records: u64,
    /// Number of records in the write buffer.
    pub recent_records: u64,
    /// Size of the write buffer.
    pub write_buffer_bytes: u64,
    /// Value reads served from the write buffer.
    pub recent_hits: u64,
    /// Value reads served from the cache.
    pub cache_hits: u64,
    /// Value reads that missed the cache.
    pub cache_misses: u64,
    /// Current size of the cache.
    pub cache_bytes: u64,
    /// Number of blocks.
    pub blocks: u64,
    /// Number of records in blocks, including dead ones not yet reclaimed.
    pub block_records: u64,
    /// Size of all blocks, including dead records not yet reclaimed.
    pub block_bytes: u64,
    /// Estimated size of the live records in blocks.
    pub live_bytes: u64,
    /// The running hash of all applied entries. Equal on all nodes at the same applied index.
    pub state_hash: u64,
}

impl StoreStats {
    /// Returns the logical store size: the blocks plus the write buffer. It drops as soon as
    /// compaction reclaims space, even if the engine's files do not shrink.
    pub fn used_bytes(&self) -> u64 {
        self.block_bytes + self.write_buffer_bytes
    }
}
