//! Scans and counts keys in chunks, so that a large range never holds the lock for long.
//!
//! Invariant: concurrent applies and flushes do not affect a scan at a fixed revision, since the
//! index retains old revisions. Compaction past that revision does, and the caller must detect it.

use std::ops::ControlFlow;

use bytes::Bytes;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Meta;

use super::Store;

/// Keys in the first chunk. Most scans need only a few.
const FIRST_CHUNK_KEYS: usize = 16;

/// Maximum keys per chunk. A scan that ends early wastes the rest of its last chunk.
const CHUNK_KEYS_MAX: usize = 128;

/// Maximum keys that a count visits per chunk: about 100 microseconds under the lock.
const COUNT_CHUNK_KEYS: usize = 4096;

/// Maximum leaves that a scan for recent writes passes over per chunk, in about the same time.
const SEEK_LEAVES: usize = 1024;

impl Store {
    /// Returns the live record of `key` at revision `at`.
    pub(super) fn get_meta(&self, key: &[u8], at: Revision) -> Option<Meta> {
        self.read().index.get(key, at)
    }

    pub(super) fn attached_keys(&self, lease: i64) -> Vec<Bytes> {
        self.attached_from(lease, &[], usize::MAX)
    }

    pub(super) fn attached_from(&self, lease: i64, from: &[u8], limit: usize) -> Vec<Bytes> {
        self.read().index.attached(lease, from, limit)
    }

    /// Returns the number of live keys of `keys` at revision `at`.
    pub(super) fn count_keys(&self, keys: &KeyRange, at: Revision) -> u64 {
        let mut count = 0;
        let mut from = None;
        loop {
            let chunk = self
                .read()
                .index
                .count(keys, from.as_ref(), at, COUNT_CHUNK_KEYS);
            count += chunk.count;
            from = chunk.next;
            if from.is_none() {
                return count;
            }
        }
    }

    /// Like `count_keys`, but returns `None` instead of taking more than about 100 microseconds.
    pub(super) fn try_count_keys(&self, keys: &KeyRange, at: Revision) -> Option<u64> {
        let chunk = self.read().index.count(keys, None, at, COUNT_CHUNK_KEYS);
        chunk.next.is_none().then_some(chunk.count)
    }

    /// Visits the live records of `keys` at revision `at`.
    pub(super) fn scan_metas(
        &self,
        keys: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        self.scan_limited(keys, at, usize::MAX, visit);
    }

    /// Like `scan_metas`, but visits only the records written after `since`, and skips the leaves
    /// that have none.
    pub(super) fn scan_written(
        &self,
        keys: &KeyRange,
        since: Revision,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        let mut from = Some(keys.start().clone());
        while let Some(position) = from.take() {
            let shared = self.read();
            match shared
                .index
                .seek_written(keys, Some(&position), since, SEEK_LEAVES)
            {
                Some((next, true)) => {
                    let chunk = shared.index.scan(keys, Some(&next), at, CHUNK_KEYS_MAX);
                    drop(shared);
                    for (key, meta) in chunk.records() {
                        if meta.mod_revision > since && visit(&key, meta).is_break() {
                            return;
                        }
                    }
                    from = chunk.next;
                }
                passed => from = passed.map(|(next, _)| next),
            }
        }
    }

    /// Like `scan_metas`, but examines at most `keys_max` keys, counting those without a live
    /// record. Returns false if the limit ended the scan early.
    pub(super) fn scan_limited(
        &self,
        keys: &KeyRange,
        at: Revision,
        keys_max: usize,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) -> bool {
        let mut from = None;
        let mut visit_max = FIRST_CHUNK_KEYS;
        let mut remaining = keys_max;
        loop {
            visit_max = visit_max.min(remaining);
            let chunk = self.read().index.scan(keys, from.as_ref(), at, visit_max);
            for (key, meta) in chunk.records() {
                if visit(&key, meta).is_break() {
                    return true;
                }
            }
            from = chunk.next;
            if from.is_none() {
                return true;
            }
            remaining -= visit_max;
            if remaining == 0 {
                return false;
            }
            visit_max = (visit_max * 4).min(CHUNK_KEYS_MAX);
        }
    }
}
