//! The registry of a node's watchers and their progress, behind a single lock.
//!
//! All operations are short and in memory. The tail and catch-up tasks read history and pass it in.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use hstore_core::capacity::{self, Usage};
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_storage::store::{HistoryRead, Store};
use tokio::sync::Notify;

use super::large::LargeRevision;
use super::limits::WatchLimits;
use super::outbox::Outbox;
use super::state::{CatchUpBatch, State, Status, Stream};
use super::sweep::Tick;
use super::types::{CancelReason, Delivery, WatchId, WatchRefusal, WatchRequest, WatcherKey};
use crate::error::NodeError;
use crate::status::WatchStatus;
use crate::sync::Mutex;

/// The number of watchers that closing a stream removes at once. Many streams may close together.
const CLOSE_SLICE_LEN: usize = 8;

/// The watches of a node.
pub(crate) struct Hub {
    state: Mutex<State>,
    /// Held while waiting for `state`, so that a sweep cannot retake it ahead of another thread.
    queue: Mutex<()>,
    store: Arc<Store>,
    limits: WatchLimits,
    queued_bytes: Arc<AtomicUsize>,
    pub(super) wake_tail: Notify,
    pub(super) wake_catch_up: Notify,
}

impl Hub {
    pub(crate) fn new(store: Arc<Store>, limits: WatchLimits) -> Hub {
        Hub {
            state: Mutex::default(),
            queue: Mutex::default(),
            store,
            limits,
            queued_bytes: Arc::default(),
            wake_tail: Notify::new(),
            wake_catch_up: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let _next = self.queue.lock();
        self.state.lock()
    }

    pub(super) fn limits(&self) -> &WatchLimits {
        &self.limits
    }

    /// Returns whether half the budget is in use. Sending a part takes further copies of it.
    pub(super) fn is_memory_low(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) >= self.limits.node_bytes_max / 2
    }

    /// Opens a stream and returns its ID and outbox. Fails if there are too many streams.
    pub(super) fn open_stream(&self) -> Result<(u64, Arc<Outbox>), NodeError> {
        let mut state = self.lock();
        if state.streams.len() >= self.limits.streams_max {
            return Err(NodeError::Overloaded);
        }
        let id = state.allocate_number();
        let outbox = Arc::new(Outbox::new(self.limits, self.queued_bytes.clone()));
        if state.is_closed {
            outbox.close();
        }
        let stream = Stream::new(outbox.clone());
        state.streams.insert(id, stream);
        Ok((id, outbox))
    }

    /// Closes a stream and begins to remove its watches.
    pub(super) fn close_stream(&self, stream: u64) {
        let mut state = self.lock();
        state.progress_requests.remove(&stream);
        let closed = state.streams.remove(&stream);
        state.sweeps.closed.insert(stream);
        state.sweep_closed(CLOSE_SLICE_LEN);
        if !state.sweeps.closed.is_empty() {
            self.wake_tail.notify_one();
        }
        drop(state);
        if let Some(stream) = closed {
            stream.outbox.close();
        }
    }

    /// Creates a watch and queues the confirmation or rejection on its stream.
    pub(super) fn create(&self, stream: u64, request: WatchRequest) {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        // Read under the lock, so that no later revision is missed.
        let revision = self.store.revision();
        // The client of a skipped revision has followed a history that was lost.
        let gap_end = self.store.revision_gaps().end_of(request.start);
        let compacted = gap_end.unwrap_or_else(|| self.store.compacted());
        // The old watches of a client that reconnects must not count against its new ones.
        state.sweep_closed(1);
        let watches = state.watchers.len();
        let auth = state.auth.clone();
        let Some(entry) = state.streams.get_mut(&stream) else {
            return;
        };
        let authorized = auth.map_or(Ok(()), |auth| {
            auth.check_read(&request.principal, &request.keys)
        });
        let admitted = authorized
            .map_err(WatchRefusal::Denied)
            .and_then(|()| entry.admit(&request, watches, &self.limits));
        let outbox = &entry.outbox;
        let id = match admitted {
            Ok(id) => id,
            Err(refusal) => return outbox.push_control(Delivery::Refused { refusal, revision }),
        };
        outbox.push_control(Delivery::Created { id, revision });
        let is_compacted = request.start > Revision(0) && request.start < compacted;
        if is_compacted && !Bug::WatchCompactedSkipped.is_enabled() {
            let reason = CancelReason::Compacted { compacted };
            outbox.push_control(Delivery::Canceled {
                id,
                reason,
                revision,
            });
            return;
        }
        let from = match request.start {
            Revision(0) => revision.next(),
            start if Bug::WatchBeginsEarly.is_enabled() => start.min(revision.next()),
            start if Bug::WatchCompactedSkipped.is_enabled() => start.max(compacted),
            start => start,
        };
        state.register(stream, id, request, from, revision);
        drop(state);
        self.wake_tail.notify_one();
        self.wake_catch_up.notify_one();
    }

    /// Cancels a watch, if it exists.
    pub(super) fn cancel(&self, stream: u64, id: WatchId) {
        let mut state = self.lock();
        let entry = state.streams.get(&stream);
        if let Some(&key) = entry.and_then(|entry| entry.ids.get(&id)) {
            state.cancel(key, CancelReason::Requested, self.store.revision());
        }
    }

    /// Requests a progress notification, which is sent once all of the stream's watches have caught
    /// up.
    pub(super) fn request_progress(&self, stream: u64) {
        let mut state = self.lock();
        // Without a watch there is no progress, as in etcd.
        let entry = state.streams.get(&stream);
        if entry.is_some_and(|entry| !entry.ids.is_empty()) {
            let revision = self.store.revision();
            state.progress_requests.insert(stream, revision);
        }
        drop(state);
        self.wake_tail.notify_one();
    }

    /// Resumes blocked watchers whose queues have capacity again.
    pub(super) fn resume(&self, watchers: &[WatcherKey]) {
        let mut state = self.lock();
        let revision = self.store.revision();
        for key in watchers {
            state.resume(*key, revision);
        }
        drop(state);
        self.wake_catch_up.notify_one();
        self.wake_tail.notify_one();
    }

    pub(crate) fn has_watchers(&self) -> bool {
        !self.lock().watchers.is_empty()
    }

    /// Cancels watches that lost read permission, if permissions have changed since the last call.
    ///
    /// A record never becomes visible before the permission changes that precede it. Calling this
    /// between reading history and delivering it therefore prevents unauthorized events.
    fn recheck_permissions(&self, state: &mut State) {
        let auth = self.store.auth();
        let known = state.auth.as_ref();
        if known.is_some_and(|known| Arc::ptr_eq(known, &auth)) {
            return;
        }
        let revision = self.store.revision();
        state.auth = Some(auth);
        if !Bug::WatchOutlivesItsRights.is_enabled() {
            state.sweeps.permissions = Some(WatcherKey::default());
            state.sweep_permissions(self.limits.slice_len, revision);
            if state.sweeps.permissions.is_some() {
                self.wake_tail.notify_one();
            }
        }
    }

    pub(super) fn has_sweeps(&self) -> bool {
        !self.lock().sweeps.is_empty()
    }

    /// Advances the unfinished sweeps by one slice. Returns false if there were none.
    pub(super) fn sweep(&self) -> bool {
        let mut state = self.lock();
        let has_sweeps = !state.sweeps.is_empty();
        if has_sweeps {
            state.sweep(self.limits.slice_len, self.store.revision());
        }
        has_sweeps
    }

    /// Returns the revision that the tail must read next, or `None` if all live watchers are up to
    /// date or the last chunk is still being published.
    pub(super) fn next_tail_revision(&self) -> Option<Revision> {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        if state.sweeps.is_publishing() {
            return None;
        }
        let next = self.store.revision().next();
        if state.live.is_empty() {
            state.cursor = next;
        }
        if state.cursor < next {
            return Some(state.cursor);
        }
        state.report_progress();
        None
    }

    /// Delivers the history that the tail read at `from` to the live watchers.
    pub(super) fn publish(&self, from: Revision, history: HistoryRead) {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        // All live watchers left during the read, and the cursor skipped ahead.
        if state.cursor != from {
            return;
        }
        match history {
            HistoryRead::Chunk(chunk) => state.publish(chunk),
            HistoryRead::Compacted(compacted) => state.skip_compacted(compacted),
        }
        state.sweep(self.limits.slice_len, self.store.revision());
    }

    /// Like `publish`, for a large revision.
    pub(super) fn publish_large(&self, large: Arc<LargeRevision>) {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        if state.cursor == large.revision {
            state.cursor = large.revision.next();
            state.sweeps.large = Some((large, WatcherKey::default()));
        }
    }

    /// Like `deliver`, for a large revision.
    pub(super) fn deliver_large(&self, batch: &CatchUpBatch, large: &Arc<LargeRevision>) {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        for &key in &batch.watchers {
            if state.enqueue_large(key, large, Status::Behind) == Some(false) {
                state.detach(key);
                state.resume_after(key, large.revision, self.store.revision());
            }
        }
        self.wake_tail.notify_one();
    }

    /// Resumes a watcher that has received a large revision.
    pub(super) fn finish_large(&self, key: WatcherKey, large: Revision) {
        self.lock().resume_after(key, large, self.store.revision());
        self.wake_catch_up.notify_one();
        self.wake_tail.notify_one();
    }

    /// Removes a watcher whose stream reports the cancellation itself.
    pub(super) fn remove(&self, key: WatcherKey) {
        self.lock().remove(key);
        self.wake_tail.notify_one();
    }

    /// Returns the largest number of watchers of one event in the last chunk, and resets it.
    pub(super) fn take_fan_out(&self) -> usize {
        std::mem::take(&mut self.lock().fan_out)
    }

    pub(super) fn next_catch_up(&self) -> Option<CatchUpBatch> {
        self.lock().next_catch_up()
    }

    /// Gives the next watcher its turn after the read for `batch` has failed.
    pub(super) fn postpone(&self, batch: &CatchUpBatch) {
        self.lock().postpone(batch);
    }

    /// Delivers the history read for a catch-up batch.
    pub(super) fn deliver(&self, batch: &CatchUpBatch, history: HistoryRead) {
        let mut state = self.lock();
        self.recheck_permissions(&mut state);
        let revision = self.store.revision();
        match history {
            HistoryRead::Chunk(chunk) => state.deliver(batch, &chunk, revision),
            HistoryRead::Compacted(compacted) => state.cancel_compacted(batch, compacted, revision),
        }
        drop(state);
        self.wake_tail.notify_one();
    }

    /// Sends periodic progress notifications to watchers that have been idle since the last call.
    pub(super) fn tick(&self) {
        let mut state = self.lock();
        state.sweeps.tick.get_or_insert_default();
        state.sweep(self.limits.slice_len, self.store.revision());
    }

    /// Starts a round of progress notifications for every watcher that has asked for them.
    /// Returns the revision that they will report at least.
    pub(super) fn notify_all(&self) -> Revision {
        let mut state = self.lock();
        state.sweeps.tick.insert(Tick::default()).notifies_all = true;
        Revision(state.cursor.0 - 1)
    }

    /// Closes all current and future streams.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        for stream in state.streams.values() {
            stream.outbox.close();
        }
    }

    /// Returns the number of streams, watches and queued bytes.
    pub(crate) fn stats(&self) -> WatchStatus {
        let state = self.lock();
        WatchStatus {
            streams: state.streams.len(),
            watches: state.watchers.len(),
            waiting_bytes: self.queued_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns the number of index nodes visited to match events to watchers.
    #[cfg(test)]
    pub(super) fn nodes_visited(&self) -> u64 {
        self.lock().nodes_visited
    }

    pub(crate) fn usage(&self) -> [Usage; 3] {
        let stats = self.stats();
        let limits = &self.limits;
        [
            capacity::WATCHES.usage(stats.watches, limits.watches_max),
            capacity::WATCH_STREAMS.usage(stats.streams, limits.streams_max),
            capacity::WATCH_EVENTS.usage(stats.waiting_bytes, limits.node_bytes_max),
        ]
    }
}
