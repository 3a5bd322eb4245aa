//! Exports request traces to an OpenTelemetry collector over OTLP/gRPC.
//!
//! Tracing is disabled unless an endpoint is configured.
//!
//! Invariants:
//! - Disabled tracing costs one branch per request.
//! - Requests never wait for the exporter. When its bounded queue is full, spans are counted and
//!   dropped.
//! - A slow or unavailable collector only causes spans to be lost.

mod call;
mod context;
mod export;
#[cfg(test)]
mod tests;
// Public for the mock collectors in other crates' tests.
pub mod wire;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hstore_node::{RemoteTrace, RequestTrace};
use hyper::HeaderMap;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Code;

pub use call::TracedCall;
use context::TraceParent;
pub use context::{TRACEPARENT, TRACESTATE};
pub use export::{Exporter, endpoint};
use wire::Span;

use crate::telemetry::metrics::Counter;

/// Spans accepted by the collector.
pub static EXPORTED: Counter = Counter::new();

/// Spans lost to a full queue or a failed or rejected export.
pub static DROPPED: Counter = Counter::new();

/// Capacity of the export queue. Further spans are dropped.
const QUEUE_MAX: usize = 4096;

/// How long a shutdown waits for the export of queued spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A sampling ratio of 1, in parts per million.
pub const RATIO_ONE: u32 = 1_000_000;

/// The process-wide tracer.
static TRACER: OnceLock<Tracer> = OnceLock::new();

/// Samples requests and queues their spans for export.
#[derive(Debug)]
pub struct Tracer {
    queue: mpsc::Sender<Span>,
    ratio: u32,
    shutdown: CancellationToken,
}

/// The exporter's end of a [`Tracer`].
#[derive(Debug)]
pub struct SpanQueue {
    spans: mpsc::Receiver<Span>,
    shutdown: CancellationToken,
}

impl Tracer {
    /// Creates a tracer and its export queue. `ratio` is the sampling ratio, in parts per million,
    /// for requests without a valid `traceparent`.
    pub fn new(ratio: u32) -> (Tracer, SpanQueue) {
        let (queue, spans) = mpsc::channel(QUEUE_MAX);
        let shutdown = CancellationToken::new();
        let tracer = Tracer {
            queue,
            ratio,
            shutdown: shutdown.clone(),
        };
        (tracer, SpanQueue { spans, shutdown })
    }

    /// Makes this the process-wide tracer.
    pub fn install(self) {
        // A process runs one node, so this happens only once.
        let _already_set = TRACER.set(self);
    }

    fn begin(&self, path: &'static str, headers: &HeaderMap) -> Option<TracedCall> {
        let context = TraceParent::from_headers(headers);
        let trace = match context {
            Some(context) if !context.is_sampled => return None,
            Some(context) => context.trace,
            // Samplers rely on the low bytes of the trace ID being random.
            None => rand::random_range(1..=u128::MAX),
        };
        let is_sampled = || {
            let ppm = (u64::from(trace as u32) * u64::from(RATIO_ONE)) >> 32;
            ppm < u64::from(self.ratio)
        };
        if context.is_none() && !is_sampled() {
            return None;
        }
        // `tracestate` has no meaning without a valid `traceparent`.
        let state = context.map(|_| context::trace_state(headers));
        Some(TracedCall::begin(
            path,
            context,
            trace,
            state.unwrap_or_default(),
        ))
    }

    fn end(&self, call: &TracedCall, code: Code) {
        self.enqueue(call.spans(code));
    }

    fn enqueue(&self, spans: Vec<Span>) {
        for span in spans {
            if self.queue.try_send(span).is_err() {
                DROPPED.add_one();
            }
        }
    }
}

/// Starts tracing a call. Returns `None` if tracing is disabled or the call is not sampled.
#[inline]
pub fn begin(path: &'static str, headers: &HeaderMap) -> Option<TracedCall> {
    TRACER.get()?.begin(path, headers)
}

/// Exports the queued spans and stops the exporter.
pub async fn flush() {
    let Some(tracer) = TRACER.get() else { return };
    tracer.shutdown.cancel();
    if timeout(FLUSH_TIMEOUT, tracer.queue.closed()).await.is_err() {
        tracing::warn!("dropping the remaining spans: the trace collector did not respond in time");
    }
}

/// Queues spans for writes forwarded by other nodes, until the node stops.
pub async fn export_remote_traces(mut traces: mpsc::Receiver<RemoteTrace>) {
    while let Some(trace) = traces.recv().await {
        if let Some(tracer) = TRACER.get() {
            tracer.enqueue(call::leader_spans(&trace));
        }
    }
}

impl TracedCall {
    /// Returns the trace in which the node records its timestamps.
    pub fn request_trace(&self) -> Arc<RequestTrace> {
        Arc::clone(&self.request_trace)
    }

    /// Ends the call and queues its spans.
    pub fn end(&self, code: Code) {
        if let Some(tracer) = TRACER.get() {
            tracer.end(self, code);
        }
    }

    /// Runs `call` under this trace. `code` maps its result to a gRPC status.
    pub async fn run<T>(self, call: impl Future<Output = T>, code: impl FnOnce(&T) -> Code) -> T {
        let mut guard = EndOnDrop(self, Code::Cancelled);
        let response = hstore_node::with_trace(guard.0.request_trace(), call).await;
        guard.1 = code(&response);
        drop(guard);
        response
    }
}

/// Ends a call with a status code, even if its future is dropped.
struct EndOnDrop(TracedCall, Code);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(self.1);
    }
}
