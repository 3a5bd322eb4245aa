//! Builds an index from sorted records, leaf by leaf and without searching.
//!
//! Invariant: the result has the same contents as an index that received the same records through
//! `push` and was then swept.

use std::iter::Peekable;
use std::ops::Range;

use hstore_core::id::Revision;
use hstore_core::record::{Meta, Position};

use super::Index;
use super::history::History;
use super::leaf::Leaf;
use super::separators;

/// Keys per leaf. The remaining room keeps the first inserts from splitting every leaf.
const LEAF_KEYS: usize = 56;

const ADJACENT_LEAVES: usize = 64;

type Entries = Box<dyn Iterator<Item = (Vec<u8>, History)>>;

#[derive(Default)]
pub(crate) struct IndexBuilder {
    /// The keys of an earlier batch that have not been added yet.
    older: Option<Peekable<Entries>>,
    /// Whether another batch follows, so that the keys of leases need not be listed yet.
    is_partial: bool,
    index: Index,
    compacted: Revision,
    /// The key whose records are being added, and those of them that are not dead.
    key: Vec<u8>,
    history: Option<History>,
    /// The leaf that is being filled, and its lower bound.
    leaf: Leaf,
    separator: Box<[u8]>,
    /// Full leaves that are not in the tree yet, each with its lower bound in `separators`. Their
    /// buffers are adjacent in the heap, so the gaps merge and are reused when they all grow.
    full: Vec<(Range<usize>, Leaf)>,
    separators: Vec<u8>,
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

    /// Includes an index of older records. Inserting into it would fragment the heap, whereas the new
    /// leaves reuse the memory of its leaves.
    pub(crate) fn merging(self, older: Index, is_partial: bool) -> IndexBuilder {
        let entries: Entries = Box::new(older.tree.into_leaves().flat_map(Leaf::into_entries));
        IndexBuilder {
            older: Some(entries.peekable()),
            is_partial,
            ..self
        }
    }

    /// Adds the older keys up to and including `until`. The last one stays open for more records.
    #[inline]
    fn add_older(&mut self, until: Option<&[u8]>) {
        let is_due = |(key, _): &(Vec<u8>, History)| until.is_none_or(|until| **key <= *until);
        while let Some(older) = &mut self.older
            && older.peek().is_some_and(is_due)
            && let Some((key, history)) = older.next()
        {
            self.finish_key();
            self.key = key;
            self.history = Some(history);
        }
    }

    /// Adds a record. Records must be ordered by key and then by position. Those that are dead at
    /// the compaction revision are reported to `on_drop` instead.
    pub(crate) fn push(&mut self, key: &[u8], meta: &Meta, on_drop: &mut dyn FnMut(Position)) {
        self.add_older(Some(key));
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
        self.add_older(None);
        self.finish_key();
        self.append_full();
        self.index.tree.append(self.separator, self.leaf.take());
        self.index
    }

    fn append_full(&mut self) {
        for (separator, leaf) in self.full.drain(..) {
            self.index
                .tree
                .append(self.separators[separator].into(), leaf);
        }
        self.separators.clear();
    }

    fn finish_key(&mut self) {
        let Some(history) = self.history.take() else {
            return;
        };
        if self.leaf.keys().len() == LEAF_KEYS || !self.leaf.keys().has_room_for(&self.key) {
            let next = separators::between(&self.last_key, &self.key);
            let separator = std::mem::replace(&mut self.separator, next);
            let start = self.separators.len();
            self.separators.extend(separator);
            self.full
                .push((start..self.separators.len(), self.leaf.take()));
            if self.full.len() == ADJACENT_LEAVES {
                self.append_full();
            }
        }
        self.index.records += history.len() as u64;
        self.index.key_bytes_max = self.index.key_bytes_max.max(self.key.len());
        if !self.is_partial {
            self.index
                .lease_keys
                .update(&self.key, None, &history.last());
        }
        let slot = self.leaf.keys().slot_after(&self.last_key, &self.key);
        self.leaf.insert_history(slot, &self.key, history);
        std::mem::swap(&mut self.last_key, &mut self.key);
    }
}
