//! What a node must remember to choose a remedy when its log and its store are unreadable.

use std::time::Duration;

use hstore_core::id::{Incarnation, NodeId};

use super::{Cause, NoReplacement};
use crate::raft::Tenure;
use crate::rollback_window::RollbackWindow;

/// The default limit. A disk that loses data more often is failing.
pub(crate) const REPLACEMENTS_PER_DAY: u32 = 3;

/// The highest limit on self-replacements, and the number that a node remembers.
pub const REPLACEMENTS_PER_DAY_MAX: u32 = 100;

const DAY: Duration = Duration::from_hours(24);

/// After this many stops for damage within `STOP_WINDOW`, a node no longer restarts in place.
const STOPS_MAX: usize = 3;
const STOP_WINDOW: Duration = Duration::from_mins(10);

/// The contents of the file `repair-history`. Times are milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct History {
    /// The last incarnation that has saved a vote in this directory.
    #[prost(fixed64, tag = "1")]
    pub(crate) incarnation: u64,
    /// Whether its cluster has other members.
    #[prost(bool, tag = "2")]
    pub(crate) has_peers: bool,
    /// The latest replacements, oldest first.
    #[prost(message, repeated, tag = "4")]
    replacements: Vec<Replacement>,
    #[prost(uint64, tag = "5")]
    pub(crate) replacements_total: u64,
    /// The latest times at which damage stopped the node.
    #[prost(uint64, repeated, tag = "6")]
    stops_ms: Vec<u64>,
    /// The last entry that needed a damaged value.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) failed_entry: Option<u64>,
    /// The former IDs whose files may be deleted. If this file is lost, all of them are kept.
    #[prost(uint64, repeated, tag = "8")]
    pub(crate) redundant_ids: Vec<u64>,
    /// The recent leaders, as far as `incarnation` knows them.
    #[prost(message, repeated, tag = "9")]
    pub(crate) lineage: Vec<Tenure>,
    /// An earlier release drops this field when it records its first leader. The window therefore
    /// starts over after a rollback, even if no upgraded member was left to see it.
    #[prost(message, optional, tag = "10")]
    pub(crate) rollback_window: Option<RollbackWindow>,
}

/// A node's change to a new member ID.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Replacement {
    /// The time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The ID that the node gave up.
    #[prost(uint64, tag = "2")]
    pub old_id: u64,
    /// The cause.
    #[prost(string, tag = "3")]
    pub reason: String,
}

impl History {
    pub(crate) const FILE: &str = "repair-history";

    pub(crate) fn describes(&self, incarnation: Incarnation) -> bool {
        self.incarnation == incarnation.0
    }

    /// Returns the replacements of the last day.
    pub(crate) fn recent_replacements(&self, now: Duration) -> impl Iterator<Item = &Replacement> {
        let all = self.replacements.iter();
        all.filter(move |it| is_within(DAY, it.time_ms, now))
    }

    /// Checks that `node` may begin its replacement, or continue it after a crash.
    pub(crate) fn check_replacement(
        &self,
        node: NodeId,
        limit: u32,
        now: Duration,
    ) -> Result<(), NoReplacement> {
        let earlier = self
            .recent_replacements(now)
            .filter(|it| it.old_id != node.0);
        match limit {
            _ if !self.has_peers => Err(NoReplacement::Alone),
            0 => Err(NoReplacement::Disabled),
            limit if earlier.count() >= limit as usize => Err(NoReplacement::Exhausted(limit)),
            _ => Ok(()),
        }
    }

    pub(crate) fn record_fence(&mut self, node: NodeId, cause: &Cause) {
        self.redundant_ids.retain(|id| *id != node.0);
        if cause.leaves_redundant_files() {
            push_bounded(
                &mut self.redundant_ids,
                node.0,
                REPLACEMENTS_PER_DAY_MAX as usize,
            );
        }
    }

    pub(crate) fn record_replacement(&mut self, node: NodeId, reason: &str, now: Duration) {
        if self
            .replacements
            .last()
            .is_none_or(|it| it.old_id != node.0)
        {
            let replacement = Replacement {
                time_ms: now.as_millis() as u64,
                old_id: node.0,
                reason: reason.to_owned(),
            };
            let len_max = REPLACEMENTS_PER_DAY_MAX as usize;
            push_bounded(&mut self.replacements, replacement, len_max);
            self.replacements_total += 1;
        }
    }

    /// Returns whether damage that stops the node should make it restart in place.
    pub(crate) fn may_restart(&self, now: Duration) -> bool {
        let stops = self.stops_ms.iter();
        stops.filter(|it| is_within(STOP_WINDOW, **it, now)).count() < STOPS_MAX
    }

    pub(crate) fn record_stop(&mut self, now: Duration) {
        push_bounded(&mut self.stops_ms, now.as_millis() as u64, STOPS_MAX);
    }
}

/// A time in the far future does not count either, because the clock was wrong then.
fn is_within(window: Duration, time_ms: u64, now: Duration) -> bool {
    now.abs_diff(Duration::from_millis(time_ms)) < window
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, len_max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(len_max));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::encode;

    #[test]
    fn limits_apply_to_a_sliding_window() {
        let mut history = History {
            has_peers: true,
            ..History::default()
        };
        for node in [1, 2, 3].map(NodeId) {
            assert!(history.may_restart(DAY));
            history.record_stop(DAY);
            for _attempt in 0..2 {
                assert_eq!(history.check_replacement(node, 3, DAY), Ok(()));
                history.record_replacement(node, "", DAY);
            }
        }
        let exhausted = Err(NoReplacement::Exhausted(3));
        assert_eq!(history.check_replacement(NodeId(4), 3, DAY), exhausted);
        assert_eq!(history.check_replacement(NodeId(4), 3, 2 * DAY), Ok(()));
        assert!(!history.may_restart(DAY) && history.may_restart(DAY + STOP_WINDOW));
    }

    #[test]
    fn format_is_pinned() {
        let mut history = History {
            incarnation: 1,
            has_peers: true,
            failed_entry: Some(7),
            ..History::default()
        };
        history.record_replacement(NodeId(2), "r", Duration::from_millis(3));
        history.record_stop(Duration::from_millis(6));
        let golden = b"\x01\x09\x01\0\0\0\0\0\0\0\x10\x01\
                       \x22\x07\x08\x03\x10\x02\x1a\x01r\x28\x01\x32\x01\x06\x38\x07";
        assert_eq!(encode(&history), golden[..]);
    }
}
