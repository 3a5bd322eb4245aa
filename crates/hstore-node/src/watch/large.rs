//! Delivers a revision that deleted too many keys to be held in memory and shared.
//!
//! Each affected stream reads the revision from the store, as fast as its client accepts it.
//!
//! Invariants:
//! - The watcher stays blocked until then, so no later event or progress notification passes it.
//! - The revision is one delivery, unless the watch allows fragments or the node's budget runs low.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Position;
use hstore_storage::store::{HistoryRead, Store, StoreFault, detach};

use super::history::HistorySource;
use super::outbox::event_bytes;
use super::types::{Delivery, Event, WatchId, WatchRequest, WatcherKey};
use crate::error::NodeError;

/// The amount that is read at a time, and that a stream holds when memory is low.
const STEP_BYTES: usize = 128 * 1024;

/// Locates the keys of a revision, so that a watcher reads only the parts that concern it.
#[derive(Debug)]
pub(super) struct LargeRevision {
    pub(super) revision: Revision,
    parts: Vec<Part>,
}

#[derive(Debug)]
struct Part {
    subs: std::ops::Range<u32>,
    least_key: Bytes,
    greatest_key: Bytes,
}

impl LargeRevision {
    /// Returns `None` if the revision is compacted or cannot be read.
    pub(super) async fn read(
        history: &HistorySource,
        revision: Revision,
    ) -> Option<Arc<LargeRevision>> {
        let mut parts: Vec<Part> = Vec::new();
        loop {
            let sub = parts.last().map_or(0, |part| part.subs.end);
            let read = move |store: &Store| {
                store.revision_part(Position { revision, sub }, 4 * STEP_BYTES)
            };
            let HistoryRead::Chunk(chunk) = history.fetch(read).await? else {
                return None;
            };
            let Some(last) = chunk.records.last() else {
                return Some(Arc::new(LargeRevision { revision, parts }));
            };
            let keys = chunk.records.iter().map(|record| &record.key);
            parts.push(Part {
                subs: sub..last.meta.sub + 1,
                least_key: Bytes::copy_from_slice(keys.clone().min()?),
                greatest_key: Bytes::copy_from_slice(keys.max()?),
            });
        }
    }

    /// Returns the first `sub` from `from` on whose record may be in `keys`.
    pub(super) fn seek(&self, keys: &KeyRange, from: u32) -> Option<u32> {
        let mut rest =
            self.parts[self.parts.partition_point(|part| part.subs.end <= from)..].iter();
        let part = rest.find(|part| {
            *keys.start() <= part.greatest_key && keys.contains(keys.start().max(&part.least_key))
        })?;
        Some(from.max(part.subs.start))
    }
}

/// Some events and the `sub` that follows them, or the revision of a compaction that removed them.
type Step = Result<(Vec<Event>, u32), Revision>;

/// The progress of one watcher through a large revision.
pub(super) struct LargeDelivery {
    pub(super) watcher: WatcherKey,
    pub(super) id: WatchId,
    request: WatchRequest,
    pub(super) source: Arc<LargeRevision>,
    /// The `sub` to read next, or `None` at the end.
    next: Option<u32>,
    events: Vec<Event>,
    /// The size of `events`.
    pub(super) bytes: usize,
    /// The read in progress. It is stored here to survive cancellation.
    reading: Option<BoxFuture<'static, Result<Step, NodeError>>>,
}

impl LargeDelivery {
    /// Returns `None` if the revision does not concern the watcher.
    pub(super) fn new(
        watcher: WatcherKey,
        id: WatchId,
        request: &WatchRequest,
        source: &Arc<LargeRevision>,
    ) -> Option<LargeDelivery> {
        let next = Some(source.seek(&request.keys, 0)?);
        Some(LargeDelivery {
            watcher,
            id,
            request: request.clone(),
            source: Arc::clone(source),
            next,
            events: Vec::new(),
            bytes: 0,
            reading: None,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Reads more events. Returns the compaction revision if they are gone. Cancel safe.
    pub(super) async fn load_more(
        &mut self,
        history: &HistorySource,
    ) -> Result<Option<Revision>, NodeError> {
        let from = Position {
            revision: self.source.revision,
            sub: self.next.expect("the delivery is not done"),
        };
        let reading = self.reading.get_or_insert_with(|| {
            let history = history.clone();
            let request = self.request.clone();
            async move { history.read(move |store| load(store, &request, from)).await }.boxed()
        });
        let step = reading.await;
        self.reading = None;
        let step = step?.map(|(events, next)| {
            self.bytes += events.iter().map(event_bytes).sum::<usize>();
            self.events.extend(events);
            self.next = self.source.seek(&self.request.keys, next);
        });
        Ok(step.err())
    }

    /// Returns the loaded events if they are complete, or must not accumulate further.
    pub(super) fn take(&mut self, is_memory_low: bool) -> Option<Delivery> {
        let is_full = self.bytes >= STEP_BYTES && self.events.len() > 1;
        self.request.fragment |= is_full && is_memory_low;
        let kept = if self.is_done() {
            None
        } else if is_full && self.request.fragment {
            // The last fragment needs an event, and there may be no further one.
            self.events.pop()
        } else {
            return None;
        };
        self.events.last_mut()?.is_continued = kept.is_some();
        self.bytes = kept.as_ref().map_or(0, event_bytes);
        let events = std::mem::replace(&mut self.events, Vec::from_iter(kept));
        Some(Delivery::Events {
            id: self.id,
            revision: self.source.revision,
            events: events.into_iter().map(Arc::new).collect(),
            previous: self.request.previous,
            fragment: self.request.fragment,
        })
    }
}

fn load(store: &Store, request: &WatchRequest, from: Position) -> Result<Step, StoreFault> {
    let records = match store.revision_part(from, STEP_BYTES)? {
        HistoryRead::Chunk(chunk) => chunk.records,
        HistoryRead::Compacted(compacted) => return Ok(Err(compacted)),
    };
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut next = u32::MAX;
    for record in records {
        next = record.meta.sub + 1;
        if request.keys.contains(&record.key) && request.accepts(&record) {
            let mut event = Event::new(detach(&record));
            if request.previous {
                event.previous = store.previous(&record.key, from.revision)?.map(Box::new);
            }
            bytes += event_bytes(&event);
            events.push(event);
        }
        if bytes >= 2 * STEP_BYTES {
            break;
        }
    }
    Ok(Ok((events, next)))
}
