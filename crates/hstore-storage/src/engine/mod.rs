//! The key-value engine under the store: an ordered map of opaque bytes.
//!
//! Durability comes from the WAL and the snapshots. An engine can always be rebuilt from them, so
//! it may be lost at any time and need not be synced while in use. Engines know nothing about
//! records, revisions or the log.
//!
//! # Contract
//!
//! `contract.rs` tests every engine against these rules:
//!
//! 1. A batch is visible to `get` and `scan` as soon as `write` returns.
//! 2. After a process crash, the engine holds a prefix of the batches in `write` order, each
//!    applied atomically. After `close` it holds all of them, even across a power loss.
//! 3. `scan` visits keys in ascending byte order. It is not isolated and may see part of a
//!    concurrent batch, so callers must coordinate.
//! 4. Keys are limited to [`KEY_BYTES_MAX`] and values to [`VALUE_BYTES_MAX`].
//! 5. After an error, the engine's directory cannot be trusted and the caller must stop using it.
//! 6. The bytes of an [`Extent`] never change, but may become unavailable at any time.

#[cfg(test)]
pub(crate) mod contract;
#[cfg(feature = "os")]
pub mod directory;
pub mod memory;
#[cfg(feature = "os")]
pub mod sled;
#[cfg(feature = "os")]
mod value_log;

use std::fmt::{self, Debug};
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use hstore_core::error::ErrorCode;

/// The maximum key length. Callers must not exceed it.
pub const KEY_BYTES_MAX: usize = 64;

/// The maximum value length, ample for any block and for a state with the most leases. Callers must
/// not exceed it.
pub const VALUE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Receives each key-value pair of a scan and returns whether to continue.
pub type Visitor<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// A [`Visitor`] that is called on another thread.
pub type SendVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + Send + 'v;

/// An ordered map of bytes on disk. See the module documentation for the contract.
pub trait Engine: Send + Sync + Debug {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineFault>;

    /// Visits the pairs with `key >= start` in order, until `visit` breaks.
    fn scan(&self, start: &[u8], visit: &mut Visitor<'_>) -> Result<(), EngineFault>;

    /// Applies a batch atomically.
    fn write(&self, batch: WriteBatch) -> Result<(), EngineFault>;

    /// Makes all previous writes survive a process crash.
    fn flush(&self) -> Result<(), EngineFault> {
        Ok(())
    }

    /// Makes all previous writes durable.
    fn sync(&self) -> Result<(), EngineFault>;

    /// Returns the approximate disk usage in bytes.
    fn size_on_disk(&self) -> Result<u64, EngineFault>;

    /// Hints that no node uses this engine, so that throughput matters more than latency.
    fn set_offline(&self) {}

    /// Returns the file and offset of the value of `key`, if the engine can tell.
    fn locate(&self, _key: &[u8]) -> Option<(PathBuf, u64)> {
        None
    }

    /// Returns the extent that holds the value of `key`, if it has one. May block.
    fn extent(&self, _key: &[u8]) -> Option<Extent> {
        None
    }

    /// Reads an extent of this engine without verifying it. Returns `None` if that fails for any
    /// reason, in which case [`Engine::get`] finds the value or reports the error.
    fn read_extent(&self, _extent: Extent, _mode: IoMode) -> Option<Vec<u8>> {
        None
    }
}

/// A byte range in one of an engine's files, which can be read without a key lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub(crate) file: u32,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

impl Extent {
    /// Returns a part of the extent. `range` is relative to its start.
    pub(crate) fn slice(self, range: Range<usize>) -> Extent {
        debug_assert!(range.end <= self.len as usize);
        Extent {
            file: self.file,
            offset: self.offset + range.start as u32,
            len: range.len() as u32,
        }
    }
}

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoMode {
    /// The read may wait.
    Blocking,
    /// The read succeeds only if the page cache has the data.
    NonBlocking,
}

/// A list of changes that are applied atomically.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    changes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
}

impl WriteBatch {
    /// Sets `key` to `value`.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        debug_assert!(key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX);
        self.bytes += key.len() + value.len();
        self.changes.push((key, Some(value)));
    }

    /// Removes `key`, if it exists.
    pub fn delete(&mut self, key: Bytes) {
        self.bytes += key.len();
        self.changes.push((key, None));
    }

    /// Returns the total size of the keys and values in the batch.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the changes in insertion order. A later change to a key overrides an earlier one.
    pub fn into_changes(self) -> Vec<(Bytes, Option<Bytes>)> {
        self.changes
    }
}

/// Identifies an engine and its directory. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EngineNumber(pub u64);

impl fmt::Display for EngineNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "engine-{}", self.0)
    }
}

/// Manages a set of engines, a marker for each, and a pointer to the current one.
///
/// Invariants:
/// - `switch` and `save_marker` are atomic, and durable when they return.
/// - `open` and `create` never panic, whatever the directory contains.
/// - An engine is opened at most once at a time.
pub trait EngineSource: Send + Sync + Debug {
    /// Lists all engines in ascending order, including partially created ones.
    fn list(&self) -> Result<Vec<EngineNumber>, EngineFault>;

    /// Returns the current engine.
    fn current(&self) -> Result<Option<EngineNumber>, EngineFault>;

    /// Returns the marker last saved for an engine.
    fn marker(&self, number: EngineNumber) -> Result<Option<Bytes>, EngineFault>;

    /// Saves the marker of an engine.
    fn save_marker(&self, number: EngineNumber, marker: &[u8]) -> Result<(), EngineFault>;

    /// Creates an empty engine without making it current.
    fn create(&self) -> Result<(EngineNumber, Arc<dyn Engine>), EngineFault>;

    /// Opens an engine and visits every pair in order, so that corruption is detected now rather
    /// than on a later read. The engine is opened even if `visit` breaks early.
    fn open(
        &self,
        number: EngineNumber,
        visit: &mut SendVisitor<'_>,
    ) -> Result<Arc<dyn Engine>, EngineFault>;

    /// Makes an engine the current one.
    fn switch(&self, number: EngineNumber) -> Result<(), EngineFault>;

    /// Closes an engine. Returns `true` once all of its data is durable, or `false` if another
    /// handle still exists, in which case nothing is guaranteed.
    fn close(&self, number: EngineNumber, engine: Arc<dyn Engine>) -> Result<bool, EngineFault>;

    /// Removes an engine and its marker.
    fn remove(&self, number: EngineNumber) -> Result<(), EngineFault>;

    /// Identifies the current boot of the host. This distinguishes a process crash, after which the
    /// OS still has all written data, from a power loss.
    fn boot_id(&self) -> String;
}

/// An unrecoverable engine error.
#[derive(Debug, thiserror::Error)]
pub enum EngineFault {
    /// The engine's files are corrupt or missing.
    #[error("the engine directory is damaged: {what}")]
    Damaged {
        /// A human-readable description of the damage.
        what: String,
    },
    /// An I/O operation failed.
    #[error("cannot {action} the engine directory: {source}")]
    Io {
        /// The operation that failed, as a verb phrase.
        action: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl EngineFault {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            EngineFault::Damaged { .. } => ErrorCode::DataCorrupt,
            EngineFault::Io { source, .. } => crate::disk::io_code(source),
        }
    }
}

fn damaged(message: impl Into<String>) -> EngineFault {
    let what = message.into();
    EngineFault::Damaged { what }
}

#[cfg(feature = "os")]
fn io_fault(action: &'static str, source: io::Error) -> EngineFault {
    EngineFault::Io { action, source }
}
