//! The ordered queue of deliveries for one watch stream.
//!
//! Invariants:
//! - `bytes` is the size of the queued events, and is included in the node's total.
//! - Events are only accepted within the watcher, stream and node limits. An outbox without events
//!   always accepts a delivery, so that slow streams cannot starve it.
//! - A watcher whose events were rejected stays in `blocked` until there is capacity.
//! - Control messages (deliveries other than events) are always accepted. Their number is bounded
//!   by the requests that the client makes while it reads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hstore_core::record::Record;
use tokio::sync::Notify;

use super::large::LargeDelivery;
use super::limits::WatchLimits;
use super::sweep::slice;
use super::types::{Delivery, Event, WatchId, WatcherKey};
use crate::sync::Mutex;

/// The memory used by an event in addition to its key and value.
const EVENT_OVERHEAD_BYTES: usize = size_of::<Event>() + 64;

/// The number of watchers that are unblocked together. If all were, most would be blocked again.
const UNBLOCK_LEN: usize = 256;

/// The capacity that an empty queue retains.
const IDLE_QUEUE_LEN: usize = 64;

pub(super) fn batch_bytes(events: &[Arc<Event>]) -> usize {
    events.iter().map(|event| event_bytes(event)).sum()
}

/// Returns the memory used by an event. The payload counts twice because the event also caches its
/// encoded form.
pub(super) fn event_bytes(event: &Event) -> usize {
    let bytes = |record: &Record| record.key.len() + record.value.len();
    let previous = event.previous().map_or(0, bytes);
    EVENT_OVERHEAD_BYTES + 2 * (bytes(&event.record) + previous)
}

/// Charges memory that a stream holds outside its outbox to the node's total.
pub(super) struct MemoryCharge {
    node_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl MemoryCharge {
    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.node_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.node_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

enum Queued {
    Control(Delivery),
    /// The watcher and size to account for.
    Events(Delivery, WatcherKey, usize),
    /// A watcher has at most one.
    Large(Box<LargeDelivery>),
}

/// The queued events of one watcher.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: usize,
    batches: usize,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Queued>,
    bytes: usize,
    usage: BTreeMap<WatcherKey, Usage>,
    blocked: BTreeSet<WatcherKey>,
    /// Whether a watcher is blocked by the stream or node limit rather than its own.
    was_full: bool,
    /// The round-robin position in `blocked`.
    unblock_next: WatcherKey,
    /// The number of deliveries to remove before more watchers are unblocked.
    unblock_after: usize,
    /// The number of queued control messages.
    control_len: usize,
    is_closed: bool,
}

pub(super) struct Outbox {
    state: Mutex<State>,
    notify: Notify,
    limits: WatchLimits,
    /// The queued bytes across all outboxes of the node.
    node_bytes: Arc<AtomicUsize>,
}

pub(super) enum PopResult {
    /// A delivery, and the watchers that its removal unblocked.
    Delivery(Delivery, Vec<WatcherKey>),
    /// The queue is empty, and these watchers may now fill it.
    Unblocked(Vec<WatcherKey>),
    Large(Box<LargeDelivery>),
    Empty,
    Closed,
}

impl Outbox {
    pub(super) fn new(limits: WatchLimits, node_bytes: Arc<AtomicUsize>) -> Outbox {
        Outbox {
            state: Mutex::default(),
            notify: Notify::new(),
            limits,
            node_bytes,
        }
    }

    pub(super) fn new_charge(&self) -> MemoryCharge {
        MemoryCharge {
            node_bytes: self.node_bytes.clone(),
            bytes: 0,
        }
    }

    pub(super) fn push_control(&self, delivery: Delivery) {
        let mut state = self.state.lock();
        state.control_len += 1;
        state.queue.push_back(Queued::Control(delivery));
        drop(state);
        self.notify.notify_one();
    }

    pub(super) fn push_large(&self, delivery: LargeDelivery) {
        self.state
            .lock()
            .queue
            .push_back(Queued::Large(Box::new(delivery)));
        self.notify.notify_one();
    }

    /// Queues events. If there is no capacity, marks the watcher as blocked and returns false.
    pub(super) fn push_events(
        &self,
        watcher: WatcherKey,
        delivery: Delivery,
        bytes: usize,
    ) -> bool {
        let mut state = self.state.lock();
        let is_full = !self.has_shared_capacity(&state);
        if is_full || !self.has_own_capacity(&state, watcher) {
            state.was_full |= is_full;
            state.blocked.insert(watcher);
            return false;
        }
        state.bytes += bytes;
        self.node_bytes.fetch_add(bytes, Ordering::Relaxed);
        let usage = state.usage.entry(watcher).or_default();
        usage.bytes += bytes;
        usage.batches += 1;
        state
            .queue
            .push_back(Queued::Events(delivery, watcher, bytes));
        drop(state);
        self.notify.notify_one();
        true
    }

    pub(super) fn pop(&self) -> PopResult {
        let mut state = self.state.lock();
        if state.is_closed {
            return PopResult::Closed;
        }
        let Some(queued) = state.queue.pop_front() else {
            if state.was_full && !state.blocked.is_empty() {
                return PopResult::Unblocked(self.unblock_slice(&mut state));
            }
            state.queue.shrink_to(IDLE_QUEUE_LEN);
            return PopResult::Empty;
        };
        match queued {
            Queued::Control(delivery) => {
                state.control_len -= 1;
                PopResult::Delivery(delivery, Vec::new())
            }
            Queued::Events(delivery, watcher, bytes) => {
                state.release(watcher, bytes);
                self.node_bytes.fetch_sub(bytes, Ordering::Relaxed);
                PopResult::Delivery(delivery, self.unblock(&mut state, watcher))
            }
            Queued::Large(large) => PopResult::Large(large),
        }
    }

    /// Unblocks and returns the watchers that have capacity after a delivery for `watcher` was
    /// removed.
    fn unblock(&self, state: &mut State, watcher: WatcherKey) -> Vec<WatcherKey> {
        if state.blocked.is_empty() {
            return Vec::new();
        }
        let is_half_empty = state.bytes <= self.limits.stream_bytes_max / 2;
        state.unblock_after = state.unblock_after.saturating_sub(1);
        let is_due = state.was_full && state.unblock_after == 0;
        if is_due && is_half_empty && self.has_shared_capacity(state) {
            return self.unblock_slice(state);
        }
        let usage = state.usage.get(&watcher).copied().unwrap_or_default();
        let drained = usage.bytes <= self.limits.watch_bytes_max / 2
            && usage.batches <= self.limits.watch_batches_max / 2;
        if !drained || !state.blocked.contains(&watcher) {
            return Vec::new();
        }
        if !self.has_shared_capacity(state) {
            // The watcher is now blocked by the shared limits instead of its own.
            state.was_full = true;
            return Vec::new();
        }
        state.blocked.remove(&watcher);
        vec![watcher]
    }

    /// Unblocks and returns the next watchers that only the shared limits had blocked.
    fn unblock_slice(&self, state: &mut State) -> Vec<WatcherKey> {
        let blocked = &state.blocked;
        let first = state.unblock_next;
        let in_turn = blocked.range(first..).chain(blocked.range(..first));
        let fits = |watcher: &WatcherKey| self.has_own_capacity(state, *watcher);
        let (unblocked, next) = slice(in_turn.copied().filter(fits), UNBLOCK_LEN);
        for watcher in &unblocked {
            state.blocked.remove(watcher);
        }
        state.was_full = next.is_some();
        state.unblock_next = next.unwrap_or_default();
        state.unblock_after = next.map_or(0, |_| UNBLOCK_LEN / 2);
        unblocked
    }

    fn has_own_capacity(&self, state: &State, watcher: WatcherKey) -> bool {
        let usage = state.usage.get(&watcher).copied().unwrap_or_default();
        usage.bytes < self.limits.watch_bytes_max && usage.batches < self.limits.watch_batches_max
    }

    fn has_shared_capacity(&self, state: &State) -> bool {
        state.bytes == 0
            || state.bytes < self.limits.stream_bytes_max
                && self.node_bytes.load(Ordering::Relaxed) < self.limits.node_bytes_max
    }

    /// Stops tracking a removed watcher. Its queued events are still delivered.
    pub(super) fn forget(&self, watcher: WatcherKey) {
        self.state.lock().blocked.remove(&watcher);
    }

    /// Drops the queued cancellation of a watch, if any, because the caller delivers another one.
    pub(super) fn discard_cancellation(&self, watch: WatchId) {
        let mut state = self.state.lock();
        let is_cancellation = |it: &Queued| matches!(it, Queued::Control(Delivery::Canceled { id, .. }) if *id == watch);
        if let Some(position) = state.queue.iter().position(is_cancellation) {
            state.queue.remove(position);
            state.control_len -= 1;
        }
    }

    /// Returns the number of queued control messages.
    pub(super) fn control_len(&self) -> usize {
        self.state.lock().control_len
    }

    /// Waits for a new delivery or for the outbox to close. May wake spuriously.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Closes the outbox and discards its contents.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.queue.clear();
        self.node_bytes.fetch_sub(state.bytes, Ordering::Relaxed);
        state.bytes = 0;
        state.usage.clear();
        drop(state);
        self.notify.notify_one();
    }
}

impl State {
    fn release(&mut self, watcher: WatcherKey, bytes: usize) {
        self.bytes -= bytes;
        if let Some(usage) = self.usage.get_mut(&watcher) {
            usage.bytes -= bytes;
            usage.batches -= 1;
            if usage.batches == 0 {
                self.usage.remove(&watcher);
            }
        }
    }
}
