//! Measures the memory of the index, and keeps a store from holding two large indexes at once.

use std::sync::{RwLockReadGuard, RwLockWriteGuard};

use hstore_core::id::Revision;
use hstore_core::revision_gaps::RevisionGaps;

use super::{NOT_POISONED, Store, StoreFault};
use crate::blocks::BlockInfo;

/// The memory of a lease in the state machine.
const LEASE_BYTES: usize = 128;

/// The memory that grows with the stored data: that of keys, revisions, blocks and leases.
#[derive(Clone, Debug, Default)]
pub struct IndexUsage {
    /// The memory in use.
    pub bytes: usize,
    /// The estimated size without deleted keys and long histories.
    pub live_bytes: usize,
    /// Whether the index has superseded records or tombstones.
    pub has_history: bool,
    /// Whether `bytes` includes records that are already compacted.
    pub is_sweeping: bool,
    /// The store's revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// The revisions that restores have skipped.
    pub gaps: RevisionGaps,
}

impl Store {
    /// Measures the index in constant time.
    pub fn index_usage(&self) -> IndexUsage {
        let shared = self.read();
        let index = shared.index.footprint();
        let blocks = shared.directory.total.blocks as usize;
        let other = blocks * size_of::<BlockInfo>() + shared.lease_count as usize * LEASE_BYTES;
        IndexUsage {
            bytes: index.bytes + other,
            live_bytes: index.live_bytes + other,
            has_history: shared.index.records() > shared.index.live_keys(),
            is_sweeping: shared.is_sweeping || shared.swept < shared.compacted,
            revision: shared.revision,
            compacted: shared.compacted,
            gaps: shared.gaps.clone(),
        }
    }

    /// Returns whether compacted records keep the index above its budget.
    pub(super) fn is_sweep_overdue(&self) -> bool {
        let usage = self.index_usage();
        usage.is_sweeping && usage.bytes > self.setup.limits.index_bytes_max
    }

    /// Frees the index if it is large. Readers wait until the result is dropped, before which the
    /// caller must replace the index or fail the store.
    pub(super) fn free_large_index(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        if self.read().index.footprint().bytes <= self.setup.limits.spare_bytes() {
            return None;
        }
        let gate = self.index_gate.write().expect(NOT_POISONED);
        let old = std::mem::take(&mut self.write().index);
        drop(old);
        hstore_malloc::release_free_pages();
        Some(gate)
    }

    /// Waits until the store has its index, and keeps it from being freed. Calls must not nest.
    pub(super) fn hold_index(&self) -> Result<RwLockReadGuard<'_, ()>, StoreFault> {
        let gate = self.index_gate.read().expect(NOT_POISONED);
        self.check_healthy().map(|()| gate)
    }

    /// Like `hold_index`, but returns `None` instead of waiting or failing.
    pub(super) fn try_hold_index(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.index_gate
            .try_read()
            .ok()
            .filter(|_| self.check_healthy().is_ok())
    }
}
