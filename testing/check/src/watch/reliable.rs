//! Checks that no event is missing between a watch's start and its last confirmed revision, across
//! all its streams. A gap between two streams is allowed only if it has no matching events.

use bytes::Bytes;
use hstore_core::id::Revision;

use super::view::{Reporter, StreamView};
use crate::display;
use crate::violation::Kind;

pub(super) fn check(views: &[StreamView<'_>], reporter: &mut Reporter<'_>) {
    let mut cursor: Option<Revision> = None;
    for view in views {
        let Some(from) = view.start else {
            continue;
        };
        if let Some(cursor) = cursor {
            let gap = missing(view, cursor.next(), Revision(from.0 - 1), &[]);
            for (at, key) in gap {
                reporter.report(Kind::WatchMissed, at, || {
                    let key = display::quoted(key);
                    format!(
                        "reached revision {cursor} and resumed at {from}, missing {key} at \
                         revision {at}"
                    )
                });
            }
        }
        if let Some(delivered) = view.delivered {
            for (at, key) in missing(view, from, delivered, &view.sorted_events()) {
                reporter.report(Kind::WatchMissed, at, || {
                    let key = display::quoted(key);
                    format!(
                        "missed {key} at revision {at} in a stream covering {from} to {delivered}"
                    )
                });
            }
        }
        let position = view
            .delivered
            .unwrap_or(Revision(0))
            .max(Revision(from.0 - 1));
        cursor = cursor.max(Some(position));
    }
}

/// Returns the matching changes in `from..=to` that are not in `received`, which must be sorted.
fn missing<'h>(
    view: &StreamView<'h>,
    from: Revision,
    to: Revision,
    received: &[(Revision, &Bytes)],
) -> Vec<(Revision, &'h Bytes)> {
    view.timeline
        .between(from, to)
        .iter()
        .filter(|change| {
            view.watch
                .request
                .matches(change.key, change.value.is_none())
        })
        .map(|change| (change.revision, change.key))
        .filter(|change| received.binary_search(change).is_err())
        .collect()
}
