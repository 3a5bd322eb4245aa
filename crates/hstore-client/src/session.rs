//! Assigns request IDs to a client's writes, so that a retried write is applied at most once (Raft
//! thesis, section 6.3).
//!
//! Invariants:
//! - Sequence numbers are never reused.
//! - `acknowledged_below` never passes a pending request, so the cluster retains its outcome for as
//!   long as it may be retried.

use std::collections::BTreeSet;

use hstore_core::command::RequestId;
use hstore_core::id::LogIndex;

/// A deduplication session. It lasts from the client's first write until the cluster expires it.
#[derive(Debug)]
pub(crate) struct Session {
    client: u64,
    start_index: LogIndex,
    next: u64,
    open: BTreeSet<u64>,
}

impl Session {
    /// Creates a session. `start_index` is an applied index that the client has observed.
    pub(crate) fn new(client: u64, start_index: LogIndex) -> Session {
        Session {
            client,
            start_index,
            next: 1,
            open: BTreeSet::new(),
        }
    }

    pub(crate) fn issued(&self, request: &RequestId) -> bool {
        self.client == request.client
    }

    /// Allocates a request ID, which stays pending until `close`.
    pub(crate) fn open(&mut self) -> RequestId {
        let sequence = self.next;
        self.next += 1;
        self.open.insert(sequence);
        RequestId {
            client: self.client,
            sequence,
            acknowledged_below: self.open.first().copied().unwrap_or(sequence),
            start_index: self.start_index,
        }
    }

    /// Marks a write as completed or abandoned. It must not be retried afterward.
    pub(crate) fn close(&mut self, request: &RequestId) {
        if self.issued(request) {
            self.open.remove(&request.sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_below_waits_for_the_oldest_open_request() {
        let mut session = Session::new(7, LogIndex(40));
        let one = session.open();
        let two = session.open();
        assert_eq!((one.sequence, one.acknowledged_below), (1, 1));
        assert_eq!((two.sequence, two.acknowledged_below), (2, 1));
        session.close(&two);
        assert_eq!(session.open().acknowledged_below, 1);
        session.close(&one);
        let four = session.open();
        assert_eq!((four.sequence, four.acknowledged_below), (4, 3));
        assert_eq!((four.client, four.start_index), (7, LogIndex(40)));
    }
}
