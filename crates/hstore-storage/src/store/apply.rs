//! Applies committed log entries by running the state machine against the index.
//!
//! Invariants:
//! - Entries are applied in order, without gaps.
//! - An entry becomes visible atomically: reads stop at `revision`, which is updated last.
//! - A fault during an entry fails the store. The state machine is then ahead of the visible state,
//!   and only a restart can recover.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hstore_core::auth::{NAME_BYTES_MAX, Principal};
use hstore_core::command::{Command, Proposal};
use hstore_core::stamp::Stamp;

use hstore_core::codec::Batch;
use hstore_core::id::{LogId, LogIndex, Revision};
use hstore_core::injected_bugs::Bug;
use hstore_core::key::KeyRange;
use hstore_core::machine::{EXPIRED_LEASES_MAX, Machine, View};
use hstore_core::outcome::Outcome;
use hstore_core::record::{Meta, Position, Record};
use hstore_core::version::ClusterVersion;

use super::{ApplyItem, KeyCounts, LeaseEnd, NOT_POISONED, Store, StoreFault};
use crate::segment::SegmentWriter;
use crate::slab::Slab;
use crate::write_buffer::RECORD_OVERHEAD_BYTES;

impl Store {
    /// Applies a log entry and returns one outcome per proposal. Must not be called concurrently.
    ///
    /// Accesses the disk only when a command reads a value that is not in memory.
    pub fn apply(&self, id: LogId, item: ApplyItem) -> Result<Vec<Outcome>, StoreFault> {
        self.apply_with(id, item, None)
    }

    /// Like [`Store::apply`], for an entry that may delete any number of keys. Tombstones that
    /// do not fit in the write buffer are written to disk while the entry is being applied.
    pub fn apply_broad_entry(
        &self,
        id: LogId,
        item: ApplyItem,
    ) -> Result<Vec<Outcome>, StoreFault> {
        if self.tombstone_bytes_max(&item) <= self.setup.limits.write_buffer_bytes_max as u64 {
            return self.apply(id, item);
        }
        // The lock is held until the flush, so that no saved state lists part of the entry's blocks.
        self.with_writer(|writer| {
            let outcomes = self.apply_with(id, item, Some(writer))?;
            self.flush_locked(writer).map(|_state| outcomes)
        })
    }

    /// Returns the most memory that the entry's deletions of stored keys take in the write buffer.
    fn tombstone_bytes_max(&self, item: &ApplyItem) -> u64 {
        let ApplyItem::Batch(bytes) = item else {
            return 0;
        };
        let Batch { time, proposals } = Batch::decode(bytes.clone()).unwrap_or_default();
        let deleted = |command: &Command| KeyCounts::new(self, &Principal::Node, command).deleted;
        let keys = proposals
            .into_iter()
            .flat_map(Proposal::decode)
            .map(|proposal| {
                if proposal.command != Command::ExpireLeases {
                    return deleted(&proposal.command);
                }
                let machine = self.lock_machine();
                let due = machine.leases_due(time).take(EXPIRED_LEASES_MAX);
                due.map(|lease| self.read().index.count_attached(lease, &[]))
                    .sum()
            });
        let keys: u64 = keys.sum();
        let index = &self.read().index;
        keys.min(index.live_keys()) * (RECORD_OVERHEAD_BYTES + index.key_bytes_max) as u64
    }

    fn apply_with(
        &self,
        id: LogId,
        item: ApplyItem,
        writer: Option<&mut SegmentWriter>,
    ) -> Result<Vec<Outcome>, StoreFault> {
        self.check_healthy()?;
        let mut machine = self.lock_machine();
        self.check_order(id)?;
        let result = self.apply_next(&mut machine, id, item, writer);
        self.record_failure(result)
    }

    /// Returns the total size of the stored values that applied commands have loaded. It shows how
    /// much memory their outcomes and writes take beyond the size of the entries.
    pub fn loaded_bytes(&self) -> u64 {
        self.loaded_bytes.load(Ordering::Relaxed)
    }

    /// Applies a log entry that raises the cluster version.
    pub fn apply_cluster_version(
        &self,
        id: LogId,
        version: ClusterVersion,
    ) -> Result<(), StoreFault> {
        self.check_healthy()?;
        let mut machine = self.lock_machine();
        self.check_order(id)?;
        machine.raise_cluster_version(version);
        let mut shared = self.write();
        shared.applied = Some(id);
        shared.recent_hashes.push(id.index, machine.state_hash());
        shared.cluster_version = machine.cluster_version();
        Ok(())
    }

    /// Returns the cluster version as of the last applied entry.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.read().cluster_version
    }

    pub(super) fn check_order(&self, id: LogId) -> Result<(), StoreFault> {
        let shared = self.read();
        if shared.engine.is_none() {
            return Err(StoreFault::Closed);
        }
        match shared.applied {
            Some(applied) if applied.index.0.checked_add(1) != Some(id.index.0) => {
                Err(StoreFault::OutOfOrder {
                    applied: applied.index,
                    found: id.index,
                })
            }
            _ => Ok(()),
        }
    }

    fn apply_next(
        &self,
        machine: &mut Machine,
        id: LogId,
        item: ApplyItem,
        writer: Option<&mut SegmentWriter>,
    ) -> Result<Vec<Outcome>, StoreFault> {
        let mut outcomes = Vec::new();
        let mut membership = None;
        match item {
            ApplyItem::Blank => {}
            ApplyItem::Membership(new) => {
                machine.apply_membership(&new);
                membership = Some(new);
            }
            ApplyItem::Batch(bytes) => {
                let mut slab = self.slab.lock().expect(NOT_POISONED);
                let time_ms = Batch::times(&bytes).map(|it| machine.advance_stamp_clock(it));
                let mut view = ApplyView::new(self, &mut slab, writer, time_ms);
                outcomes = apply_batch(machine, &mut view, id.index, bytes)?;
                self.check_healthy()?;
                let loaded = machine.loaded_bytes(id.index);
                if loaded > 0 {
                    self.loaded_bytes
                        .fetch_add(loaded as u64, Ordering::Relaxed);
                }
            }
        }
        let mut shared = self.write();
        shared.applied = Some(id);
        shared.revision = machine.revision();
        if shared.compacted != machine.compacted() {
            shared.compacted = machine.compacted();
            shared.gaps.clone_from(machine.revision_gaps());
        }
        shared.state_hash = machine.state_hash();
        shared.recent_hashes.push(id.index, machine.state_hash());
        if !Arc::ptr_eq(&shared.auth, machine.auth()) {
            shared.auth = Arc::clone(machine.auth());
        }
        if !Arc::ptr_eq(&shared.settings, machine.settings()) {
            shared.settings = Arc::clone(machine.settings());
        }
        shared.lease_clock = machine.lease_clock();
        shared.lease_count = machine.lease_count();
        shared.least_memory = machine.least_memory();
        shared.stamp_clock = machine.stamp_clock();
        shared.clock_history.copy_from(machine.clock_history());
        shared.next_lease_end = machine.next_lease_end();
        if shared.notices_version != machine.notices_version() {
            shared.notices = Arc::new(machine.notices());
            shared.trust = machine.trust().clone();
            shared.topology = Arc::clone(machine.topology());
            shared.functions = Arc::clone(machine.functions());
            shared.notices_version = machine.notices_version();
        }
        if let Some(membership) = membership {
            shared.membership = membership;
        }
        Ok(outcomes)
    }
}

fn apply_batch(
    machine: &mut Machine,
    view: &mut ApplyView<'_>,
    index: LogIndex,
    bytes: Bytes,
) -> Result<Vec<Outcome>, StoreFault> {
    let proposals = match Batch::decode(bytes) {
        Ok(batch) => {
            machine.advance(batch.time);
            batch.proposals
        }
        // Treat a malformed batch as one empty proposal, which every node rejects identically.
        Err(_) => vec![Bytes::new()],
    };
    let mut outcomes = Vec::with_capacity(proposals.len());
    for proposal in &proposals {
        outcomes.push(machine.apply(view, index, proposal)?);
    }
    if Bug::OutcomesOutOfOrder.is_enabled() {
        outcomes.reverse();
    }
    Ok(outcomes)
}

/// The state machine's view of the store. It sees its own writes immediately, at revisions not yet
/// visible to readers.
pub(super) struct ApplyView<'s> {
    store: &'s Store,
    slab: &'s mut Slab,
    /// If set, it receives the write buffer whenever that is full.
    writer: Option<&'s mut SegmentWriter>,
    /// The stamp of the current command.
    stamp: Stamp,
    /// Whether that command's tombstones are due to the end of a lease.
    ends_lease: Cell<bool>,
}

impl<'s> ApplyView<'s> {
    pub(super) fn new(
        store: &'s Store,
        slab: &'s mut Slab,
        writer: Option<&'s mut SegmentWriter>,
        time_ms: Option<u64>,
    ) -> ApplyView<'s> {
        let stamp = Stamp {
            time_ms: time_ms.unwrap_or(0),
            ..Stamp::default()
        };
        ApplyView {
            store,
            slab,
            writer,
            stamp,
            ends_lease: Cell::default(),
        }
    }

    /// Returns false if the store has failed. The rest of the entry need not be applied then.
    fn make_room(&mut self) -> bool {
        let store = self.store;
        self.writer.as_mut().is_none_or(|writer| {
            store.check_healthy().is_ok()
                && (!store.needs_flush() || store.record_failure(store.spill(writer)).is_ok())
        })
    }
}

impl View for ApplyView<'_> {
    type Fault = StoreFault;

    fn get(&self, key: &[u8], at: Revision) -> Option<Meta> {
        self.store.get_meta(key, at)
    }

    fn scan(
        &self,
        keys: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        self.store.scan_metas(keys, at, visit);
    }

    fn scan_written(
        &self,
        keys: &KeyRange,
        since: Revision,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        if since == Revision(0) {
            // This also skips whole subtrees of deleted keys.
            return self.scan(keys, at, visit);
        }
        self.store.scan_written(keys, since, at, visit);
    }

    fn count(&self, keys: &KeyRange, at: Revision) -> u64 {
        self.store.count_keys(keys, at)
    }

    fn attached(&self, lease: i64) -> Vec<Bytes> {
        self.store.attached_keys(lease)
    }

    fn attached_from(&self, lease: i64, from: &[u8], limit: usize) -> Vec<Bytes> {
        self.store.attached_from(lease, from, limit)
    }

    fn begin_command(&mut self, principal: &Principal) {
        (self.ends_lease, self.stamp.is_lease_end) = Default::default();
        self.stamp.user = match principal {
            // No user has a longer name.
            Principal::User(user)
                if self.stamp.time_ms > 0 && user.name.len() <= NAME_BYTES_MAX =>
            {
                Some(user.name.clone())
            }
            _ => None,
        };
    }

    fn ends_lease(&self, lease: i64, revision: Revision, revoked_by: Option<&Principal>) {
        self.ends_lease.set(self.stamp.time_ms > 0);
        if let Some(observer) = &*self.store.lease_observer.lock().expect(NOT_POISONED) {
            observer(
                self.store,
                &LeaseEnd {
                    lease,
                    revision,
                    revoked_by,
                },
            );
        }
    }

    fn value(&self, _key: &[u8], meta: &Meta) -> Result<Bytes, StoreFault> {
        let position = meta.position();
        self.store.value(position)?.ok_or_else(|| {
            StoreFault::damaged(format!("no block contains the record at {position:?}"))
        })
    }

    fn delete_range(&mut self, keys: &KeyRange, mut next: Position) -> Option<Position> {
        let mut from = Some(keys.start().clone());
        while let Some(start) = from
            && self.make_room()
        {
            let shared = &mut *self.store.write();
            from = shared
                .index
                .delete_leaf(keys, &start, &mut next, |key, meta, replaced| {
                    let value = Bytes::new();
                    shared
                        .write_buffer
                        .push(Record { key, value, meta }, Some(replaced));
                    shared.write_buffer.stamp(meta.mod_revision, &self.stamp);
                });
        }
        Some(next)
    }

    fn append(&mut self, key: Bytes, value: Bytes, meta: impl FnOnce(Option<Meta>) -> Meta) {
        if !self.make_room() {
            return;
        }
        let (key, value) = self.slab.alloc(&key, &value);
        // Lock per record, so that an entry deleting a million keys does not stall readers.
        let mut shared = self.store.write();
        let (meta, replaced) = shared.index.push(&key, meta);
        shared
            .write_buffer
            .push(Record { key, value, meta }, replaced);
        self.stamp.is_lease_end = meta.is_tombstone() && self.ends_lease.get();
        shared.write_buffer.stamp(meta.mod_revision, &self.stamp);
    }
}
