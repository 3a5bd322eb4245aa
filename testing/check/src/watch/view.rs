//! The stream view and violation reporter shared by the watch rules.

use bytes::Bytes;
use hstore_core::id::Revision;

use super::timeline::Timeline;
use crate::history::{Event, Stream, Watch, WatchMessage};
use crate::violation::{Kind, Violations};

/// A stream with its watch and the revision range that it covers.
pub(super) struct StreamView<'h> {
    pub(super) watch: &'h Watch,
    pub(super) stream: &'h Stream,
    pub(super) timeline: &'h Timeline<'h>,
    /// The first revision that the stream must deliver, or `None` if it was never created.
    pub(super) start: Option<Revision>,
    /// The highest revision known to be delivered, based on the last complete response or progress
    /// notification. `None` if there was neither.
    pub(super) delivered: Option<Revision>,
}

impl<'h> StreamView<'h> {
    pub(super) fn new(watch: &'h Watch, stream: &'h Stream, timeline: &'h Timeline<'h>) -> Self {
        let created = stream.messages.iter().find_map(|message| match message {
            WatchMessage::Created { revision, .. } => Some(*revision),
            _ => None,
        });
        let from = created.map(|revision| match stream.start {
            Revision(0) => revision.next(),
            start => start,
        });
        let mut delivered: Option<Revision> = None;
        let mut newest = None;
        for message in &stream.messages {
            let reached = match message {
                WatchMessage::Events { events, more, .. } => {
                    let last = events.iter().map(|event| event.record.meta.mod_revision);
                    newest = newest.max(last.max());
                    newest.filter(|_| !more)
                }
                WatchMessage::Progress { revision, .. } => Some(*revision),
                WatchMessage::Created { .. } | WatchMessage::Canceled { .. } => None,
            };
            delivered = delivered.max(reached);
        }
        StreamView {
            watch,
            stream,
            timeline,
            start: from,
            delivered,
        }
    }

    /// Returns each event with the message that carried it.
    pub(super) fn events(&self) -> impl Iterator<Item = (&'h WatchMessage, &'h Event)> {
        let messages = self.stream.messages.iter();
        messages.flat_map(|message| message.events().iter().map(move |event| (message, event)))
    }

    /// Returns the revision and key of each event, sorted.
    pub(super) fn sorted_events(&self) -> Vec<(Revision, &'h Bytes)> {
        let records = self.events().map(|(_, event)| &event.record);
        let mut events: Vec<_> = records.map(|r| (r.meta.mod_revision, &r.key)).collect();
        events.sort_unstable();
        events
    }

    /// Returns the revision of each progress notification.
    pub(super) fn progress(&self) -> impl Iterator<Item = Revision> {
        self.stream
            .messages
            .iter()
            .filter_map(|message| match message {
                WatchMessage::Progress { revision, .. } => Some(*revision),
                _ => None,
            })
    }
}

/// Collects the violations of one watch.
pub(super) struct Reporter<'v> {
    watch: &'v Watch,
    violations: &'v mut Violations,
}

impl<'v> Reporter<'v> {
    pub(super) fn new(watch: &'v Watch, violations: &'v mut Violations) -> Reporter<'v> {
        Reporter { watch, violations }
    }

    /// Records a violation, prefixing its description with the watch ID.
    pub(super) fn report(&mut self, kind: Kind, at: Revision, describe: impl FnOnce() -> String) {
        let id = self.watch.id;
        self.violations
            .push_for_watch(kind, id, at, || format!("watch {id} {}", describe()));
    }
}
