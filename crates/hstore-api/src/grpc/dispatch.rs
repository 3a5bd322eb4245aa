//! Authorizes gRPC requests and routes them to their service.

use std::fmt;
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_node::{Node, RequestTrace};
use hstore_proto::status;
use hstore_telemetry::otlp::{self, TracedCall};
use hstore_tls::{Access, Caller, Port};
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap};
use tonic::{Code, Status};

use super::admission;
use super::budget::{
    BodySource, BoundedBody, Budget, BufferedBody, MESSAGE_OVERHEAD_BYTES, Reservation,
    StreamBuffer,
};
use super::cluster_id;
use super::gzip;
use super::kv::KvService;
use super::response_future::ResponseFuture;
use super::services::{ApiContext, REFLECTION_PATH, ServiceFuture, Services};
use super::stream_guard::while_tokens_are_valid;
use crate::auth::access::{self, AccessLevel};
use crate::auth::authorize::{Verdict, check, check_method, recheck};
use crate::call_metrics::CallMeter;
use crate::methods::is_stream;
use crate::options::ApiOptions;
use crate::stats::StatsHistory;

/// The total request budget, which is scaled down on nodes with little memory. Requests beyond it
/// are rejected as overloaded. It is twice the node's queue limit, plus headroom for requests that
/// are not queued yet.
const REQUESTS_BYTES_MAX: usize = 256 * 1024 * 1024;

/// One connection may use the total budget divided by this value.
const CONNECTION_DIVISOR: usize = 4;

/// The amount by which a request body may exceed the message size limit.
const BODY_OVERHEAD_BYTES: usize = 64 * 1024;

/// Long-lived client streams. Each message is small and few are buffered at a time, so the total
/// body size is not limited.
const CLIENT_STREAMS: [&str; 4] = [
    KEEP_ALIVE_PATH,
    WATCH_PATH,
    REFLECTION_PATH,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

pub(crate) const KEEP_ALIVE_PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

/// The factor by which a text (JSON) request may exceed the protobuf body size limit.
const TEXT_FACTOR: usize = 2;

/// The etcd methods that a learner serves, as in etcd. Range must be serializable.
const SERVED_BY_LEARNERS: [&str; 3] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
];

/// The path prefixes of etcd's services. Learners serve all other services without restriction.
const ETCD_SERVICES: [&str; 3] = ["/etcdserverpb.", "/v3electionpb.", "/v3lockpb."];

/// Routes the gRPC requests of one caller to services and charges them to a request budget.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    shared: Arc<Shared>,
    connection: Arc<ConnectionState>,
}

struct ConnectionState {
    budget: Arc<Budget>,
    port: Port,
    caller: Caller,
}

struct Shared {
    options: ApiOptions,
    /// The request budget of all connections.
    budget: Arc<Budget>,
    services: Services,
    kv: KvService,
    message_bytes_max: usize,
    /// The body size limit for all methods except `CLIENT_STREAMS`.
    body_bytes_max: usize,
    /// The request budget of one connection.
    connection_bytes_max: usize,
}

impl Dispatcher {
    pub(crate) fn new(
        context: ApiContext,
        options: ApiOptions,
        stats_history: Arc<StatsHistory>,
    ) -> Dispatcher {
        let (node, limits) = (context.node.clone(), context.limits);
        let requests_bytes_max = context.settings.scale_to_memory(REQUESTS_BYTES_MAX);
        let message_bytes_max = limits.request_bytes_max + MESSAGE_OVERHEAD_BYTES;
        let body_bytes_max = message_bytes_max + BODY_OVERHEAD_BYTES;
        let budget = Arc::new(Budget::new(requests_bytes_max));
        Dispatcher {
            connection: Arc::new(ConnectionState {
                budget: Arc::clone(&budget),
                port: Port::Client,
                caller: Caller::default(),
            }),
            shared: Arc::new(Shared {
                services: Services::new(context, &options, stats_history),
                options,
                budget,
                kv: KvService { node, limits },
                message_bytes_max,
                body_bytes_max,
                // The largest valid request must always fit.
                connection_bytes_max: (requests_bytes_max / CONNECTION_DIVISOR).max(body_bytes_max),
            }),
        }
    }

    /// Buffers the body of a text (JSON) request and charges it to the request budget.
    pub(crate) async fn read_body(&self, source: BodySource) -> Result<BufferedBody, Status> {
        let reservation = Reservation::new(self.budget(), TEXT_FACTOR * self.shared.body_bytes_max);
        BufferedBody::read(reservation, source).await
    }

    /// Returns a buffer for a body whose messages each have the size limit of a text request.
    pub(crate) fn buffer_stream(&self, source: BodySource) -> StreamBuffer {
        let reservation = Reservation::new(self.budget(), TEXT_FACTOR * self.shared.body_bytes_max);
        StreamBuffer::new(reservation, source)
    }

    /// Authorizes a plain HTTP request that requires `level`.
    pub(crate) async fn authorize_http(
        &self,
        level: AccessLevel,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        let (node, access) = (self.node(), &self.caller().access);
        match check(node, level, access, headers) {
            Verdict::Allow => Ok(()),
            Verdict::Defer(deferral) => recheck(node, level, access, headers, deferral).await,
        }
    }

    /// Runs the checks common to all RPCs (admission, learner, cluster ID, leader), starts metrics
    /// and tracing, and makes a preliminary authorization decision.
    pub(super) fn start_call(
        &self,
        method: usize,
        headers: &HeaderMap,
    ) -> Result<StartedCall, Status> {
        let (path, level) = access::ACCESS_TABLE[method];
        let access = &self.caller().access;
        admission::check(self.port(), access, self.options(), (path, level))?;
        if !is_served_by_learners(path) && self.node().is_learner() {
            let detail = "this node is a learner";
            return Err(status::failure(ErrorCode::NotForLearners, detail));
        }
        cluster_id::check(headers, self.node().cluster_id())?;
        // The Watch service makes this check itself, after waiting out an election.
        if path != WATCH_PATH {
            super::call::check_leader(headers, self.node())?;
        }
        let mut call = CallMeter::begin(method, headers);
        let mut trace_mode = TraceMode::Off;
        if let Some(traced) = otlp::begin(path, headers) {
            trace_mode = if is_stream(method) {
                let trace = traced.request_trace();
                call = call.with_trace(traced);
                TraceMode::Stream(trace)
            } else {
                TraceMode::Unary(traced)
            };
        }
        let verdict = check_method(self.node(), path, level, access, headers);
        Ok(StartedCall {
            call,
            trace_mode,
            verdict,
        })
    }

    /// Completes authorization. If `verdict` is deferred, catches up and checks again.
    pub(super) async fn authorize(
        &self,
        method: usize,
        headers: &HeaderMap,
        verdict: Verdict,
    ) -> Result<(), Status> {
        let (_, level) = access::ACCESS_TABLE[method];
        match verdict {
            Verdict::Allow => Ok(()),
            Verdict::Defer(deferral) => {
                // Boxed, or this rare path would enlarge the future of every request.
                let access = &self.caller().access;
                Box::pin(recheck(self.node(), level, access, headers, deferral)).await
            }
        }
    }

    /// Returns a dispatcher for `caller` that is limited to one connection's share of the request
    /// budget.
    pub(crate) fn for_connection(&self, port: Port, caller: Caller) -> Dispatcher {
        let budget = Budget::child(&self.shared.budget, self.shared.connection_bytes_max);
        self.with(Arc::new(budget), port, caller)
    }

    /// Returns a dispatcher for the same caller with the whole request budget. A text request may
    /// exceed the share of a connection.
    pub(crate) fn for_http(&self) -> Dispatcher {
        let budget = Arc::clone(&self.shared.budget);
        self.with(budget, self.port(), self.caller().clone())
    }

    fn with(&self, budget: Arc<Budget>, port: Port, caller: Caller) -> Dispatcher {
        Dispatcher {
            shared: Arc::clone(&self.shared),
            connection: Arc::new(ConnectionState {
                budget,
                port,
                caller,
            }),
        }
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.connection.caller
    }

    pub(crate) fn port(&self) -> Port {
        self.connection.port
    }

    pub(crate) fn options(&self) -> &ApiOptions {
        &self.shared.options
    }

    fn node(&self) -> &Node {
        &self.shared.kv.node
    }

    pub(super) fn budget(&self) -> &Arc<Budget> {
        &self.connection.budget
    }

    pub(super) fn kv(&self) -> &KvService {
        &self.shared.kv
    }

    pub(super) fn message_bytes_max(&self) -> usize {
        self.shared.message_bytes_max
    }

    /// Authorizes and serves an RPC.
    pub(crate) fn handle(&self, request: http::Request<BodySource>) -> ResponseFuture {
        let Some(method) = access::method_index(request.uri().path()) else {
            return ResponseFuture::ready(unknown_method(request.uri().path()));
        };
        let StartedCall {
            call,
            trace_mode,
            verdict,
        } = match self.start_call(method, request.headers()) {
            Ok(started) => started,
            Err(error) => return ResponseFuture::ready(error.into_http()),
        };
        match verdict {
            Verdict::Allow => {
                let (inner, reservation) = self.dispatch(method, request);
                let inner = instrument(trace_mode, inner);
                ResponseFuture::new(inner, Some(reservation), call)
            }
            Verdict::Defer(_) => {
                let inner = self.dispatch_deferred(method, request, verdict);
                ResponseFuture::new(instrument(trace_mode, inner), None, call)
            }
        }
    }

    /// Dispatches an RPC once the node has caught up and authorized it.
    fn dispatch_deferred(
        &self,
        method: usize,
        request: http::Request<BodySource>,
        verdict: Verdict,
    ) -> ServiceFuture {
        let dispatcher = self.clone();
        Box::pin(async move {
            if let Err(status) = dispatcher
                .authorize(method, request.headers(), verdict)
                .await
            {
                return Ok(status.into_http());
            }
            // Hold the reservation while the request is in flight.
            let (inner, _reservation) = dispatcher.dispatch(method, request);
            inner.await
        })
    }

    /// Routes an authorized RPC to the service named in its path.
    fn dispatch(
        &self,
        method: usize,
        request: http::Request<BodySource>,
    ) -> (ServiceFuture, Arc<Reservation>) {
        let reservation = Reservation::new(self.budget(), self.shared.body_bytes_max);
        let is_streaming = CLIENT_STREAMS.contains(&request.uri().path());
        let mut request = gzip::decompress(self, request);
        // Lets blocking RPCs (Lock, Campaign) release the reservation while they wait.
        request.extensions_mut().insert(Arc::clone(&reservation));
        request.extensions_mut().insert(self.caller().clone());
        let request = request.map(|source| {
            let body = if is_streaming {
                BoundedBody::streaming(source)
            } else {
                BoundedBody::new(Arc::clone(&reservation), source)
            };
            body.metered(method)
        });
        let mut response = self.shared.services.call(method, request);
        if matches!(self.caller().access, Access::Anonymous)
            && is_stream(method)
            && access::ACCESS_TABLE[method].1 != AccessLevel::Anyone
        {
            response = while_tokens_are_valid(self.node().clone(), response);
        }
        (response, reservation)
    }
}

impl fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher").finish_non_exhaustive()
    }
}

/// Per-call metrics, trace mode and preliminary authorization result.
pub(super) struct StartedCall {
    pub(super) call: CallMeter,
    pub(super) trace_mode: TraceMode,
    pub(super) verdict: Verdict,
}

/// How an RPC is traced.
pub(super) enum TraceMode {
    Off,
    /// The trace is active until the response starts. `MeteredBody` ends the span.
    Stream(Arc<RequestTrace>),
    /// The span ends when the handler returns.
    Unary(TracedCall),
}

/// Runs `inner` in the RPC's trace, if it has one.
fn instrument(trace_mode: TraceMode, inner: ServiceFuture) -> ServiceFuture {
    match trace_mode {
        TraceMode::Off => inner,
        TraceMode::Stream(trace) => Box::pin(hstore_node::with_trace(trace, inner)),
        TraceMode::Unary(traced) => Box::pin(traced.run(inner, |response| {
            let ok = response.as_ref().ok();
            let error = ok.and_then(|response| Status::from_header_map(response.headers()));
            error.map_or(Code::Ok, |status| status.code())
        })),
    }
}

fn is_served_by_learners(path: &str) -> bool {
    SERVED_BY_LEARNERS.contains(&path) || !ETCD_SERVICES.iter().any(|name| path.starts_with(name))
}

fn unknown_method(path: &str) -> http::Response<Body> {
    let detail = format!("unknown method {path}");
    status::failure(ErrorCode::Unsupported, detail).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::StartSettings;
    use crate::grpc::budget::FixedReservation;
    use crate::testing::*;

    #[tokio::test]
    async fn request_budget_scales_with_memory_limit() {
        let (context, _lifecycle) = api_context_with(|_config| {}).await;
        let context = ApiContext {
            settings: StartSettings::new(vec!["listen"], Vec::new(), Some(512 << 20)),
            ..context
        };
        let all = Dispatcher::new(context, ApiOptions::default(), Arc::default());
        let one = all.for_connection(Port::Client, Caller::default());
        for (dispatcher, bytes_max) in [(all, 64 << 20), (one, 16 << 20)] {
            assert!(FixedReservation::new(dispatcher.budget(), bytes_max).is_some());
            assert!(FixedReservation::new(dispatcher.budget(), bytes_max + 1).is_none());
        }
    }

    #[test]
    fn learners_serve_etcd_subset_and_all_hstore_methods() {
        let served = [
            "/etcdserverpb.KV/Range",
            "/etcdserverpb.Maintenance/Status",
            "/hstore.v1.Cluster/Describe",
        ];
        for path in served {
            assert!(is_served_by_learners(path), "{path}");
        }
        let paths = access::ACCESS_TABLE.iter().map(|(path, _)| *path);
        for path in paths.filter(|path| ETCD_SERVICES.iter().any(|name| path.starts_with(name))) {
            let is_served = SERVED_BY_LEARNERS.contains(&path);
            assert_eq!(is_served_by_learners(path), is_served, "{path}");
        }
    }
}
