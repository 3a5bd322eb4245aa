//! Recorded watches and the messages they received.
//!
//! A watch is a cursor that advances through the store's history. It may span several streams, each
//! on any node: when one ends for any reason, the next resumes from there.
//!
//! Invariants:
//!
//! - The streams of a watch are consecutive.
//! - The messages of a stream are in arrival order.

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;

use super::{ClientId, Moment, WatchId};

/// A client's watch, across reconnects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The watch's unique ID.
    pub id: WatchId,
    /// The watching client.
    pub client: ClientId,
    /// The watched keys and options.
    pub request: WatchSpec,
    /// The streams, in chronological order.
    pub streams: Vec<Stream>,
}

/// The keys and options of a watch request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "independent flags in the wire protocol"
)]
pub struct WatchSpec {
    /// The keys to watch.
    pub keys: KeyRange,
    /// Include the previous record in each event.
    pub prev_kv: bool,
    /// Omit put events.
    pub no_put: bool,
    /// Omit delete events.
    pub no_delete: bool,
    /// Allow responses to be split into fragments.
    pub fragment: bool,
}

impl WatchSpec {
    /// Watches `keys` with all options disabled.
    pub fn new(keys: KeyRange) -> WatchSpec {
        WatchSpec {
            keys,
            prev_kv: false,
            no_put: false,
            no_delete: false,
            fragment: false,
        }
    }

    /// Returns whether an event matches the key range and filters.
    pub fn matches(&self, key: &[u8], is_deletion: bool) -> bool {
        let is_filtered = if is_deletion {
            self.no_delete
        } else {
            self.no_put
        };
        !is_filtered && self.keys.contains(key)
    }
}

/// The part of a watch served by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    /// When the stream was requested.
    pub invoked: Moment,
    /// The requested start revision. 0 means the node's next revision.
    pub start: Revision,
    /// When the client requested cancellation, if it did.
    pub ended: Option<Moment>,
    /// The messages received until the stream or the run ended.
    pub messages: Vec<WatchMessage>,
}

/// A message received on a watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchMessage {
    /// The watch was created.
    Created {
        /// The arrival time.
        at: Moment,
        /// The node's current revision.
        revision: Revision,
    },
    /// A batch of events.
    Events {
        /// The arrival time.
        at: Moment,
        /// The revision in the response header.
        revision: Revision,
        /// The events.
        events: Vec<Event>,
        /// Whether another fragment of this response follows.
        more: bool,
    },
    /// A progress notification.
    Progress {
        /// The arrival time.
        at: Moment,
        /// All events up to and including this revision have been delivered.
        revision: Revision,
    },
    /// The watch was canceled.
    Canceled {
        /// The arrival time.
        at: Moment,
        /// The revision in the response header.
        revision: Revision,
        /// The oldest revision still available, or 0 if compaction was not the cause.
        compacted: Revision,
        /// Whether the watcher lost permission to read the keys.
        denied: bool,
    },
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The new record, which is a tombstone for a delete.
    pub record: Record,
    /// The previous record, if it was included.
    pub previous: Option<Record>,
}

impl WatchMessage {
    /// Returns the arrival time.
    pub fn at(&self) -> Moment {
        match self {
            WatchMessage::Created { at, .. }
            | WatchMessage::Events { at, .. }
            | WatchMessage::Progress { at, .. }
            | WatchMessage::Canceled { at, .. } => *at,
        }
    }

    /// Returns the revision in the response header.
    pub fn revision(&self) -> Revision {
        match self {
            WatchMessage::Created { revision, .. }
            | WatchMessage::Events { revision, .. }
            | WatchMessage::Progress { revision, .. }
            | WatchMessage::Canceled { revision, .. } => *revision,
        }
    }

    /// Returns the message's events, if any.
    pub fn events(&self) -> &[Event] {
        match self {
            WatchMessage::Events { events, .. } => events,
            WatchMessage::Created { .. }
            | WatchMessage::Progress { .. }
            | WatchMessage::Canceled { .. } => &[],
        }
    }
}
