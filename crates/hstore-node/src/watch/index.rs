//! Finds the live watchers of a key. Watchers of the same range share one entry, so that their
//! events are assembled once.
//!
//! Invariants:
//! - Every entry has at least one watcher.
//! - A lookup costs one tree descent plus its results, regardless of the number of watchers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_core::key::KeyRange;

use super::interval_tree::{IntervalTree, bounds};
use super::types::WatcherKey;

/// Live watchers, indexed by key range.
#[derive(Debug, Default)]
pub(super) struct WatcherIndex {
    single: BTreeMap<Bytes, u64>,
    spans: IntervalTree,
    /// One set for all ranges, because most have a single watcher.
    watchers: BTreeSet<(u64, WatcherKey)>,
    counts: BTreeMap<u64, usize>,
    next_id: u64,
}

impl WatcherIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    pub(super) fn insert(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        let new_id = self.next_id;
        let id = match bounds(keys) {
            None => *self.single.entry(keys.start().clone()).or_insert(new_id),
            Some((start, end)) => self.spans.insert(start, end, new_id),
        };
        self.next_id += u64::from(id == new_id);
        *self.counts.entry(id).or_default() += usize::from(self.watchers.insert((id, watcher)));
    }

    pub(super) fn remove(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        let span = bounds(keys);
        let id = match &span {
            None => self.single.get(keys.start()).copied(),
            Some((start, end)) => self.spans.find(start, end),
        };
        let Some(id) = id else {
            return;
        };
        let Some(count) = self.counts.get_mut(&id) else {
            return;
        };
        *count -= usize::from(self.watchers.remove(&(id, watcher)));
        if *count > 0 {
            return;
        }
        self.counts.remove(&id);
        match span {
            None => {
                self.single.remove(keys.start());
            }
            Some((start, end)) => self.spans.remove(&start, &end),
        }
    }

    /// Calls `visit` with the ID of each range that contains `key`. Returns the number of nodes
    /// visited.
    pub(super) fn query(&self, key: &[u8], visit: &mut dyn FnMut(u64)) -> u64 {
        if let Some(id) = self.single.get(key) {
            visit(*id);
        }
        1 + self.spans.query(key, visit)
    }

    /// Returns the number of watchers of a range.
    pub(super) fn watcher_count(&self, id: u64) -> usize {
        self.counts.get(&id).copied().unwrap_or(0)
    }

    /// Returns the watchers of a range, starting at `first`.
    pub(super) fn watchers(
        &self,
        id: u64,
        first: WatcherKey,
    ) -> impl Iterator<Item = WatcherKey> + '_ {
        let rest = self.watchers.range((id, first)..);
        rest.map_while(move |(range, key)| (*range == id).then_some(*key))
    }
}
