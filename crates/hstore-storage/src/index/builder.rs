//! Builds an index from sorted records, leaf by leaf and without searching.
//!
//! Invariant: the result has the same contents as an index that received the same records through
//! `push` and was then swept.

use hstore_core::id::Revision;
use hstore_core::record::{Meta, Position};

use super::Index;
use super::history::History;
use super::leaf::Leaf;
use super::separators;

/// Keys per leaf. The remaining room keeps the first inserts from splitting every leaf.
const LEAF_KEYS: usize = 56;

#[derive(Debug, Default)]
pub(crate) struct IndexBuilder {
    index: Index,
    compacted: Revision,
    /// The key whose records are being added, and those of them that are not dead.
    key: Vec<u8>,
    history: Option<History>,
    /// The leaf that is being filled, and its lower bound.
    leaf: Leaf,
    separator: Box<[u8]>,
    /// The last key that was added to a leaf.
    last_key: Vec<u8>,
}

impl IndexBuilder {
    pub(crate) fn new(compacted: Revision) -> IndexBuilder {
        IndexBuilder {
            compacted,
            ..IndexBuilder::default()
        }
    }

    /// Adds a record. Records must be ordered by key and then by position. Those that are dead at
    /// the compaction revision are reported to `on_drop` instead.
    pub(crate) fn push(&mut self, key: &[u8], meta: &Meta, on_drop: &mut dyn FnMut(Position)) {
        let order = key.cmp(&self.key);
        assert!(order.is_ge(), "records are sorted by key");
        if order.is_gt() {
            self.finish_key();
            self.key.clear();
            self.key.extend_from_slice(key);
        }
        let history = match &mut self.history {
            Some(history) => {
                history.push(meta);
                history
            }
            None => self.history.insert(History::new(meta)),
        };
        let may_be_dead = history.len() > 1 || meta.is_tombstone();
        if may_be_dead
            && meta.mod_revision <= self.compacted
            && history.drop_records(history.dead_count(self.compacted), on_drop)
        {
            self.history = None;
        }
    }

    pub(crate) fn finish(mut self) -> Index {
        self.finish_key();
        self.index.tree.append(self.separator, self.leaf.take());
        self.index
    }

    fn finish_key(&mut self) {
        let Some(history) = self.history.take() else {
            return;
        };
        if self.leaf.keys().len() == LEAF_KEYS || self.leaf.keys().is_full() {
            let next = separators::between(&self.last_key, &self.key);
            let separator = std::mem::replace(&mut self.separator, next);
            self.index.tree.append(separator, self.leaf.take());
        }
        self.index.records += history.len() as u64;
        let newest = history.last();
        self.index.lease_keys.update(&self.key, None, &newest);
        let slot = self.leaf.keys().slot_after(&self.last_key, &self.key);
        self.leaf.insert_history(slot, &self.key, history);
        std::mem::swap(&mut self.last_key, &mut self.key);
    }
}
