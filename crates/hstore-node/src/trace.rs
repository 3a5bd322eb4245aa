//! Request tracing: records when a request passes each stage in the node.
//!
//! A request that is forwarded to the leader carries an opaque trace context. The leader traces its
//! part and queues the result for export as a [`RemoteTrace`].
//!
//! Invariants:
//! - Tracing only records timestamps. It never delays a request or affects its outcome.
//! - No timestamps are taken for untraced requests.
//! - The queue of remote traces is bounded; new traces are dropped when it is full.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::LogIndex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::sync::Mutex;

/// The number of timestamps retained per stage. Older log entries have none.
const RING_LEN_MAX: usize = 1024;

/// Forwarded requests with a longer trace context are not traced.
const CONTEXT_BYTES_MAX: usize = 64;

/// The capacity of the export queue. Further traces are dropped.
const REMOTE_TRACES_MAX: usize = 1024;

tokio::task_local! {
    static CURRENT_TRACE: Arc<RequestTrace>;
}

/// The time at which a request reached each stage, or `None` for stages it did not pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceTimestamps {
    /// The write entered the proposal queue.
    pub queued: Option<Instant>,
    /// The write left the queue as part of a batch.
    pub handed_on: Option<Instant>,
    /// Whether the write was forwarded to the leader. Stages on the leader are not recorded here.
    pub is_forwarded: bool,
    /// The entry was submitted to the log.
    pub logged: Option<Instant>,
    /// The entry was synced to this node's log.
    pub synced: Option<Instant>,
    /// The entry was committed and apply started.
    pub committed: Option<Instant>,
    /// The entry was applied to the store.
    pub applied: Option<Instant>,
    /// The read requested a read index.
    pub asked: Option<Instant>,
    /// The store reached the read index.
    pub confirmed: Option<Instant>,
}

/// The trace of a single request.
#[derive(Debug, Default)]
pub struct RequestTrace {
    timestamps: Mutex<TraceTimestamps>,
    context: Bytes,
}

impl RequestTrace {
    /// Creates a trace whose `context` is propagated to other nodes. The context must be short; an
    /// empty one is not propagated.
    pub fn with_context(context: Bytes) -> RequestTrace {
        RequestTrace {
            timestamps: Mutex::default(),
            context,
        }
    }

    pub(crate) fn context(&self) -> Bytes {
        self.context.clone()
    }

    /// Returns the timestamps recorded so far.
    pub fn timestamps(&self) -> TraceTimestamps {
        *self.timestamps.lock()
    }

    pub(crate) fn record(&self, update: impl FnOnce(&mut TraceTimestamps, Instant)) {
        let now = Instant::now();
        update(&mut self.timestamps.lock(), now);
    }
}

/// Runs `call` with `trace` as the current trace.
pub async fn with_trace<T>(trace: Arc<RequestTrace>, call: impl Future<Output = T>) -> T {
    CURRENT_TRACE.scope(trace, call).await
}

/// Returns the trace of the current request, if it is traced.
pub(crate) fn current() -> Option<Arc<RequestTrace>> {
    CURRENT_TRACE.try_with(Arc::clone).ok()
}

/// This node's part of the trace of a request that another node forwarded.
#[derive(Clone, Debug)]
pub struct RemoteTrace {
    /// The trace context sent by the forwarding node.
    pub context: Bytes,
    /// The timestamps recorded on this node.
    pub moments: TraceTimestamps,
    /// The time at which the request finished on this node.
    pub left: Instant,
    /// Whether the request finished with an outcome.
    pub is_done: bool,
}

/// Collects the traces of forwarded requests. Clones share the same queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct RemoteTraces(Option<Arc<ExportQueue>>);

#[derive(Debug)]
struct ExportQueue {
    sender: mpsc::Sender<RemoteTrace>,
    receiver: Mutex<Option<mpsc::Receiver<RemoteTrace>>>,
}

impl RemoteTraces {
    pub(crate) fn new(enabled: bool) -> RemoteTraces {
        let queue = || {
            let (sender, receiver) = mpsc::channel(REMOTE_TRACES_MAX);
            let receiver = Mutex::new(Some(receiver));
            Arc::new(ExportQueue { sender, receiver })
        };
        RemoteTraces(enabled.then(queue))
    }

    /// Takes the receiver of finished traces. Returns `None` if it was already taken or tracing is
    /// disabled.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<RemoteTrace>> {
        self.0.as_ref()?.receiver.lock().take()
    }

    /// Starts a trace for a forwarded request, if tracing is enabled and `context` is valid.
    pub(crate) fn start(&self, context: &Bytes) -> Option<Arc<RequestTrace>> {
        let is_valid = (1..=CONTEXT_BYTES_MAX).contains(&context.len());
        (is_valid && self.0.is_some())
            .then(|| Arc::new(RequestTrace::with_context(Bytes::copy_from_slice(context))))
    }

    /// Queues a finished trace for export.
    pub(crate) fn finish(&self, trace: &RequestTrace, is_done: bool) {
        if let Some(queue) = &self.0 {
            let remote = RemoteTrace {
                context: trace.context(),
                moments: trace.timestamps(),
                left: Instant::now(),
                is_done,
            };
            let _dropped = queue.sender.try_send(remote).is_err();
        }
    }
}

/// The recent timestamps of one stage, each with the highest log index it covers.
#[derive(Debug, Default)]
struct Ring(VecDeque<(LogIndex, Instant)>);

impl Ring {
    fn record(&mut self, upto: LogIndex) {
        if self.0.len() >= RING_LEN_MAX {
            self.0.pop_front();
        }
        self.0.push_back((upto, Instant::now()));
    }

    /// Returns the first timestamp that covers `index`.
    fn get(&self, index: LogIndex) -> Option<Instant> {
        let first = self.0.front()?.0;
        let mut entries = self.0.iter();
        let found = entries.find(|(upto, _)| *upto >= index)?;
        // An evicted timestamp may have covered the index first.
        let is_known = self.0.len() < RING_LEN_MAX || first < index;
        is_known.then_some(found.1)
    }
}

#[derive(Debug, Default)]
struct Rings {
    logged: Ring,
    synced: Ring,
    committed: Ring,
    applied: Ring,
}

/// Per-stage timestamps of recent log entries, if tracing is enabled. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline(Option<Arc<Mutex<Rings>>>);

impl Timeline {
    pub(crate) fn new(enabled: bool) -> Timeline {
        Timeline(enabled.then(Arc::default))
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    fn record(&self, upto: LogIndex, ring: impl FnOnce(&mut Rings) -> &mut Ring) {
        if let Some(rings) = &self.0 {
            ring(&mut rings.lock()).record(upto);
        }
    }

    pub(crate) fn logged(&self, upto: LogIndex) {
        self.record(upto, |rings| &mut rings.logged);
    }

    pub(crate) fn synced(&self, upto: LogIndex) {
        self.record(upto, |rings| &mut rings.synced);
    }

    pub(crate) fn committed(&self, upto: LogIndex) {
        self.record(upto, |rings| &mut rings.committed);
    }

    pub(crate) fn applied(&self, upto: LogIndex) {
        self.record(upto, |rings| &mut rings.applied);
    }

    /// Copies the timestamps of the entry at `index` into `trace`.
    pub(crate) fn fill_trace(&self, index: LogIndex, trace: &RequestTrace) {
        let Some(rings) = &self.0 else { return };
        let rings = rings.lock();
        let mut times = trace.timestamps.lock();
        times.logged = rings.logged.get(index);
        times.synced = rings.synced.get(index);
        times.committed = rings.committed.get(index);
        times.applied = rings.applied.get(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_gets_first_timestamp_that_covers_it() {
        let timeline = Timeline::new(true);
        timeline.logged(LogIndex(3));
        timeline.logged(LogIndex(7));
        timeline.synced(LogIndex(7));
        let times_at = |index| {
            let trace = RequestTrace::default();
            timeline.fill_trace(LogIndex(index), &trace);
            trace.timestamps()
        };
        assert!(
            times_at(3).logged <= times_at(4).logged && times_at(4).logged == times_at(7).logged
        );
        assert_eq!(times_at(2).logged, times_at(3).logged);
        assert_eq!(times_at(1).synced, times_at(7).synced);
        assert!(times_at(7).synced.is_some() && times_at(7).applied.is_none());
        assert_eq!(times_at(8), TraceTimestamps::default());
    }

    #[test]
    fn evicted_entry_has_no_timestamp() {
        let timeline = Timeline::new(true);
        for index in 1..=2 * RING_LEN_MAX as u64 {
            timeline.applied(LogIndex(index));
        }
        let trace = RequestTrace::default();
        timeline.fill_trace(LogIndex(5), &trace);
        assert_eq!(trace.timestamps().applied, None);
        timeline.fill_trace(LogIndex(2 * RING_LEN_MAX as u64), &trace);
        assert!(trace.timestamps().applied.is_some());
    }

    #[tokio::test]
    async fn remote_traces_are_validated_and_bounded() {
        let disabled = RemoteTraces::new(false);
        assert!(
            disabled.start(&Bytes::from_static(b"word")).is_none()
                && disabled.take_receiver().is_none()
        );
        let traces = RemoteTraces::new(true);
        assert!(traces.start(&Bytes::new()).is_none());
        assert!(traces.start(&Bytes::from(vec![1; 65])).is_none());
        let trace = traces.start(&Bytes::from_static(b"word"));
        let trace = trace.expect("the context is valid");
        trace.record(|times, now| times.queued = Some(now));
        for _ in 0..REMOTE_TRACES_MAX + 10 {
            traces.finish(&trace, true);
        }
        let mut finished = traces.take_receiver().expect("the receiver is available");
        assert!(traces.take_receiver().is_none());
        let first = finished.recv().await.expect("a trace is queued");
        assert_eq!((&first.context[..], first.is_done), (&b"word"[..], true));
        assert!(first.moments.queued.is_some());
        assert_eq!(finished.len(), REMOTE_TRACES_MAX - 1);
    }

    #[tokio::test]
    async fn tracing_is_opt_in() {
        assert!(current().is_none());
        let trace = Arc::new(RequestTrace::default());
        let seen = with_trace(trace.clone(), async {
            current()
                .expect("a trace is in scope")
                .record(|times, now| times.queued = Some(now));
            trace.timestamps().queued
        });
        assert!(seen.await.is_some());
        assert!(current().is_none());
        let disabled = Timeline::default();
        disabled.applied(LogIndex(1));
        assert!(!disabled.is_enabled());
    }
}
