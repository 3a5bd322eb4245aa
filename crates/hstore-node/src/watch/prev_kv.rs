//! Attaches previous values to events. They are loaded at delivery time and sent in parts, so that
//! a large deletion does not load all its values at once.
//!
//! Invariants:
//! - The parts contain each event of the delivery once, in order.
//! - A full part ends at the next revision boundary. If the watch allows fragments, or the node's
//!   budget runs low, it ends immediately, and its last event is marked as continued.
//! - Previous values are held for one stream and one part only, not by other watchers of the same
//!   event.

use std::sync::Arc;
use std::vec::IntoIter;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::machine::RECORD_BYTES;
use hstore_core::record::Record;
use hstore_storage::store::{Store, StoreFault};

use super::history::HistorySource;
use super::outbox::event_bytes;
use super::types::{Delivery, Event, WatchId};
use crate::error::NodeError;

/// The amount loaded per step, small enough to count as a short read.
const STEP_BYTES: usize = 256 * 1024;

/// Maximum values per step that are read from the page cache on the watcher's thread.
const STEP_MISSES_MAX: usize = 32;

type PrevRecords = Vec<Option<Record>>;

/// Splits a delivery into parts and loads the previous value of each event.
pub(super) struct PrevKvLoader {
    id: WatchId,
    revision: Revision,
    events: Arc<[Arc<Event>]>,
    fragment: bool,
    /// The size at which a part is full.
    bytes_max: usize,
    /// The number of events already returned.
    sent: usize,
    /// The part being assembled.
    part: Vec<Arc<Event>>,
    /// The size of the part being assembled, or of the last one returned.
    bytes: usize,
    /// Previous values loaded for the events after `part`.
    loaded: IntoIter<Option<Record>>,
    /// The disk read in progress. It is stored here to survive cancellation.
    lookup: Option<BoxFuture<'static, Result<PrevRecords, NodeError>>>,
}

impl PrevKvLoader {
    /// `events` must not be empty.
    pub(super) fn new(
        id: WatchId,
        revision: Revision,
        events: Arc<[Arc<Event>]>,
        fragment: bool,
        bytes_max: usize,
    ) -> PrevKvLoader {
        PrevKvLoader {
            id,
            revision,
            events,
            fragment,
            bytes_max,
            sent: 0,
            part: Vec::new(),
            bytes: 0,
            loaded: Vec::new().into_iter(),
            lookup: None,
        }
    }

    /// Returns whether any part has been returned.
    pub(super) fn has_started(&self) -> bool {
        self.sent > 0
    }

    pub(super) fn is_done(&self) -> bool {
        self.sent == self.events.len()
    }

    /// Returns the size of the latest part.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Extends the current part with the loaded values, and returns it once it is complete.
    pub(super) fn next_part(&mut self, is_memory_low: bool) -> Option<Delivery> {
        if self.part.is_empty() {
            self.bytes = 0;
        }
        for previous in self.loaded.by_ref() {
            let index = self.sent + self.part.len();
            let record = self.events[index].record.clone();
            let revision = record.meta.mod_revision;
            let next = self.events.get(index + 1);
            let is_last = next.is_none();
            let ends_revision = next.is_none_or(|next| next.record.meta.mod_revision > revision);
            let mut event = Event::new(record);
            event.previous = previous.map(Box::new);
            self.bytes += event_bytes(&event);
            let is_full = self.bytes >= self.bytes_max;
            // Once a revision must be split, the rest of the delivery follows in small parts.
            self.fragment |= is_full && is_memory_low && !ends_revision;
            event.is_continued = is_full && self.fragment && !ends_revision;
            let is_complete = is_last || event.is_continued || is_full && ends_revision;
            self.part.push(Arc::new(event));
            if is_complete {
                self.sent = index + 1;
                return Some(Delivery::Events {
                    id: self.id,
                    revision: if is_last { self.revision } else { revision },
                    events: std::mem::take(&mut self.part).into(),
                    previous: true,
                    fragment: self.fragment,
                });
            }
        }
        None
    }

    /// Loads more previous values. Cancel safe.
    pub(super) async fn load_more(&mut self, history: &HistorySource) -> Result<(), NodeError> {
        let from = self.sent + self.part.len();
        // Fast path: the values are usually in memory. An error here recurs in the read below.
        if self.lookup.is_none() && self.part.is_empty() {
            let loaded = load(&history.store, &self.events[from..], false).unwrap_or_default();
            if !loaded.is_empty() {
                self.loaded = loaded.into_iter();
                return Ok(());
            }
        }
        let lookup = self.lookup.get_or_insert_with(|| {
            let history = history.clone();
            let events = self.events.clone();
            let read = move |store: &Store| load(store, &events[from..], true);
            async move { history.read(read).await }.boxed()
        });
        let loaded = lookup.await;
        self.lookup = None;
        self.loaded = loaded?.into_iter();
        Ok(())
    }
}

/// Loads previous values for a prefix of `events`, up to [`STEP_BYTES`]. Without `reads_disk`,
/// stops at the first value that is not in memory.
fn load(store: &Store, events: &[Arc<Event>], reads_disk: bool) -> Result<PrevRecords, StoreFault> {
    let mut loaded = Vec::new();
    let mut bytes = 0;
    let mut misses_left = if reads_disk { 0 } else { STEP_MISSES_MAX };
    for event in events {
        let Record { key, meta, .. } = &event.record;
        let until = lookup_bound(meta.mod_revision);
        let is_creation = !meta.is_tombstone() && meta.create_revision == meta.mod_revision;
        let previous = if is_creation {
            None
        } else if let Some(previous) = store.try_previous(key, until, &mut misses_left) {
            previous
        } else if reads_disk {
            store.previous(key, until)?
        } else {
            break;
        };
        let replaced = previous.as_ref();
        bytes += RECORD_BYTES + replaced.map_or(0, |record| record.key.len() + record.value.len());
        loaded.push(previous);
        if bytes >= STEP_BYTES {
            break;
        }
    }
    Ok(loaded)
}

/// Returns the exclusive upper revision bound for looking up an event's previous value.
fn lookup_bound(revision: Revision) -> Revision {
    if Bug::WatchPreviousOffByOne.is_enabled() {
        Revision(revision.0 - 1)
    } else {
        revision
    }
}
