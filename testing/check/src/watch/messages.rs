//! Rules about how a stream starts, ends and groups events into responses.

use hstore_core::id::Revision;

use super::view::{Reporter, StreamView};
use crate::history::WatchMessage;
use crate::violation::Kind;

/// Checks that a stream starts with its only `Created` message and that nothing follows `Canceled`.
pub(super) fn lifecycle(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let mut is_canceled = false;
    for (index, message) in view.stream.messages.iter().enumerate() {
        let at = message.revision();
        if is_canceled {
            reporter.report(Kind::WatchPairing, at, || {
                format!("received a message at revision {at} after it was canceled")
            });
        }
        let is_created = matches!(message, WatchMessage::Created { .. });
        if is_created != (index == 0) {
            reporter.report(Kind::WatchPairing, at, || {
                let problem = if is_created {
                    "an unexpected `created` message"
                } else {
                    "a message before `created`"
                };
                format!("received {problem} at revision {at}")
            });
        }
        is_canceled |= matches!(message, WatchMessage::Canceled { .. });
    }
}

/// Checks that all events of a revision arrive in one response. A response may be fragmented only
/// if the client allows it, and its fragments must be contiguous.
pub(super) fn atomic(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    let mut incomplete = None;
    let mut newest = None;
    for message in &view.stream.messages {
        if let Some(revision) = incomplete
            && !matches!(message, WatchMessage::Events { .. })
        {
            reporter.report(Kind::WatchSplit, revision, || {
                format!("received another message between the fragments of revision {revision}")
            });
            incomplete = None;
        }
        let WatchMessage::Events {
            revision,
            events,
            more,
            ..
        } = message
        else {
            continue;
        };
        if *more && !view.watch.request.fragment {
            reporter.report(Kind::WatchSplit, *revision, || {
                format!("received revision {revision} in fragments without enabling them")
            });
        }
        let revisions = || events.iter().map(|event| event.record.meta.mod_revision);
        if incomplete.is_none()
            && let Some(newest) = newest
            && revisions().next() == Some(newest)
        {
            reporter.report(Kind::WatchSplit, newest, || {
                format!("received revision {newest} in two responses")
            });
        }
        newest = revisions().next_back().or(newest);
        incomplete = more.then_some(*revision);
    }
}

/// Checks that a watch is canceled only at the client's request, because a revision it needs was
/// compacted, or because the client lost read permission.
///
/// A cancellation for compaction must include the revision to resume from. Histories contain no
/// permissions, so denials are trusted here and must be checked separately.
pub(super) fn cancellation(view: &StreamView<'_>, reporter: &mut Reporter<'_>) {
    for message in &view.stream.messages {
        let WatchMessage::Canceled {
            at,
            revision,
            compacted,
            denied,
        } = message
        else {
            continue;
        };
        if *denied {
            if *compacted != Revision(0) {
                reporter.report(Kind::WatchWrongEnd, *revision, || {
                    format!("was canceled as both denied and compacted at {compacted}")
                });
            }
            continue;
        }
        if *compacted == Revision(0) {
            if view.stream.ended.is_none_or(|ended| ended > *at) {
                reporter.report(Kind::WatchWrongEnd, *revision, || {
                    "was canceled without a client request or a compact revision".to_owned()
                });
            }
            continue;
        }
        let below = Revision(compacted.0 - 1);
        if !view.timeline.compactions.may_have_dropped(below, *at) {
            reporter.report(Kind::WatchWrongEnd, *compacted, || {
                format!("was canceled for a compaction at {compacted} that never happened")
            });
        }
        let next = view.start.max(view.delivered.map(Revision::next));
        if let Some(next) = next
            && next >= *compacted
        {
            reporter.report(Kind::WatchWrongEnd, *compacted, || {
                format!(
                    "was canceled for a compaction at {compacted}, but its next revision was \
                     {next}"
                )
            });
        }
    }
}
