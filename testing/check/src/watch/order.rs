//! Rules about the order of events and progress notifications within a stream.

use hstore_core::id::Revision;

use super::view::{Reporter, StreamView};
use crate::display;
use crate::history::WatchMessage;
use crate::violation::Kind;

/// Checks that event revisions never decrease and never exceed their response's header revision.
pub(super) fn ordered(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let mut newest = None;
    for (message, event) in view.events() {
        let at = event.record.meta.mod_revision;
        if let Some(newest) = newest
            && at < newest
        {
            reporter.report(Kind::WatchOutOfOrder, at, || {
                format!("received revision {at} after revision {newest}")
            });
        }
        let header = message.revision();
        if header < at {
            reporter.report(Kind::WatchOutOfOrder, at, || {
                format!("received revision {at} in a response with header revision {header}")
            });
        }
        newest = newest.max(Some(at));
    }
}

/// Checks that a stream delivers no event twice.
pub(super) fn unique(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    for pair in view.sorted_events().windows(2) {
        if pair[0] == pair[1] {
            let (at, key) = pair[0];
            reporter.report(Kind::WatchToldTwice, at, || {
                let key = display::quoted(key);
                format!("received {key} at revision {at} twice")
            });
        }
    }
}

/// Checks that a stream delivers no event before its start revision, which defaults to the node's
/// next revision.
pub(super) fn resumable(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let Some(start) = view.start else {
        return;
    };
    for (_, event) in view.events() {
        let at = event.record.meta.mod_revision;
        if at < start {
            reporter.report(Kind::WatchBeforeStart, at, || {
                format!("received revision {at}, but starts at {start}")
            });
        }
    }
}

/// Checks that no event arrives before its write was invoked.
pub(super) fn causality(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    for (message, event) in view.events() {
        let at = event.record.meta.mod_revision;
        if let Some((invoked, writer)) = view.timeline.writer(at)
            && invoked > message.at()
        {
            reporter.report(Kind::WatchForeseen, at, || {
                format!("received revision {at} before its write, operation {writer}, was invoked")
            });
        }
    }
}

/// Checks progress notifications: no event at or below the notified revision follows, and a
/// notification is never behind an earlier event or notification.
pub(super) fn bookmarkable(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let mut progress = Revision(0);
    let mut newest = Revision(0);
    for message in &view.stream.messages {
        for event in message.events() {
            let at = event.record.meta.mod_revision;
            if at <= progress {
                reporter.report(Kind::WatchBehindProgress, at, || {
                    format!("received revision {at} after progress notification {progress}")
                });
            }
            newest = newest.max(at);
        }
        if let WatchMessage::Progress { revision, .. } = message {
            let delivered = progress.max(newest);
            if *revision < delivered {
                reporter.report(Kind::WatchBehindProgress, *revision, || {
                    format!("received progress notification {revision} after reaching {delivered}")
                });
            }
            progress = progress.max(*revision);
        }
    }
}

/// Checks that no progress notification is below the revision just before the stream's start,
/// whether the stream starts in the future or in the past.
pub(super) fn early_progress(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let Some(start) = view.start else {
        return;
    };
    for progress in view.progress() {
        if progress < Revision(start.0 - 1) {
            reporter.report(Kind::WatchEarlyNotice, progress, || {
                format!("received progress notification {progress}, but starts at {start}")
            });
        }
    }
}
