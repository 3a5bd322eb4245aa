//! Tracks the unacknowledged appends on one connection.
//!
//! Several requests can end at the same entry, because empty appends only carry the commit index.
//! openraft treats one response as acknowledging all of them, and confirms reads by the send time
//! of one of them (`InflightAppendQueue::drain_acked`, `PendingReadQueue`). Whichever it chooses, a
//! delayed response must not confirm a read that began after the response was sent.
//!
//! Invariants:
//! - openraft receives a response only once all requests that end at its entry are acknowledged.
//! - A *notice* is an append that gets no response unless it is rejected. It never ends at the same
//!   entry as a request in flight.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::pacer::entry_bytes;
use super::types::{RaftLogId, TypeConfig};

/// A request that is waiting for its response.
struct SentAppend {
    at: Instant,
    bytes: usize,
    /// The follower's last matching entry if it accepts the request.
    end: Option<RaftLogId>,
}

/// The unacknowledged appends, oldest first.
#[derive(Default)]
pub(super) struct InflightAppends {
    sent: VecDeque<SentAppend>,
    /// The last entry that the follower acknowledged on this connection.
    matched: Option<RaftLogId>,
}

/// How to handle an acknowledgment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ack {
    /// Pass it to openraft.
    Deliver,
    /// Withhold it, because a later request ends at the same entry.
    Withhold,
    /// A protocol error: no request was in flight, or it did not have the acknowledged entry.
    Unexpected,
}

impl InflightAppends {
    pub(super) fn len(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.sent.iter().map(|sent| sent.bytes).sum()
    }

    pub(super) fn oldest_bytes(&self) -> usize {
        self.sent.front().map_or(0, |sent| sent.bytes)
    }

    /// Returns the send time of the oldest request.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.sent.front().map(|sent| sent.at)
    }

    /// Returns the age of the oldest request, unless the follower has synced its entries before.
    pub(super) fn sync_latency(&self) -> Option<Duration> {
        let oldest = self.sent.front().filter(|sent| sent.end != self.matched)?;
        Some(oldest.at.elapsed())
    }

    /// Returns whether the newest request ends at `end`.
    pub(super) fn ends_at(&self, end: Option<RaftLogId>) -> bool {
        self.sent.back().is_some_and(|sent| sent.end == end)
    }

    /// Records a request that is being sent, and returns whether it needs a response.
    pub(super) fn on_send(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        must_sync: bool,
    ) -> bool {
        let end = end_of(request);
        let is_notice = !must_sync && !self.ends_at(end);
        if !is_notice {
            let at = Instant::now();
            let bytes = request.entries.iter().map(entry_bytes).sum();
            self.sent.push_back(SentAppend { at, bytes, end });
        }
        !is_notice
    }

    /// Records the response to the oldest request: the follower's log matches up to `matching`.
    pub(super) fn on_ack(&mut self, matching: Option<RaftLogId>) -> Ack {
        let Some(SentAppend { end, .. }) = self.sent.pop_front().filter(|it| matching <= it.end)
        else {
            return Ack::Unexpected;
        };
        self.matched = matching;
        match self.sent.front() {
            Some(next) if next.end == end => Ack::Withhold,
            _ => Ack::Deliver,
        }
    }
}

/// Returns the follower's last matching entry if it accepts `request`.
pub(super) fn end_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<RaftLogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

#[cfg(test)]
mod tests {

    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::types::{Entry, Vote, raft_log_id};
    use crate::testing::log_id;

    fn id(index: u64) -> RaftLogId {
        raft_log_id(log_id(index))
    }

    /// Builds a request with `entries` entries that ends at index `end`.
    fn request(end: u64, entries: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(end - entries)),
            entries: (end - entries + 1..=end)
                .map(|index| Entry::new_blank(id(index)))
                .collect(),
            leader_commit: Some(id(end - 1)),
        }
    }

    #[test]
    fn ack_is_withheld_while_later_request_ends_at_same_entry() {
        let mut appends = InflightAppends::default();
        assert!(appends.on_send(&request(5, 2), true));
        assert!(
            appends.on_send(&request(5, 0), false),
            "entry 5 is still in flight"
        );
        assert!(appends.on_send(&request(5, 0), false));
        assert!(appends.on_send(&request(6, 1), true));
        assert_eq!(appends.on_ack(Some(id(5))), Ack::Withhold);
        assert_eq!(appends.on_ack(Some(id(5))), Ack::Withhold);
        assert_eq!(appends.on_ack(Some(id(5))), Ack::Deliver);
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Deliver);
        assert_eq!(appends.len(), 0);
    }

    #[test]
    fn ack_beyond_the_request_is_a_protocol_error() {
        let mut appends = InflightAppends::default();
        appends.on_send(&request(5, 1), true);
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Unexpected);
    }

    #[test]
    fn empty_append_at_matched_entry_needs_no_response() {
        let mut appends = InflightAppends::default();
        assert!(appends.on_send(&request(5, 1), true));
        assert_eq!(appends.on_ack(Some(id(5))), Ack::Deliver);
        assert!(!appends.on_send(&request(5, 0), false));
        assert!(appends.oldest().is_none(), "no request is in flight");
        assert!(appends.on_send(&request(6, 1), true));
        assert!(appends.on_send(&request(6, 0), false));
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Withhold);
        // If this were a notice, openraft would attribute the outstanding response to it.
        assert!(appends.on_send(&request(6, 0), false));
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Withhold);
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Deliver);
        assert_eq!(appends.on_ack(Some(id(6))), Ack::Unexpected);
    }
}
