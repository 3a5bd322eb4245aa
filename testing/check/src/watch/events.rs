//! Rules about the contents of each event.

use hstore_core::id::Revision;

use super::timeline::same_record;
use super::view::{Reporter, StreamView};
use crate::display;
use crate::violation::Kind;

/// Checks that every event matches the watch's key range and filters.
pub(super) fn filter(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let options = &view.watch.request;
    for (_, event) in view.events() {
        let record = &event.record;
        let deleted = record.meta.is_tombstone();
        if !options.matches(&record.key, deleted) {
            let at = record.meta.mod_revision;
            reporter.report(Kind::WatchUnwanted, at, || {
                let kind = if deleted { "delete" } else { "put" };
                let key = display::quoted(&record.key);
                format!("received a {kind} of {key} at revision {at}, which its filters exclude")
            });
        }
    }
}

/// Checks that each event matches the log, including the create revision and version that
/// distinguish a creation from an update.
pub(super) fn contents(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    for (_, event) in view.events() {
        let record = &event.record;
        let at = record.meta.mod_revision;
        if !view.timeline.covers(at) {
            continue;
        }
        let key = || display::quoted(&record.key);
        let Some(change) = view.timeline.change_at(at, &record.key) else {
            reporter.report(Kind::WatchPhantom, at, || {
                format!(
                    "received {} at revision {at}, which is not in the log",
                    key()
                )
            });
            continue;
        };
        let deleted = record.meta.is_tombstone();
        let value = (!deleted).then_some(&record.value);
        if change.value != value {
            reporter.report(Kind::WatchPhantom, at, || {
                format!(
                    "received {} at revision {at} with a value not in the log",
                    key()
                )
            });
            continue;
        }
        if let Some(expected) = change.record()
            && change.is_known
            && !same_record(&expected, record)
        {
            reporter.report(Kind::WatchWrongOrigin, at, || {
                let expected = display::record(&expected);
                let actual = display::record(record);
                format!("received {actual}, expected {expected}")
            });
        }
    }
}

/// Checks that, with `prev_kv`, each event includes the previous record from the log. It may be
/// absent only if the event created the key or the record was compacted.
pub(super) fn previous(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    for (message, event) in view.events() {
        let at = event.record.meta.mod_revision;
        let actual = event.previous.as_ref();
        let mut report = |expected: &str| {
            reporter.report(Kind::WatchWrongPrevious, at, || {
                let actual = display::optional(actual);
                let key = display::quoted(&event.record.key);
                format!("received prev_kv {actual} for {key} at revision {at}, expected {expected}")
            });
        };
        if !view.watch.request.prev_kv {
            if actual.is_some() {
                report("nothing, because it was not requested");
            }
            continue;
        }
        let change = view.timeline.change_at(at, &event.record.key);
        let Some(change) = change.filter(|change| change.is_known) else {
            continue;
        };
        let expected = view.timeline.replaced(change);
        let is_valid = match (&expected, actual) {
            (None, None) => true,
            (Some(expected), Some(actual)) => same_record(expected, actual),
            // Compaction keeps only a key's latest record as of the compact revision.
            (Some(_), None) => {
                let below = Revision(at.0 - 1);
                view.timeline
                    .compactions
                    .may_have_dropped(below, message.at())
            }
            (None, Some(_)) => false,
        };
        if !is_valid {
            report(&display::optional(expected.as_ref()));
        }
    }
}
