//! Request, event and error types for watches.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hstore_core::auth::{AuthRefusal, Principal};
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;

/// Identifies a watch within its stream.
pub type WatchId = i64;

/// A request to create a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The principal. The watch is canceled if it loses read permission for the keys.
    pub principal: Principal,
    /// The keys to watch.
    pub keys: KeyRange,
    /// The first revision to deliver, which may be in the future. 0 starts after the store's
    /// revision at the time the watch is created.
    pub start: Revision,
    /// The requested watch ID, or 0 to assign the next free one.
    pub id: WatchId,
    /// Whether to include the previous value with each event.
    pub previous: bool,
    /// Whether to omit put events.
    pub no_put: bool,
    /// Whether to omit delete events.
    pub no_delete: bool,
    /// Whether to send periodic progress notifications while the watch is idle.
    pub progress: bool,
    /// Whether a large delivery may be split, even within a revision. Echoed in each delivery.
    pub fragment: bool,
}

impl WatchRequest {
    /// Creates a request, with the node as principal, to watch `keys` from now on.
    pub fn new(keys: KeyRange) -> WatchRequest {
        WatchRequest {
            principal: Principal::Node,
            keys,
            start: Revision(0),
            id: 0,
            previous: false,
            no_put: false,
            no_delete: false,
            progress: false,
            fragment: false,
        }
    }

    /// Returns whether a record passes the put and delete filters.
    pub(super) fn accepts(&self, record: &Record) -> bool {
        if record.meta.is_tombstone() {
            !self.no_delete || Bug::WatchFilterIgnored.is_enabled()
        } else {
            !self.no_put
        }
    }
}

/// A change to one key. Watchers share the event, except those that request previous values.
#[derive(Debug)]
pub struct Event {
    /// The written record, which is a tombstone for a deletion.
    pub record: Record,
    /// Boxed because most events have no previous value attached.
    pub(super) previous: Option<Box<Record>>,
    pub(super) is_continued: bool,
    encoded: OnceLock<Bytes>,
}

impl Event {
    pub(super) fn new(record: Record) -> Event {
        Event {
            record,
            previous: None,
            is_continued: false,
            encoded: OnceLock::new(),
        }
    }

    /// Returns the previous value, if the watch requested it. Returns `None` if the event created
    /// the key or the value was compacted.
    pub fn previous(&self) -> Option<&Record> {
        self.previous.as_deref()
    }

    /// Returns whether the event's revision continues in the next delivery. Only the last event of
    /// a fragment can be continued.
    pub fn is_continued(&self) -> bool {
        self.is_continued
    }

    /// Returns the encoded event. `encode` runs on the first call, and all watchers share the
    /// result.
    pub fn get_or_encode(&self, encode: impl FnOnce(&Record, Option<&Record>) -> Bytes) -> &Bytes {
        self.encoded
            .get_or_init(|| encode(&self.record, self.previous()))
    }
}

/// The reason a watch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchRefusal {
    /// The principal may not read the keys.
    #[error(transparent)]
    Denied(#[from] AuthRefusal),
    /// The stream already has a watch with this ID.
    #[error("watch ID {0} is already in use on this stream")]
    DuplicateId(WatchId),
    /// The key range is empty.
    #[error("the watch range is empty: its end must be greater than its start")]
    EmptyRange,
    /// The start revision is negative.
    #[error("the start revision {0} is negative")]
    NegativeStart(Revision),
    /// The node has reached its watch limit.
    #[error("too many watches; the limit is {max}")]
    TooMany {
        /// The limit that was reached.
        max: usize,
    },
}

/// The reason a watch was canceled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancelReason {
    /// History that the watch still needed was compacted.
    Compacted {
        /// The oldest revision from which a watch can start now.
        compacted: Revision,
    },
    /// The principal lost read permission for the keys.
    Denied(AuthRefusal),
    /// The client canceled the watch.
    Requested,
}

/// A message on a watch stream.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// A watch was created. Precedes its first event.
    Created {
        /// The watch ID.
        id: WatchId,
        /// The store revision at creation.
        revision: Revision,
    },
    /// A watch was rejected.
    Refused {
        /// The reason for the rejection.
        refusal: WatchRefusal,
        /// The store revision at rejection.
        revision: Revision,
    },
    /// A batch of events. It contains whole revisions, unless the last event [is
    /// continued](Event::is_continued).
    Events {
        /// The watch ID.
        id: WatchId,
        /// The revision up to which this delivery brings the watch.
        revision: Revision,
        /// The events, in revision order.
        events: Arc<[Arc<Event>]>,
        /// Whether the watch requested previous values.
        previous: bool,
        /// Whether the delivery may be split.
        fragment: bool,
    },
    /// A watch was canceled. This is its last delivery.
    Canceled {
        /// The watch ID.
        id: WatchId,
        /// The reason for the cancellation.
        reason: CancelReason,
        /// The store revision at cancellation.
        revision: Revision,
    },
    /// All events up to a revision have been delivered.
    Progress {
        /// The watch ID, or `None` for all watches on the stream.
        id: Option<WatchId>,
        /// The last revision covered.
        revision: Revision,
    },
}

/// Identifies a watcher and its stream within the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherKey {
    pub(super) stream: u64,
    pub(super) number: u64,
}
