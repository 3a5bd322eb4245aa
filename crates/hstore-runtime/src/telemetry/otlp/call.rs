//! Builds the spans of a traced call.
//!
//! A write that is forwarded to the leader carries its trace ID and the ID of its `forward` span,
//! which becomes the parent of the leader's span.
//!
//! Invariant: the span of a call is the parent of all its stage spans and encloses them in time.

use std::sync::Arc;

use bytes::Bytes;
use hstore_node::{RemoteTrace, RequestTrace, TraceTimestamps};
use tokio::time::Instant;
use tonic::Code;

use super::context::TraceParent;
use super::wire::{Attribute, Span, SpanStatus};

const KIND_INTERNAL: i32 = 1;
const KIND_SERVER: i32 = 2;

/// The span for the round trip of a write to the leader.
const FORWARD: &str = "forward";
/// The span for the leader's handling of a forwarded write.
const LEAD: &str = "lead";

/// A sampled RPC in progress.
#[derive(Debug)]
pub struct TracedCall {
    trace: u128,
    span_id: u64,
    parent: Option<u64>,
    /// The caller's `tracestate`.
    state: Box<str>,
    path: &'static str,
    started_at: Instant,
    /// The ID of the `forward` span, used only if the call is forwarded.
    forward: u64,
    pub(super) request_trace: Arc<RequestTrace>,
}

impl TracedCall {
    pub(super) fn begin(
        path: &'static str,
        context: Option<TraceParent>,
        trace: u128,
        state: String,
    ) -> TracedCall {
        let mut call = TracedCall {
            trace,
            span_id: random_span_id(),
            forward: random_span_id(),
            parent: context.map(|context| context.span),
            state: state.into(),
            path,
            started_at: Instant::now(),
            request_trace: Arc::default(),
        };
        call.request_trace = Arc::new(RequestTrace::with_context(call.token()));
        call
    }

    /// Encodes the trace ID and the `forward` span ID for the leader.
    pub(super) fn token(&self) -> Bytes {
        let trace = self.trace.to_be_bytes();
        let forward = self.forward.to_be_bytes();
        Bytes::from([&trace[..], &forward].concat())
    }

    /// Builds the spans, with the current time as the end of the call.
    pub(super) fn spans(&self, code: Code) -> Vec<Span> {
        let clock = Clock::now();
        let now = clock.now;
        let name = self.path.trim_start_matches('/');
        let (service, method) = name.split_once('/').unwrap_or((name, ""));
        let mut root = span(self.trace, &clock, self.span_id, name, self.started_at, now);
        root.kind = KIND_SERVER;
        root.parent_span_id = self.parent.map_or_else(Vec::new, encode_id);
        root.attributes = vec![
            Attribute::text("rpc.system", "grpc"),
            Attribute::text("rpc.service", service),
            Attribute::text("rpc.method", method),
            Attribute::number("rpc.grpc.status_code", i64::from(code as i32)),
        ];
        if code != Code::Ok {
            root.status = Some(error_status(code.description()));
        }
        let mut spans = vec![root];
        for (name, from, to) in stages(&self.request_trace.timestamps(), now) {
            let span_id = if name == FORWARD {
                self.forward
            } else {
                random_span_id()
            };
            let mut span = span(self.trace, &clock, span_id, name, from, to);
            span.parent_span_id = encode_id(self.span_id);
            spans.push(span);
        }
        for span in &mut spans {
            span.trace_state.push_str(&self.state);
        }
        spans
    }
}

/// Builds the leader's spans for a forwarded write. Returns none if the trace token has an unknown
/// format or the write was never queued.
pub(super) fn leader_spans(remote: &RemoteTrace) -> Vec<Span> {
    let token = remote.context.split_first_chunk::<16>();
    let Some((trace, parent)) = token.filter(|(_, parent)| parent.len() == 8) else {
        return Vec::new();
    };
    let Some(started_at) = remote.moments.queued else {
        return Vec::new();
    };
    let trace = u128::from_be_bytes(*trace);
    let clock = Clock::now();
    let mut root = span(
        trace,
        &clock,
        random_span_id(),
        LEAD,
        started_at,
        remote.left,
    );
    root.kind = KIND_SERVER;
    root.parent_span_id = parent.to_vec();
    if !remote.is_done {
        root.status = Some(error_status("the write did not complete on this node"));
    }
    let root_id = root.id.clone();
    let mut spans = vec![root];
    for (name, from, to) in stages(&remote.moments, remote.left) {
        let mut span = span(trace, &clock, random_span_id(), name, from, to);
        span.parent_span_id.clone_from(&root_id);
        spans.push(span);
    }
    spans
}

fn span(trace: u128, clock: &Clock, span_id: u64, name: &str, from: Instant, to: Instant) -> Span {
    Span {
        trace_id: trace.to_be_bytes().to_vec(),
        id: encode_id(span_id),
        name: name.to_owned(),
        kind: KIND_INTERNAL,
        start_time_unix_nano: clock.unix(from),
        end_time_unix_nano: clock.unix(to.max(from)),
        ..Span::default()
    }
}

fn error_status(reason: &str) -> SpanStatus {
    SpanStatus {
        message: reason.to_owned(),
        code: 2,
    }
}

fn random_span_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}

fn encode_id(span: u64) -> Vec<u8> {
    span.to_be_bytes().to_vec()
}

/// Returns the name, start and end of each stage that the request passed through.
fn stages(timestamps: &TraceTimestamps, end: Instant) -> Vec<(&'static str, Instant, Instant)> {
    let TraceTimestamps {
        queued,
        handed_on: dispatched,
        is_forwarded,
        logged,
        synced,
        committed,
        applied,
        asked: requested,
        confirmed,
    } = *timestamps;
    let forwarded = dispatched.filter(|_| is_forwarded).map(|from| (from, end));
    let all = [
        ("queue", queued.zip(dispatched)),
        (FORWARD, forwarded),
        ("batch", dispatched.filter(|_| !is_forwarded).zip(logged)),
        ("log sync", logged.zip(synced)),
        ("replicate", logged.zip(committed)),
        ("apply", committed.zip(applied)),
        ("answer", applied.map(|from| (from, end))),
        ("read index", requested.zip(confirmed)),
        ("read", confirmed.map(|from| (from, end))),
    ];
    let stages = all.into_iter();
    stages
        .filter_map(|(name, times)| times.map(|(from, to)| (name, from, to)))
        .collect()
}

/// Simultaneous readings of the monotonic and wall clocks, for converting between them.
struct Clock {
    now: Instant,
    unix_ns: u64,
}

impl Clock {
    fn now() -> Clock {
        Clock {
            now: Instant::now(),
            unix_ns: unix_ns(),
        }
    }

    fn unix(&self, instant: Instant) -> u64 {
        let ago = self.now.saturating_duration_since(instant);
        self.unix_ns.saturating_sub(ago.as_nanos() as u64)
    }
}

fn unix_ns() -> u64 {
    hstore_net::clock::host_time().as_nanos() as u64
}
