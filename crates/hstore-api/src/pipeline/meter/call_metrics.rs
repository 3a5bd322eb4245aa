//! Per-method gRPC metrics.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use hstore_node::ResponsePermit;
use hstore_runtime::telemetry::metrics::{Counter, Histogram, versions};
use hstore_runtime::telemetry::otlp::TracedCall;
use http_body::{Frame, SizeHint};
use hyper::{HeaderMap, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use super::SharedMeter;
use crate::connection_limit::InFlightGuard;
use crate::memory::Charge;
use crate::methods::{METHODS, Method};

/// The label values of the gRPC status codes, indexed by code.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The default buckets of gRPC's Prometheus histograms.
const HANDLING_BOUNDS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Indexed like the gRPC method table.
pub(crate) static CALLS: [MethodMetrics; METHODS.len()] =
    [const { MethodMetrics::new() }; METHODS.len()];

#[derive(Debug)]
pub(crate) struct MethodMetrics {
    pub(crate) started: Counter,
    pub(crate) handled: [Counter; CODES.len()],
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    /// The latency of unary calls. Streams are excluded, because the client controls their
    /// duration.
    pub(crate) seconds: Histogram<11>,
}

impl MethodMetrics {
    const fn new() -> MethodMetrics {
        MethodMetrics {
            started: Counter::new(),
            handled: [const { Counter::new() }; CODES.len()],
            received_bytes: Counter::new(),
            sent_bytes: Counter::new(),
            seconds: Histogram::new(HANDLING_BOUNDS),
        }
    }
}

pub(crate) fn record_received(method: &'static Method, bytes: usize) {
    CALLS[method.index].received_bytes.add(bytes as u64);
}

/// Records the metrics of an in-flight RPC. If dropped early, it counts the RPC as canceled.
#[derive(Debug)]
pub(crate) struct CallMeter {
    method: &'static Method,
    /// `None` for a stream.
    started_at: Option<Instant>,
    ended: bool,
    /// The trace of a sampled stream, whose span ends with the stream.
    trace: Option<TracedCall>,
}

impl CallMeter {
    pub(crate) fn begin(method: &'static Method, headers: &HeaderMap) -> CallMeter {
        let is_stream = method.streams_responses();
        CALLS[method.index].started.add_one();
        versions::record(is_stream, headers);
        CallMeter {
            method,
            started_at: (!is_stream).then(Instant::now),
            ended: false,
            trace: None,
        }
    }

    /// Attaches a trace that ends with the call.
    pub(crate) fn with_trace(self, trace: TracedCall) -> CallMeter {
        let mut call = self;
        call.trace = Some(trace);
        call
    }

    /// Records the response size and status code.
    pub(crate) fn finish(mut self, bytes: usize, code: Code) {
        CALLS[self.method.index].sent_bytes.add(bytes as u64);
        self.end(code);
    }

    fn end(&mut self, code: Code) {
        if self.ended {
            return;
        }
        self.ended = true;
        let meter = &CALLS[self.method.index];
        meter.handled[code as usize].add_one();
        if let Some(started_at) = self.started_at {
            meter.seconds.record(started_at.elapsed());
        }
        if let Some(trace) = self.trace.take() {
            trace.end(code);
        }
    }
}

impl Drop for CallMeter {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// A response extension for a body that waits for a read thread or for memory while it is polled.
/// A chunk that it has begun must be finished, or it keeps its turn and blocks other clients.
#[derive(Clone)]
pub(crate) struct ReadsStore;

/// A response body that records the bytes sent and the gRPC status.
#[derive(Debug)]
pub(crate) struct MeteredBody {
    body: Body,
    /// `None` for a plain HTTP response.
    call: Option<CallMeter>,
    usage: Option<SharedMeter>,
    /// The response's share of the memory budget, held until the body is dropped.
    permit: Option<Arc<ResponsePermit>>,
    /// Whether the response had [`ReadsStore`].
    pub(crate) reads_store: bool,
    /// Covers the state of the request.
    _charge: Option<Arc<Charge>>,
    /// Marks the connection as busy until the body is dropped.
    _in_flight: Option<InFlightGuard>,
}

impl MeteredBody {
    /// Wraps a gRPC response. A trailers-only error response ends the call immediately.
    pub(crate) fn grpc(mut call: CallMeter, mut response: Response<Body>) -> Response<MeteredBody> {
        if let Some(code) = grpc_code(response.headers()) {
            call.end(code);
        }
        let call = Some(call);
        let usage = response.extensions_mut().remove();
        let permit = response.extensions_mut().remove();
        let charge = response.extensions_mut().remove();
        let reads_store = response.extensions().get::<ReadsStore>().is_some();
        response.map(|body| MeteredBody {
            body,
            call,
            usage,
            permit,
            reads_store,
            _charge: charge,
            _in_flight: None,
        })
    }

    pub(crate) fn with_guard(self, guard: InFlightGuard) -> MeteredBody {
        MeteredBody {
            _in_flight: Some(guard),
            ..self
        }
    }

    /// Returns whether the whole response already occupies memory, as that of a unary RPC does.
    pub(crate) fn is_buffered(&self) -> bool {
        match &self.call {
            Some(call) => !call.method.streams_responses(),
            None => http_body::Body::size_hint(&self.body).lower() > 0,
        }
    }

    pub(crate) fn is_plain_http(&self) -> bool {
        self.call.is_none()
    }

    /// Returns the memory permit, so that a response derived from this one can hold it.
    pub(crate) fn permit(&self) -> Option<Arc<ResponsePermit>> {
        self.permit.clone()
    }

    /// Wraps a plain HTTP response, for which no RPC metrics are recorded.
    pub(crate) fn plain(mut response: Response<Body>) -> Response<MeteredBody> {
        let permit = response.extensions_mut().remove();
        let charge = response.extensions_mut().remove();
        let reads_store = response.extensions().get::<ReadsStore>().is_some();
        response.map(|body| MeteredBody {
            body,
            call: None,
            usage: None,
            permit,
            reads_store,
            _charge: charge,
            _in_flight: None,
        })
    }
}

pub(crate) fn grpc_code(headers: &HeaderMap) -> Option<Code> {
    let value = headers.get(Status::GRPC_STATUS)?;
    Some(Code::from_bytes(value.as_bytes()))
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let frame = std::task::ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(call) = &mut this.call {
            match &frame {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        CALLS[call.method.index].sent_bytes.add(data.len() as u64);
                        if let Some(usage) = &this.usage {
                            usage.lock().sent(data.len());
                        }
                    }
                    if let Some(code) = frame.trailers_ref().and_then(grpc_code) {
                        call.end(code);
                    }
                }
                Some(Err(status)) => call.end(status.code()),
                None => {}
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
