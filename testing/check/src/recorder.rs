//! Records client operations into a history during a run.
//!
//! The caller supplies all timestamps. Concurrent clients share one recorder behind a lock of their
//! choice; recording costs no more than a `Vec` push.
//!
//! Invariants:
//!
//! - Operation IDs are assigned in invocation order, starting at 1.
//! - An operation with no recorded outcome at the end of the run is unknown.
//! - The first outcome recorded for an operation is final.
//! - Watch messages stay in the order in which they were recorded.

use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;

use crate::history::{
    Call, ClientId, History, LogEntry, Moment, Operation, OperationId, Outcome, Stream, Watch,
    WatchId, WatchMessage, WatchSpec,
};

/// Builds a [`History`] incrementally.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    history: History,
}

impl Recorder {
    /// Starts recording a run against an empty store.
    pub fn new() -> Recorder {
        Recorder::default()
    }

    /// Starts recording a run against a store at revision `base`. The store's entire log must be
    /// recorded as well.
    pub fn from(base: Revision) -> Recorder {
        let mut recorder = Recorder::new();
        recorder.history.base = base;
        recorder
    }

    /// Records a request. Call this before sending it.
    pub fn invoke(&mut self, client: ClientId, now: Moment, call: Call) -> OperationId {
        let id = OperationId(self.history.operations.len() as u64 + 1);
        self.history.operations.push(Operation {
            id,
            client,
            invoked: now,
            returned: None,
            call,
            outcome: Outcome::Unknown,
        });
        id
    }

    /// Records a successful response. Call this after receiving it.
    pub fn complete(&mut self, id: OperationId, now: Moment, revision: Revision, reply: Reply) {
        self.set_outcome(id, now, Outcome::Answered { revision, reply });
    }

    /// Records an error. A write's outcome becomes unknown unless `code` guarantees that it was not
    /// applied.
    pub fn fail(&mut self, id: OperationId, now: Moment, code: ErrorCode) {
        let is_read = |operation: &Operation| matches!(operation.call, Call::Range { .. });
        if code.definitely_not_applied() || self.get(id).is_some_and(is_read) {
            self.set_outcome(id, now, Outcome::Refused { code });
        } else {
            self.give_up(id, now);
        }
    }

    /// Records that the client stopped waiting. The operation may still be applied.
    pub fn give_up(&mut self, id: OperationId, now: Moment) {
        self.set_outcome(id, now, Outcome::Unknown);
    }

    /// Records a new watch, initially without streams.
    pub fn watch(&mut self, client: ClientId, options: WatchSpec) -> WatchId {
        let id = WatchId(self.history.watches.len() as u64 + 1);
        self.history.watches.push(Watch {
            id,
            client,
            request: options,
            streams: Vec::new(),
        });
        id
    }

    /// Records a new stream for a watch, starting at revision `start` (0 for the next revision).
    /// Later messages are added to this stream. Call this before sending the request.
    pub fn stream(&mut self, id: WatchId, now: Moment, start: Revision) {
        if let Some(watch) = self.watch_mut(id) {
            watch.streams.push(Stream {
                invoked: now,
                start,
                ended: None,
                messages: Vec::new(),
            });
        }
    }

    /// Records the client's request to cancel the watch's current stream.
    pub fn end(&mut self, id: WatchId, now: Moment) {
        if let Some(stream) = self.current_stream(id) {
            stream.ended.get_or_insert(now);
        }
    }

    /// Records a message on the watch's current stream. Call this after receiving it.
    pub fn watch_message(&mut self, id: WatchId, message: WatchMessage) {
        if let Some(stream) = self.current_stream(id) {
            stream.messages.push(message);
        }
    }

    /// Records a grant or renewal that guarantees the lease until `until`. Call this after
    /// receiving the response.
    pub fn extend_lease(&mut self, lease: i64, until: Moment) {
        let expiry = &mut self.history.leases.entry(lease).or_default().until;
        *expiry = until.max(*expiry);
    }

    /// Records a request to revoke a lease. Call this before sending it.
    pub fn revoke(&mut self, lease: i64, now: Moment) {
        let lease = self.history.leases.entry(lease).or_default();
        lease.revoked.get_or_insert(now);
    }

    /// Adds committed log entries, which may be in any order.
    pub fn log(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        self.history.log.extend(entries);
        self.history.log.sort_by_key(|entry| entry.revision);
    }

    /// Returns the history recorded so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Ends the run and returns its history.
    pub fn finish(self) -> History {
        self.history
    }

    fn get(&self, id: OperationId) -> Option<&Operation> {
        let index = usize::try_from(id.0.checked_sub(1)?).ok()?;
        self.history.operations.get(index)
    }

    fn watch_mut(&mut self, id: WatchId) -> Option<&mut Watch> {
        let index = usize::try_from(id.0.checked_sub(1)?).ok()?;
        self.history.watches.get_mut(index)
    }

    fn current_stream(&mut self, id: WatchId) -> Option<&mut Stream> {
        self.watch_mut(id)?.streams.last_mut()
    }

    fn set_outcome(&mut self, id: OperationId, now: Moment, outcome: Outcome) {
        let index = id.0.checked_sub(1).and_then(|n| usize::try_from(n).ok());
        let operation = index.and_then(|index| self.history.operations.get_mut(index));
        if let Some(operation) = operation
            && operation.returned.is_none()
        {
            operation.returned = Some(now.max(operation.invoked));
            operation.outcome = outcome;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::calls;

    fn put() -> Call {
        Call::Put(calls::put(&"a".into(), &"1".into(), false))
    }

    #[test]
    fn indeterminate_error_makes_write_unknown() {
        let mut recorder = Recorder::new();
        let codes = [ErrorCode::Overloaded, ErrorCode::OutcomeUnknown];
        let [rejected, unknown] = codes.map(|code| {
            let id = recorder.invoke(ClientId(1), Moment(1), put());
            recorder.fail(id, Moment(2), code);
            id
        });
        let pending = recorder.invoke(ClientId(1), Moment(3), put());
        let history = recorder.finish();
        let ids: Vec<_> = history.operations.iter().map(|o| o.id).collect();
        assert_eq!(ids, [rejected, unknown, pending]);
        let unknown: Vec<_> = history
            .operations
            .iter()
            .map(Operation::is_unknown)
            .collect();
        assert_eq!(unknown, [false, true, true]);
        assert_eq!(history.operations[2].returned, None);
    }

    #[test]
    fn watch_messages_go_to_latest_stream() {
        let mut recorder = Recorder::new();
        let options = WatchSpec::new(hstore_core::key::KeyRange::all());
        let id = recorder.watch(ClientId(3), options);
        let created = |at| WatchMessage::Created {
            at: Moment(at),
            revision: Revision(at as i64),
        };
        recorder.watch_message(id, created(1));
        recorder.stream(id, Moment(2), Revision(0));
        recorder.watch_message(id, created(3));
        recorder.stream(id, Moment(4), Revision(4));
        recorder.end(id, Moment(5));
        recorder.end(id, Moment(6));
        recorder.watch_message(id, created(7));
        recorder.watch_message(WatchId(9), created(8));
        let history = recorder.finish();
        let streams = &history.watches[0].streams;
        assert_eq!(streams.len(), 2);
        assert_eq!(streams[0].messages, [created(3)]);
        assert_eq!(streams[0].ended, None);
        assert_eq!(streams[1].messages, [created(7)]);
        assert_eq!(streams[1].ended, Some(Moment(5)));
    }

    #[test]
    fn first_outcome_is_final() {
        let mut recorder = Recorder::new();
        let id = recorder.invoke(ClientId(1), Moment(5), put());
        recorder.complete(id, Moment(9), Revision(2), Reply::Put { previous: None });
        recorder.give_up(id, Moment(10));
        recorder.give_up(OperationId(0), Moment(10));
        recorder.give_up(OperationId(7), Moment(10));
        let history = recorder.finish();
        assert!(history.operations[0].response().is_some());
        assert_eq!(history.operations[0].returned, Some(Moment(9)));
    }
}
