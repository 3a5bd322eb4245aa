//! Checks that watches deliver the events in the log completely, exactly once and in order.
//!
//! Watches may lag, so they are not linearizable. However, no event may be missing between a
//! watch's start and its reported position. Rules that depend on the actual writes compare against
//! the log; events that it does not cover are counted as unchecked.
//!
//! Invariants:
//!
//! - A rule inspects the received messages and the log, never another rule.
//! - A fragmented response counts as delivered once its last fragment arrives. If the stream
//!   disconnects earlier, the next stream delivers it again.

mod events;
mod messages;
mod order;
mod reliable;
mod timeline;
mod view;

use crate::history::History;
use crate::violation::Violations;
use timeline::Timeline;
use view::{Reporter, StreamView};

/// The results of the watch checker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The violations found.
    pub violations: Violations,
    /// Total watches.
    pub watches: u64,
    /// Total streams across all watches.
    pub streams: u64,
    /// Events delivered.
    pub events: u64,
    /// Progress notifications delivered.
    pub marks: u64,
    /// Events not covered by the log, which were only checked against each other.
    pub unchecked: u64,
}

type Rule = fn(&StreamView<'_>, &mut Reporter<'_>);

/// The per-stream rules. `reliable` runs separately because it spans all streams of a watch.
const RULES: &[Rule] = &[
    messages::atomic,
    order::bookmarkable,
    messages::cancellation,
    events::filter,
    order::causality,
    order::early_progress,
    order::ordered,
    events::contents,
    messages::lifecycle,
    events::previous,
    order::resumable,
    order::unique,
];

/// Checks all watches in a history.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    if history.watches.is_empty() {
        return findings;
    }
    let timeline = Timeline::new(history);
    for watch in &history.watches {
        findings.watches += 1;
        let view = |stream| StreamView::new(watch, stream, &timeline);
        let views: Vec<StreamView<'_>> = watch.streams.iter().map(view).collect();
        let mut reporter = Reporter::new(watch, &mut findings.violations);
        for view in &views {
            for rule in RULES {
                rule(view, &mut reporter);
            }
        }
        reliable::check(&views, &mut reporter);
        for view in &views {
            findings.streams += 1;
            findings.marks += view.progress().count() as u64;
            for (_, event) in view.events() {
                findings.events += 1;
                findings.unchecked += u64::from(!timeline.covers(event.record.meta.mod_revision));
            }
        }
    }
    findings
}
