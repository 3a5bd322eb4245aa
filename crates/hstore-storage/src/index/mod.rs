//! The in-memory MVCC index: an ordered map from each key to the metadata of its records. It holds
//! no values, is independent of blocks, and must never access the disk.
//!
//! The index is a counted B+ tree with prefix-compressed keys (ADR 0022).
//!
//! Invariants:
//! - A record is added once, and only compaction removes it.
//! - At or above the compaction revision, the results of `get`, `scan` and `count` do not depend on
//!   the progress of the sweep.
//! - `records` equals the number of records in the index.

mod builder;
mod changes;
mod delete;
mod footprint;
mod history;
mod inline;
mod leaf;
mod lease_keys;
mod packed;
mod scan;
mod segmented;
mod separators;
mod sweep;
mod tree;

use std::borrow::Cow;

use bytes::Bytes;

use hstore_core::id::Revision;
use hstore_core::record::{Meta, Position};

pub(crate) use builder::IndexBuilder;
pub(crate) use footprint::Footprint;
pub(crate) use history::History;
use lease_keys::LeaseKeys;
pub(crate) use sweep::Sweep;
use tree::Tree;

/// Maps each key to its history.
#[derive(Debug, Default)]
pub(crate) struct Index {
    tree: Tree,
    records: u64,
    lease_keys: LeaseKeys,
    /// No key is longer.
    pub(crate) key_bytes_max: usize,
}

impl Index {
    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    pub(crate) fn footprint(&self) -> Footprint {
        self.tree.footprint() + self.lease_keys.footprint()
    }

    /// Returns the number of keys whose newest record is not a tombstone.
    pub(crate) fn live_keys(&self) -> u64 {
        self.tree.live_keys()
    }

    /// Appends a record to the history of `key`. `meta` computes its metadata from the key's live
    /// record, if any. Returns that metadata and the position of the previous record.
    pub(crate) fn push(
        &mut self,
        key: &[u8],
        meta: impl FnOnce(Option<Meta>) -> Meta,
    ) -> (Meta, Option<Position>) {
        let mut newest = Meta::default();
        let mut previous = None;
        self.tree
            .update(key, |leaf| (newest, previous) = leaf.push(key, meta));
        self.lease_keys.update(key, previous.as_ref(), &newest);
        self.records += 1;
        self.key_bytes_max = self.key_bytes_max.max(key.len());
        (newest, previous.map(|previous| previous.position()))
    }

    fn find(&self, key: &[u8]) -> Option<Cow<'_, History>> {
        let (leaf, index) = self.tree.find(key)?;
        Some(leaf.history(index))
    }

    /// Returns the live record of `key` at revision `at`.
    pub(crate) fn get(&self, key: &[u8], at: Revision) -> Option<Meta> {
        let (leaf, index) = self.tree.find(key)?;
        leaf.get(index, at)
    }

    /// Returns up to `limit` live keys of `lease` that are not less than `from`, in key order.
    pub(crate) fn attached(&self, lease: i64, from: &[u8], limit: usize) -> Vec<Bytes> {
        self.lease_keys.keys(lease, from, limit)
    }

    /// Returns a number that changes whenever the keys of `lease` do.
    pub(crate) fn attached_version(&self, lease: i64) -> u64 {
        self.lease_keys.version(lease)
    }

    /// Counts the live keys of `lease` that start with `prefix`, without visiting them.
    pub(crate) fn count_attached(&self, lease: i64, prefix: &[u8]) -> u64 {
        self.lease_keys.count(lease, prefix)
    }

    pub(crate) fn contains(&self, key: &[u8], position: Position) -> bool {
        self.find(key)
            .is_some_and(|history| history.index_of(position).is_some())
    }

    /// Returns the record of `key` at exactly `position`, which may be a tombstone.
    pub(crate) fn record(&self, key: &[u8], position: Position) -> Option<Meta> {
        let history = self.find(key)?;
        Some(history.at(history.index_of(position)?))
    }

    /// Returns whether the record exists and survives a compaction at `compacted`.
    pub(crate) fn is_live(&self, key: &[u8], position: Position, compacted: Revision) -> bool {
        let index = self.find(key).and_then(|history| {
            let index = history.index_of(position)?;
            Some(index >= history.dead_count(compacted))
        });
        index.unwrap_or(false)
    }

    /// Returns up to `limit` records of `key`, newest first, that are visible between revisions
    /// `compacted` and `at` and are older than `before`.
    pub(crate) fn history(
        &self,
        key: &[u8],
        compacted: Revision,
        at: Revision,
        before: Revision,
        limit: usize,
    ) -> Vec<Meta> {
        let Some(history) = self.find(key) else {
            return Vec::new();
        };
        let newest = at.min(Revision(before.0.saturating_sub(1)));
        let visible = history.dead_count(compacted)..history.count_until(newest);
        let indexes = visible.rev().take(limit);
        indexes.map(|index| history.at(index)).collect()
    }
}

/// Lets tests count the records and leaves that an operation visits.
#[inline]
fn count_visit() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

#[cfg(test)]
thread_local! {
    pub(crate) static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests;
