//! Reads the value that a change has replaced, for watches with `prev_kv`.

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::{Meta, Record};

use super::fetch::{Access, Fetched};
use super::{Store, StoreFault};
use crate::engine::IoMode;

impl Store {
    /// Like [`Store::previous`], but returns `None` instead of reading from disk. Each value that is
    /// not cached uses up one of `misses_left` to be read from the page cache.
    pub fn try_previous(
        &self,
        key: &[u8],
        revision: Revision,
        misses_left: &mut usize,
    ) -> Option<Option<Record>> {
        let _index = self.try_hold_index()?;
        let Some(meta) = self.previous_meta(key, revision) else {
            return Some(None);
        };
        let value = self.value_in_memory(meta.position()).or_else(|| {
            *misses_left = misses_left.checked_sub(1)?;
            // An error recurs in the caller's blocking read.
            match self.fetch(meta.position(), IoMode::NonBlocking, Access::Point) {
                Ok(Fetched::Value(value)) => Some(value),
                Ok(Fetched::Removed | Fetched::WouldBlock) | Err(_) => None,
            }
        })?;
        Some(Some(record(key, value, meta)))
    }

    /// Returns the live record of `key` just before `revision`, or `None` if there was none or that
    /// point is compacted. May read from disk.
    pub fn previous(&self, key: &[u8], revision: Revision) -> Result<Option<Record>, StoreFault> {
        let _index = self.hold_index()?;
        let Some(meta) = self.previous_meta(key, revision) else {
            return Ok(None);
        };
        let value = self.value(meta.position())?;
        Ok(value.map(|value| record(key, value, meta)))
    }

    fn previous_meta(&self, key: &[u8], revision: Revision) -> Option<Meta> {
        let at = Revision(revision.0 - 1);
        let shared = self.read();
        // Below the compaction revision, the result would depend on the progress of the sweep.
        if at < shared.compacted {
            return None;
        }
        shared.index.get(key, at)
    }
}

fn record(key: &[u8], value: Bytes, meta: Meta) -> Record {
    let key = Bytes::copy_from_slice(key);
    Record { key, value, meta }
}
