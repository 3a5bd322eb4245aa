//! Tracks the unacknowledged appends on one connection.
//!
//! A *notice* is an append that gets no response unless it is rejected, so it is not tracked.
//!
//! Several requests can end at the same entry, because empty appends only carry the commit index.
//! openraft attributes a response to the earliest of them (`InflightAppendQueue::drain_acked`), so
//! it never confirms a read that began after the response was sent.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::raft::types::{Entry, RaftLogId, TypeConfig};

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

impl InflightAppends {
    pub(in crate::raft) fn len(&self) -> usize {
        self.sent.len()
    }

    pub(in crate::raft) fn bytes(&self) -> usize {
        self.sent.iter().map(|sent| sent.bytes).sum()
    }

    pub(super) fn oldest_bytes(&self) -> usize {
        self.sent.front().map_or(0, |sent| sent.bytes)
    }

    /// Returns the send time of the oldest request.
    pub(in crate::raft) fn oldest(&self) -> Option<Instant> {
        self.sent.front().map(|sent| sent.at)
    }

    /// Returns the age of the oldest request, unless the follower has synced its entries before.
    pub(super) fn sync_latency(&self) -> Option<Duration> {
        let oldest = self.sent.front().filter(|sent| sent.end != self.matched)?;
        Some(oldest.at.elapsed())
    }

    /// Records a request that needs a response.
    pub(super) fn on_send(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        self.sent.push_back(SentAppend {
            at: Instant::now(),
            bytes: request.entries.iter().map(entry_bytes).sum(),
            end: end_of(request),
        });
    }

    /// Records the response to the oldest request: the follower's log matches up to `matching`.
    /// Returns false if no request was in flight, or if it did not have that entry.
    pub(super) fn on_ack(&mut self, matching: Option<RaftLogId>) -> bool {
        self.matched = matching;
        self.sent.pop_front().is_some_and(|it| matching <= it.end)
    }
}

/// Returns the follower's last matching entry if it accepts `request`.
pub(super) fn end_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<RaftLogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

pub(super) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

#[cfg(test)]
mod tests {

    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::types::{Vote, raft_log_id};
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
    fn ack_beyond_the_request_or_without_one_is_a_protocol_error() {
        let mut appends = InflightAppends::default();
        appends.on_send(&request(5, 2));
        appends.on_send(&request(6, 1));
        assert!(appends.on_ack(Some(id(5))));
        assert!(!appends.on_ack(Some(id(7))));
        assert!(!appends.on_ack(Some(id(6))));
    }
}
