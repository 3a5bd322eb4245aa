//! openraft's state machine: applies committed entries to the store and acknowledges writes.
//!
//! Invariants:
//! - Each chunk updates the store, then publishes the applied index, then sends the responses. An
//!   acknowledged write is therefore visible to every later read.
//! - When the write buffer is full, apply waits until a flush has freed some of it.
//! - A store fault stops the node and is never returned as an outcome.
//! - Potentially slow entries are applied on an executor, so they cannot stall heartbeats.

use std::sync::Arc;
use std::time::Duration;
use std::{io, vec};

use futures::future::Either;
use futures::{Stream, TryStreamExt};
use hstore_core::auth::Auth;
use hstore_core::codec::BatchSummary;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::membership::Membership;
use hstore_core::outcome::Outcome;
use hstore_core::settings::Settings;
use hstore_core::trust::TrustDocument;
use hstore_core::version::ClusterVersion;
use hstore_storage::store::{ApplyItem, Store, StoreFault};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use super::hold::ApplyHold;
use super::lease_clock::LeaseClock;
use super::local_outcomes::LocalOutcomes;
use super::reply_budget::ReplyBudget;
use super::snapshot_builder::Builder;
use crate::env::Executor;
use crate::error::Halt;
use crate::raft::applied::AppliedState;
use crate::raft::codec::{self, Body};
use crate::raft::fence::Fence;
use crate::raft::log::entries::{Log, is_placeholder};
use crate::raft::snapshot::{Snapshot, SnapshotData, SnapshotFiles};
use crate::raft::types::{
    Entry, Meta, RaftLogId, StoredMembership, TypeConfig, core_log_id, core_membership,
    core_membership_at, raft_log_id, stored_membership,
};
use crate::runtime::Shutdown;
use crate::trace::Timeline;

/// The maximum number of entries applied before responses are sent and other tasks can run.
const CHUNK_ENTRIES_MAX: usize = 64;

/// A chunk also ends once its commands have loaded this much, which their outcomes and writes hold.
const CHUNK_LOADED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// etcd's threshold for a slow apply.
const SLOW_CHUNK: Duration = Duration::from_millis(100);

/// How often apply checks a full write buffer.
const FLUSH_POLL: Duration = Duration::from_millis(5);

type Flush = oneshot::Receiver<Result<(), StoreFault>>;

pub(crate) struct StateMachine {
    pub(in crate::raft) store: Arc<Store>,
    pub(in crate::raft) snapshots: SnapshotFiles,
    pub(in crate::raft) flusher: Executor,
    /// The last flush that apply started, unless it has seen the result.
    pub(in crate::raft) flush: Option<Flush>,
    pub(in crate::raft) hold: Arc<ApplyHold>,
    pub(in crate::raft) fence: Fence,
    /// Applies entries that may touch any number of keys.
    pub(in crate::raft) executor: Executor,
    pub(in crate::raft) log: Log,
    /// Entries up to this term were proposed before this process started.
    pub(in crate::raft) start_term: Term,
    pub(in crate::raft) applied: watch::Sender<AppliedState>,
    pub(in crate::raft) settings: watch::Sender<Arc<Settings>>,
    pub(in crate::raft) trust: watch::Sender<TrustDocument>,
    pub(in crate::raft) auth: watch::Sender<Arc<Auth>>,
    pub(in crate::raft) replies: ReplyBudget,
    pub(in crate::raft) outcomes: LocalOutcomes,
    pub(in crate::raft) clock: LeaseClock,
    pub(in crate::raft) node: NodeId,
    pub(in crate::raft) shutdown: Shutdown,
    pub(in crate::raft) timeline: Timeline,
}

impl StateMachine {
    /// Applies the entries before `end` that openraft has not passed; see `Log::entries_stream`.
    async fn apply_from_log(&mut self, end: u64) -> io::Result<()> {
        while self.next_index() < end && !self.hold.is_active() {
            let entries = self.log.read(self.next_index(), end).await?;
            self.apply_all(entries.into_iter().map(|entry| (entry, None)).collect())
                .await?;
        }
        Ok(())
    }

    fn next_index(&self) -> u64 {
        self.applied.borrow().last.map_or(0, |id| id.index.0 + 1)
    }

    async fn apply_all(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let mut rest = entries.into_iter();
        while rest.len() > 0 {
            self.apply_chunk(&mut rest).await?;
            if rest.len() > 0 {
                // Let the callers take their outcomes.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Applies at least one entry of `chunk`, and sends the responses.
    async fn apply_chunk(
        &mut self,
        chunk: &mut vec::IntoIter<EntryResponder<TypeConfig>>,
    ) -> io::Result<()> {
        let started_at = Instant::now();
        self.flush_if_full().await?;
        let mut responses = Vec::with_capacity(chunk.len().min(CHUNK_ENTRIES_MAX));
        let mut last = None;
        let mut own = true;
        let loaded_before = self.store.loaded_bytes();
        for (entry, responder) in chunk.take(CHUNK_ENTRIES_MAX) {
            let id = core_log_id(&entry.log_id);
            if self.hold.entry == Some(id.index) {
                let is_given_up =
                    || self.fence.reason().is_some() || self.shutdown.reason().is_some();
                self.hold.wait(&self.store, is_given_up).await;
            }
            if self.hold.is_active() {
                // This replica is given up, but openraft must keep tracking the leader.
                continue;
            }
            // Equal states follow from equal entries only if each is applied once, and in order.
            // The log has no gaps, and `apply_from_log` supplies those that openraft leaves out.
            assert!(
                last.is_none_or(|last: LogIndex| last.0 + 1 == id.index.0),
                "entries are applied in the order of the log"
            );
            let is_own = id.leader == self.node && id.term > self.start_term;
            own &= is_own || !matches!(entry.payload, EntryPayload::Normal(_));
            self.timeline.committed(id.index);
            last = Some(id.index);
            let mut outcomes = self.apply_one(entry).await?;
            let responder = responder.map(Either::Left);
            let loaded = self.store.loaded_bytes() - loaded_before;
            let responder = responder.or_else(|| self.outcomes.take(id).map(Either::Right));
            if let Some(responder) = responder {
                if loaded > 0 {
                    self.replies.charge(&mut outcomes);
                }
                responses.push((responder, outcomes));
            }
            if loaded > CHUNK_LOADED_BYTES_MAX || self.store.needs_flush() {
                break;
            }
        }
        if started_at.elapsed() > SLOW_CHUNK {
            self.applied.send_if_modified(|applied| {
                applied.slow_chunks += 1;
                false
            });
        }
        // A read that begins after a response waits for an index that covers the write. Publishing
        // that index first means that the read is never released against an older store.
        let current = self.applied.borrow().membership.log_id;
        let (applied, membership) = self.store.applied_since(current);
        self.publish(applied, membership, own);
        if let Some(last) = last {
            assert_eq!(
                applied.map(|id| id.index),
                Some(last),
                "a write is visible before its response"
            );
            self.timeline.applied(last);
        }
        for (responder, outcomes) in responses {
            match responder {
                Either::Left(proposer) => proposer.send(outcomes),
                Either::Right(forwarder) => drop(forwarder.send(outcomes)),
            }
        }
        Ok(())
    }

    async fn apply_one(&self, entry: Entry) -> io::Result<Vec<Outcome>> {
        let id = core_log_id(&entry.log_id);
        let item = match entry.payload {
            EntryPayload::Blank => ApplyItem::Blank,
            EntryPayload::Normal(payload) => match codec::decode_body(&payload.bytes) {
                Ok(Body::Batch(batch)) => ApplyItem::Batch(batch),
                Ok(Body::ClusterVersion(version)) => {
                    return self.apply_cluster_version(id, version).map(|()| Vec::new());
                }
                Ok(Body::Blank | Body::Membership(_)) | Err(_) => {
                    let message = format!("log entry {} is not a batch", id.index);
                    return Err(self.shutdown.fail(ErrorCode::DataCorrupt, &message));
                }
            },
            EntryPayload::Membership(membership) => {
                let membership = core_membership_at(Some(id), &membership);
                self.record_removed(&membership);
                ApplyItem::Membership(membership)
            }
        };
        let summary = match &item {
            ApplyItem::Batch(bytes) => BatchSummary::from_encoded(bytes.clone()),
            ApplyItem::Blank | ApplyItem::Membership(_) => BatchSummary::default(),
        };
        // Other members execute this command, so refusing or skipping it would diverge from them.
        if summary.needs_newer_version {
            return Err(self.outdated(id));
        }
        if summary.changes_auth {
            // Other nodes can commit an entry before it is durable here. `recovery` relies on
            // finding every applied authentication change in the local log.
            self.log.writer().durable().await?;
        }
        let applied = if summary.is_broad {
            let store = Arc::clone(&self.store);
            self.executor
                .run(move || store.apply_broad_entry(id, item))
                .await?
        } else {
            self.store.apply(id, item)
        };
        if applied.as_ref().is_err_and(StoreFault::is_damage) {
            self.hold.failed_entry.get_or_init(|| id.index);
        }
        if summary.changes_trust && applied.is_ok() {
            self.publish_trust();
        }
        if summary.changes_auth && applied.is_ok() {
            self.auth.send_replace(self.store.auth());
        }
        // A fault is local to this disk. As an outcome, it would differ between the members.
        applied.map_err(|fault| self.shutdown.store_failed(&self.store, &fault))
    }

    fn apply_cluster_version(&self, id: LogId, version: ClusterVersion) -> io::Result<()> {
        if version > ClusterVersion::SUPPORTED {
            return Err(self.outdated(id));
        }
        let applied = self.store.apply_cluster_version(id, version);
        applied.map_err(|fault| self.shutdown.store_failed(&self.store, &fault))
    }

    /// Stops the node: skipping the entry would make this replica diverge.
    fn outdated(&self, id: LogId) -> io::Error {
        let halt = Halt::Outdated(id.index);
        self.shutdown.halt(halt.clone());
        io::Error::other(halt)
    }

    /// Records the members that `next` removes. Subscribers are notified only once `next` is
    /// applied.
    fn record_removed(&self, next: &Membership) {
        let (_last, current) = self.store.applied();
        let members = current.members.into_keys();
        let removed = members.filter(|node| !next.members.contains_key(node));
        self.applied.send_if_modified(|applied| {
            applied.removed.extend(removed);
            false
        });
    }

    /// Waits until the write buffer is below its limit. A flush drains it in steps, and takes
    /// seconds to finish on a busy disk.
    async fn flush_if_full(&mut self) -> io::Result<()> {
        while self.store.needs_flush() {
            let mut flush = match self.flush.take() {
                Some(flush) => flush,
                None => self.start_flush()?,
            };
            let Ok(flushed) = timeout(FLUSH_POLL, &mut flush).await else {
                self.flush = Some(flush);
                continue;
            };
            let flushed = flushed.map_err(io::Error::other)?;
            flushed.map_err(|fault| self.shutdown.store_failed(&self.store, &fault))?;
        }
        Ok(())
    }

    fn start_flush(&self) -> io::Result<Flush> {
        let store = self.store.clone();
        let (tx, rx) = oneshot::channel();
        // If the result is never read, a fault fails the next apply.
        self.flusher.submit(move || drop(tx.send(store.flush())))?;
        Ok(rx)
    }

    /// Publishes the trust document. Like the settings, it must precede the applied index.
    fn publish_trust(&self) {
        let trust = self.store.trust();
        self.trust.send_if_modified(|current| {
            let changed = current.version != trust.version;
            *current = trust;
            changed
        });
    }

    /// Publishes the applied state. `membership` is set if it may have changed, and `own` is true
    /// if no other process timestamped any of the entries.
    fn publish(&self, last: Option<LogId>, membership: Option<Membership>, own: bool) {
        let before = self.applied.borrow().last;
        assert!(
            before <= last,
            "the applied entry goes back from {before:?} to {last:?}"
        );
        if let Some(membership) = &membership {
            assert!(
                membership.log_id <= last,
                "the applied membership is that of an applied entry"
            );
        }
        let (time, next_expiry) = self.store.lease_clock();
        self.clock.on_apply(time, own, next_expiry);
        // Publish the settings first. Otherwise, a read woken by the applied index could miss an
        // acknowledged settings change.
        let settings = self.store.settings();
        self.settings.send_if_modified(|current| {
            let changed = !Arc::ptr_eq(current, &settings);
            if changed {
                *current = settings;
            }
            changed
        });
        self.applied.send_modify(|applied| {
            applied.last = last;
            if let Some(membership) = membership
                && *applied.membership != membership
            {
                applied.membership = Arc::new(membership);
            }
        });
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let (last, membership) = self.store.applied();
        Ok((last.map(raft_log_id), stored_membership(&membership)?))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut passed = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let next = self.next_index() + passed.len() as u64;
            let end = if is_placeholder(&entry) {
                index + 1
            } else {
                index
            };

            if next < end {
                self.apply_all(std::mem::take(&mut passed)).await?;
                self.apply_from_log(end).await?;
            }
            if !is_placeholder(&entry) {
                passed.push((entry, responder));
            }
        }
        self.apply_all(passed).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        // There is nothing to snapshot before the first apply. openraft forces a snapshot only
        // after a purge, which itself requires one.
        if !force && self.store.applied().0.is_none() {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            store: self.store.clone(),
            snapshots: self.snapshots.clone(),
            log: self.log.writer().clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: SnapshotData) -> io::Result<()> {
        self.record_removed(&core_membership(&meta.last_membership));
        self.snapshots.install(snapshot).await?;
        self.log.writer().repeat_state();
        let (last, membership) = self.store.applied();
        if last.map(raft_log_id) != meta.last_log_id {
            let message = format!(
                "expected the snapshot to end at {:?}, but it ends at {last:?}",
                meta.last_log_id
            );
            return Err(self.shutdown.fail(ErrorCode::DataCorrupt, &message));
        }
        self.publish_trust();
        self.auth.send_replace(self.store.auth());
        self.publish(last, Some(membership), false);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.current()
    }
}

pub(in crate::raft) type OpenRaft = openraft::Raft<TypeConfig, StateMachine>;
