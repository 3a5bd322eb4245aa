//! Watcher states and the transitions between them.
//!
//! Invariants:
//! - A watcher is in exactly one state: in `live` (all events below `max(cursor, from)` were
//!   queued), in `behind` (all events below `from` were queued), or blocked (like behind, but
//!   tracked by its outbox). For a live watcher, an unfinished sweep counts as done.
//! - `cursor` never exceeds the store's next revision.
//! - A removed watcher is in none of these sets.
//! - A stream's `lagging` is the number of its watchers that are not live.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use hstore_core::auth::Auth;
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use hstore_storage::store::{HistoryChunk, detach};

use super::index::WatcherIndex;
use super::large::{LargeDelivery, LargeRevision};
use super::limits::WatchLimits;
use super::outbox::{Outbox, batch_bytes};
use super::sweep::{FanOut, Sweeps};
use super::types::{
    CancelReason, Delivery, Event, WatchId, WatchRefusal, WatchRequest, WatcherKey,
};

/// The maximum number of watchers that share one history read.
const BATCH_WATCHERS_MAX: usize = 64;

/// A batch of events that watchers can share.
pub(super) type Events = Arc<[Arc<Event>]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Live,
    Behind,
    Blocked,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) id: WatchId,
    request: WatchRequest,
    /// Events below this revision were already queued or were not requested.
    pub(super) from: Revision,
    pub(super) status: Status,
    /// Whether the watcher has had no events since the last tick.
    pub(super) is_idle: bool,
}

pub(super) struct Stream {
    pub(super) outbox: Arc<Outbox>,
    pub(super) ids: BTreeMap<WatchId, WatcherKey>,
    next_id: WatchId,
    /// The number of watchers that are not live.
    lagging: usize,
    /// The starts of the watchers that became live ahead of the cursor. Progress notifications wait
    /// until it reaches them.
    ahead: BTreeSet<(Revision, WatcherKey)>,
}

/// All streams and watchers of a node.
#[derive(Default)]
pub(super) struct State {
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) watchers: BTreeMap<WatcherKey, Watcher>,
    pub(super) live: WatcherIndex,
    /// Events below this revision were queued for every live watcher.
    pub(super) cursor: Revision,
    behind: BTreeSet<(Revision, WatcherKey)>,
    /// The round-robin position in `behind` where the next catch-up batch starts.
    catch_up_cursor: Option<(Revision, WatcherKey)>,
    /// Watchers that requested periodic progress notifications.
    pub(super) periodic: BTreeSet<WatcherKey>,
    pub(super) sweeps: Sweeps,
    /// Streams that requested progress, with the revision that the notification must cover.
    pub(super) progress_requests: BTreeMap<u64, Revision>,
    next_number: u64,
    /// The permissions that the watchers are checked against, if any.
    pub(super) auth: Option<Arc<Auth>>,
    pub(super) is_closed: bool,
    pub(super) nodes_visited: u64,
    /// The largest number of watchers of one event in the last chunk, until the tail takes it.
    pub(super) fan_out: usize,
}

/// Watchers that are behind and share one history read.
#[derive(Debug)]
pub(super) struct CatchUpBatch {
    pub(super) watchers: Vec<WatcherKey>,
    /// The range of each watcher, starting with the watcher that is furthest behind.
    pub(super) keys: Vec<KeyRange>,
    /// The first revision to read.
    pub(super) from: Revision,
}

impl CatchUpBatch {
    /// Removes the watchers whose range differs from that of the first.
    pub(super) fn retain_first_range(&mut self) {
        let mut is_same = self.keys.iter().map(|keys| *keys == self.keys[0]);
        self.watchers.retain(|_| is_same.next() == Some(true));
        self.keys.truncate(1);
    }
}

impl Stream {
    pub(super) fn new(outbox: Arc<Outbox>) -> Stream {
        Stream {
            outbox,
            ids: BTreeMap::new(),
            next_id: 0,
            lagging: 0,
            ahead: BTreeSet::new(),
        }
    }

    /// Validates a request and assigns its watch ID.
    pub(super) fn admit(
        &mut self,
        request: &WatchRequest,
        watches: usize,
        limits: &WatchLimits,
    ) -> Result<WatchId, WatchRefusal> {
        if request.start < Revision(0) {
            return Err(WatchRefusal::NegativeStart(request.start));
        }
        if matches!(&request.keys, KeyRange::Span { start, end } if end <= start) {
            return Err(WatchRefusal::EmptyRange);
        }
        let max = limits.watches_max;
        if watches >= max {
            return Err(WatchRefusal::TooMany { max });
        }
        if request.id != 0 {
            return if self.ids.contains_key(&request.id) {
                Err(WatchRefusal::DuplicateId(request.id))
            } else {
                Ok(request.id)
            };
        }
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }
}

impl State {
    pub(super) fn allocate_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Registers an admitted watch.
    pub(super) fn register(
        &mut self,
        stream: u64,
        id: WatchId,
        request: WatchRequest,
        from: Revision,
        revision: Revision,
    ) {
        let number = self.allocate_number();
        let key = WatcherKey { stream, number };
        if request.progress {
            self.periodic.insert(key);
        }
        let watcher = Watcher {
            id,
            request,
            from,
            status: Status::Blocked,
            is_idle: false,
        };
        self.watchers.insert(key, watcher);
        if let Some(entry) = self.streams.get_mut(&stream) {
            entry.ids.insert(id, key);
            entry.lagging += 1;
        }
        self.attach(key, revision);
    }

    pub(super) fn cancel_if_denied(&mut self, key: WatcherKey, revision: Revision) {
        if let (Some(auth), Some(Watcher { request, .. })) = (&self.auth, self.watchers.get(&key))
            && let Err(refusal) = auth.check_read(&request.principal, &request.keys)
        {
            self.cancel(key, CancelReason::Denied(refusal), revision);
        }
    }

    /// Resumes a watcher if it is blocked.
    pub(super) fn resume(&mut self, key: WatcherKey, revision: Revision) {
        let status = self.watchers.get(&key).map(|watcher| watcher.status);
        if status == Some(Status::Blocked) {
            self.attach(key, revision);
        }
    }

    /// Resumes a blocked watcher that has received the revision `received`.
    pub(super) fn resume_after(&mut self, key: WatcherKey, received: Revision, revision: Revision) {
        if let Some(watcher) = self.watchers.get_mut(&key) {
            watcher.from = received.next();
        }
        self.resume(key, revision);
    }

    /// Passes a large revision to a watcher's stream and blocks the watcher, or returns false if its
    /// keys are unaffected. Returns `None` unless it has `status` and needs that revision.
    pub(super) fn enqueue_large(
        &mut self,
        key: WatcherKey,
        large: &Arc<LargeRevision>,
        status: Status,
    ) -> Option<bool> {
        if self.sweeps.permissions.is_some() {
            self.cancel_if_denied(key, large.revision);
        }
        let watcher = self
            .watchers
            .get_mut(&key)
            .filter(|it| it.status == status && it.from <= large.revision)?;
        let Some(delivery) = LargeDelivery::new(key, watcher.id, &watcher.request, large) else {
            return Some(false);
        };
        watcher.is_idle = false;
        self.streams.get(&key.stream)?.outbox.push_large(delivery);
        self.detach(key);
        Some(true)
    }

    /// Moves the cursor past compacted history. A sweep cancels the live watchers that needed it.
    pub(super) fn skip_compacted(&mut self, compacted: Revision) {
        self.sweeps.compaction = Some((compacted, WatcherKey::default()));
        self.cursor = compacted;
    }

    /// Cancels the watchers in `batch` that still needed compacted history.
    pub(super) fn cancel_compacted(
        &mut self,
        batch: &CatchUpBatch,
        compacted: Revision,
        revision: Revision,
    ) {
        for key in &batch.watchers {
            let watcher = self.watchers.get(key);
            if watcher.is_some_and(|watcher| watcher.from < compacted) {
                self.cancel(*key, CancelReason::Compacted { compacted }, revision);
            }
        }
    }

    /// Moves a blocked watcher to `live` or `behind`, depending on its revision.
    fn attach(&mut self, key: WatcherKey, revision: Revision) {
        let Some(watcher) = self.watchers.get_mut(&key) else {
            return;
        };
        if self.live.is_empty() {
            // No watcher depends on the cursor, so skip ahead. Rewinding it for this watcher would
            // make later watchers wait until the tail has caught up.
            self.cursor = revision.next();
        }
        if watcher.from >= self.cursor {
            watcher.status = Status::Live;
            self.live.insert(&watcher.request.keys, key);
            if let Some(stream) = self.streams.get_mut(&key.stream) {
                stream.lagging -= 1;
                if watcher.from > self.cursor {
                    stream.ahead.insert((watcher.from, key));
                }
            }
        } else {
            watcher.status = Status::Behind;
            self.behind.insert((watcher.from, key));
        }
    }

    /// Removes a watcher from `live` or `behind`. It is blocked until it is attached again.
    pub(super) fn detach(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.get_mut(&key) else {
            return;
        };
        match watcher.status {
            Status::Live => {
                self.live.remove(&watcher.request.keys, key);
                if let Some(stream) = self.streams.get_mut(&key.stream) {
                    stream.lagging += 1;
                    stream.ahead.remove(&(watcher.from, key));
                }
            }
            Status::Behind => {
                self.behind.remove(&(watcher.from, key));
            }
            Status::Blocked => {}
        }
        watcher.status = Status::Blocked;
    }

    pub(super) fn remove(&mut self, key: WatcherKey) -> Option<Watcher> {
        self.detach(key);
        self.periodic.remove(&key);
        let watcher = self.watchers.remove(&key)?;
        if let Some(stream) = self.streams.get_mut(&key.stream) {
            stream.lagging -= 1;
            stream.ids.remove(&watcher.id);
            stream.outbox.forget(key);
        }
        Some(watcher)
    }

    pub(super) fn cancel(&mut self, key: WatcherKey, reason: CancelReason, revision: Revision) {
        let Some(Watcher { id, .. }) = self.remove(key) else {
            return;
        };
        let reason = if Bug::WatchEndsWithoutRevision.is_enabled() {
            CancelReason::Requested
        } else {
            reason
        };
        if let Some(stream) = self.streams.get(&key.stream) {
            stream.outbox.push_control(Delivery::Canceled {
                id,
                reason,
                revision,
            });
        }
    }

    /// Begins the fan-out of a chunk that starts at the cursor, and advances the cursor.
    pub(super) fn publish(&mut self, chunk: HistoryChunk) {
        let from = self.cursor;
        let up_to = Revision(chunk.next.0 - 1);
        let mut by_range: BTreeMap<u64, Vec<Arc<Event>>> = BTreeMap::new();
        self.fan_out = 0;
        for record in chunk.records {
            let mut range_ids = Vec::new();
            let visited = self.live.query(&record.key, &mut |id| range_ids.push(id));
            self.nodes_visited += visited;
            if range_ids.is_empty() {
                continue;
            }
            let watchers = range_ids.iter().map(|id| self.live.watcher_count(*id));
            self.fan_out = self.fan_out.max(watchers.sum());
            let event = new_event(&record);
            for id in range_ids {
                by_range.entry(id).or_default().push(event.clone());
            }
        }
        let lost = Bug::WatchBlockedEventLost.is_enabled();
        let resume_at = if lost { chunk.next } else { from };
        let ranges = by_range.into_iter().map(|(id, events)| (id, events.into()));
        self.sweeps.fan_out = Some(FanOut {
            ranges: ranges.collect(),
            next: WatcherKey::default(),
            up_to,
            resume_at,
        });
        self.cursor = chunk.next;
    }

    /// Queues the events that pass a watcher's filters. Returns false if there is no capacity.
    pub(super) fn enqueue(
        &mut self,
        key: WatcherKey,
        events: &Events,
        bytes: usize,
        up_to: Revision,
    ) -> bool {
        if self.sweeps.permissions.is_some() {
            self.cancel_if_denied(key, up_to);
        }
        let (Some(watcher), Some(stream)) =
            (self.watchers.get_mut(&key), self.streams.get(&key.stream))
        else {
            return true;
        };
        let request = &watcher.request;
        let wants = |event: &&Arc<Event>| {
            event.record.meta.mod_revision >= watcher.from && request.accepts(&event.record)
        };
        let (events, bytes) = if events.iter().all(|event| wants(&event)) {
            (events.clone(), bytes)
        } else {
            let wanted: Events = events.iter().filter(wants).cloned().collect();
            let bytes = batch_bytes(&wanted);
            (wanted, bytes)
        };
        if events.is_empty() {
            return true;
        }
        let id = watcher.id;
        let previous = request.previous;
        let fragment = request.fragment;
        let delivery = |events| Delivery::Events {
            id,
            revision: up_to,
            events,
            previous,
            fragment,
        };
        watcher.is_idle = false;
        if Bug::WatchRevisionSplit.is_enabled()
            && let Some((first, last)) = split(&events)
            && stream.outbox.push_events(key, delivery(first), 0)
        {
            return stream.outbox.push_events(key, delivery(last), bytes);
        }
        stream.outbox.push_events(key, delivery(events), bytes)
    }

    /// Selects the next watcher in round-robin order, together with those at the following
    /// revisions.
    pub(super) fn next_catch_up(&mut self) -> Option<CatchUpBatch> {
        let after = |position| (Bound::Included(position), Bound::Unbounded);
        let next = self
            .catch_up_cursor
            .and_then(|position| self.behind.range(after(position)).next());
        let first = *next.or_else(|| self.behind.first())?;
        let near = self.behind.range(first..).take(BATCH_WATCHERS_MAX);
        let watchers: Vec<WatcherKey> = near.map(|(_, key)| *key).collect();
        let keys = watchers
            .iter()
            .filter_map(|key| self.watchers.get(key))
            .map(|watcher| watcher.request.keys.clone())
            .collect();
        Some(CatchUpBatch {
            watchers,
            keys,
            from: first.0,
        })
    }

    pub(super) fn postpone(&mut self, batch: &CatchUpBatch) {
        let later = (
            Bound::Excluded((batch.from, batch.watchers[0])),
            Bound::Unbounded,
        );
        self.catch_up_cursor = self.behind.range(later).next().copied();
    }

    pub(super) fn deliver(
        &mut self,
        batch: &CatchUpBatch,
        chunk: &HistoryChunk,
        revision: Revision,
    ) {
        let next = chunk.next;
        let up_to = Revision(next.0 - 1);
        let mut events: Vec<Option<Arc<Event>>> = vec![None; chunk.records.len()];
        for key in &batch.watchers {
            let Some(watcher) = self.watchers.get(key) else {
                continue;
            };
            // The watcher may have advanced or changed state during the read.
            if watcher.status != Status::Behind || watcher.from < batch.from || watcher.from >= next
            {
                continue;
            }
            let keys = watcher.request.keys.clone();
            let matching: Events = chunk
                .records
                .iter()
                .zip(&mut events)
                .filter(|(record, _)| keys.contains(&record.key))
                .filter(|(record, _)| {
                    let is_first = record.meta.mod_revision == batch.from;
                    let lost = Bug::WatchDeletionAtStartLost.is_enabled();
                    !(lost && is_first && record.meta.is_tombstone())
                })
                .map(|(record, event)| event.get_or_insert_with(|| new_event(record)).clone())
                .collect();
            let bytes = batch_bytes(&matching);
            let queued = self.enqueue(*key, &matching, bytes, up_to);
            self.detach(*key);
            let is_caught_up = queued && next > revision;
            if is_caught_up && Bug::WatchSeamEventTwice.is_enabled() {
                self.enqueue(*key, &matching, bytes, up_to);
            }
            if queued {
                if let Some(watcher) = self.watchers.get_mut(key) {
                    let lost = is_caught_up && Bug::WatchSeamEventLost.is_enabled();
                    watcher.from = if lost { next.next() } else { next };
                }
                self.attach(*key, revision);
            }
        }
        self.catch_up_cursor = batch.watchers.first().map(|first| (next, *first));
    }

    /// Responds to the progress requests of streams that have caught up.
    pub(super) fn report_progress(&mut self) {
        if self.sweeps.is_publishing() {
            return;
        }
        let cursor = self.cursor;
        // Retains the requests that cannot be served yet.
        self.progress_requests.retain(|number, requested_at| {
            let Some(stream) = self.streams.get(number) else {
                return true;
            };
            if stream.ids.is_empty() {
                return false;
            }
            let is_lagging = stream.lagging > 0 && !Bug::WatchProgressTooEarly.is_enabled();
            let is_ahead = stream.ahead.last().is_some_and(|(from, _)| *from > cursor);
            if is_lagging || is_ahead || cursor <= *requested_at {
                return true;
            }
            stream.outbox.push_control(Delivery::Progress {
                id: None,
                revision: Revision(cursor.0 - 1),
            });
            false
        });
    }
}

/// Splits off the last event if it has the same revision as the one before. Only used by an
/// injected bug.
fn split(events: &[Arc<Event>]) -> Option<(Events, Events)> {
    let revision = |event: &Arc<Event>| event.record.meta.mod_revision;
    let (last, first) = events.split_last()?;
    let same_revision = first.last().map(revision) == Some(revision(last));
    same_revision.then(|| (first.into(), [last.clone()].into()))
}

/// Copies the record into an event, so that a slow watcher does not pin the source buffer.
fn new_event(record: &Record) -> Arc<Event> {
    Arc::new(Event::new(detach(record)))
}
