//! HTTP on the client port: gRPC requests go to the dispatcher, all others through the route table
//! ([ADR 0011]).
//!
//! A handler parses the request, calls the node and renders the result. It contains no store logic.
//!
//! Invariants:
//! - On the client port, an unknown host name reaches only the health checks and the version.
//! - Plaintext on a port that requires TLS reaches no route, nor does any request on the peer port.
//! - Cross-origin requests with side effects are rejected, and no response is readable
//!   cross-origin, unless `cors` allows the origin.
//! - Every error carries a stable code.
//! - Only routes in the table are served, and only to callers with the route's access level.
//!
//! [ADR 0011]: ../../../../docs/adr/0011-http-api-and-dashboard.md

mod accept;
mod auth;
mod browser_guard;
mod cluster;
pub(crate) mod cors;
mod dashboard;
mod denial;
mod etag;
pub(crate) mod gateway;
pub(crate) mod health;
mod local_call;
mod login;
pub(crate) mod metrics;
mod node_routes;
mod openapi;
mod params;
mod percent;
mod plans;
pub(crate) mod problem;
mod query;
mod redirect;
mod request;
pub(crate) mod response;
mod rest;
mod route;
mod router;
pub(crate) mod service;
mod settings;
mod sse;
#[cfg(test)]
mod tests;
mod unsupported_headers;
mod version;

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::capacity::Usage;
use hstore_core::error::ErrorCode;
use hstore_http2::RequestHead;
use hstore_node::Node;
use hstore_proto::metadata;
use hstore_tls::{Access, Caller, Port};
use http_body::Body as _;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Version};
use tonic::body::Body;

pub use self::browser_guard::{HostGuard, check_origin};
use self::cluster::hub::Hub;
use self::gateway::Gateway;
pub(crate) use self::gateway::{MESSAGE_BYTES_MAX as WEBSOCKET_MESSAGE_BYTES_MAX, Upgrade};
use self::params::{Params, PathParams};
use self::plans::Plans;
use self::problem::HttpResult;
pub use self::problem::Problem;
use self::request::RequestContext;
use self::response::{empty_response, ok_response};
use self::route::{Endpoint, Handler, Route, Verb};
use self::router::Router;
use self::service::LocalService;
use crate::dispatch::Dispatcher;
pub(crate) use crate::dispatch::fast_path::FastCall;
use crate::dispatch::response_future::ResponseFuture;
use crate::errors::{not_enrolled, too_many_connections};
use crate::framing::is_grpc;
use crate::memory::{Account, CALL_BYTES, Charge, OverBudget, header_bytes};
use crate::methods::AccessLevel;
use crate::options::ApiConfig;
use crate::pipeline::admit::budget::BodySource;
use crate::pipeline::audit::{Auditor, Target};
use crate::pipeline::meter::call_metrics::MeteredBody;
use crate::request_body::RequestBody;
use crate::services::context::ApiContext;
use crate::stats::StatsHistory;

/// Default response headers. They forbid caching, MIME sniffing, framing, loading subresources and
/// cross-origin reads.
const HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    (
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    ),
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"),
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

/// The first path segments of the routes that serve any host name. Load balancers check them under
/// names of their own, and they reveal no keys and change nothing.
const ANY_HOST: [&str; 4] = ["health", "livez", "readyz", "version"];

/// The HTTP service on the client port. Clones share state.
#[derive(Clone, Debug)]
pub(crate) struct ClientPort {
    pub(crate) dispatcher: Dispatcher,
    web: Arc<WebState>,
    peer: Option<SocketAddr>,
}

/// State shared by all HTTP handlers.
#[derive(Debug)]
struct WebState {
    node: Node,
    guard: HostGuard,
    gateway: Gateway,
    router: Router,
    hub: Arc<Hub>,
    plans: Arc<Plans>,
    streams_max: Option<u32>,
}

impl ClientPort {
    pub(crate) fn new(
        context: ApiContext,
        options: ApiConfig,
        history: Arc<StatsHistory>,
    ) -> ClientPort {
        let node = context.node.clone();
        let address = node.status().member.client_address;
        let hub = Hub::new(
            node.clone(),
            Arc::clone(&context.lifecycle),
            Arc::clone(&history),
        );
        let guard = HostGuard::new(&address, &context.allowed_hosts);
        let streams_max = options.streams_max;
        let dispatcher = Dispatcher::new(context, options, history);
        let (gateway, paths) = Gateway::new();
        let gateway = gateway.with_calls_max(streams_max);
        ClientPort {
            dispatcher,
            peer: None,
            web: Arc::new(WebState {
                node,
                guard,
                gateway,
                router: Router::new(&paths),
                hub,
                plans: Arc::default(),
                streams_max,
            }),
        }
    }

    /// Returns the future that polls cluster status for event subscribers, and commits sign-outs. It
    /// never completes.
    pub(crate) fn run_background(&self) -> impl Future<Output = ()> + Send + use<> {
        let hub = Arc::clone(&self.web.hub);
        let node = self.web.node.clone();
        let sign_outs = Arc::clone(self.dispatcher.sign_outs());
        async move { _ = futures::future::join(hub.run(), sign_outs.run(&node)).await }
    }

    /// Returns the service for a connection from `peer`. Failed logins are throttled by peer
    /// address, and each connection may use only part of the request budget.
    pub(crate) fn for_connection(
        &self,
        port: Port,
        peer: SocketAddr,
        caller: Caller,
    ) -> ClientPort {
        ClientPort {
            peer: Some(peer),
            dispatcher: self.dispatcher.for_connection(port, caller, Some(peer)),
            web: Arc::clone(&self.web),
        }
    }

    pub(crate) fn auditor(&self) -> &Auditor {
        self.dispatcher.auditor()
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        self.dispatcher.account()
    }

    pub(crate) fn streams_max(&self) -> Option<u32> {
        self.web
            .streams_max
            .filter(|_| self.dispatcher.port() != Port::Peer)
    }

    /// Returns a fast-path call if the request qualifies and its body has fully arrived.
    pub(crate) fn fast_call(
        &self,
        head: &Arc<RequestHead>,
        body: Option<&Bytes>,
    ) -> Option<FastCall> {
        FastCall::parse(&self.dispatcher, head, body?)
    }

    /// Routes a request to the gRPC dispatcher or an HTTP handler.
    pub(crate) fn handle(&self, mut request: Request<RequestBody>) -> PendingResponse {
        if let Some(peer) = self.peer {
            request.extensions_mut().insert(peer);
        }
        // Browsers use HTTP/2 only over TLS, where certificate validation defeats DNS rebinding.
        // gRPC requests may therefore name any host, as etcd clients do.
        if request.version() == Version::HTTP_2 && is_grpc(request.headers()) {
            return PendingResponse::Grpc(self.dispatcher.handle(request.map(BodySource::Network)));
        }
        self.handle_http(request, WebState::resolve)
    }

    /// Handles a request on a listener that serves only metrics and health checks.
    pub(crate) fn handle_monitoring(&self, request: Request<RequestBody>) -> PendingResponse {
        self.handle_http(request, WebState::resolve_monitoring)
    }

    /// Fails a plain HTTP request beyond the connection limit, in the format of its route.
    pub(crate) fn refuse_surplus(&self, request: Request<RequestBody>) -> PendingResponse {
        self.handle_http(request, |_, _| Err(too_many_connections().into()))
    }

    fn handle_http(&self, mut request: Request<RequestBody>, resolve: Resolver) -> PendingResponse {
        let web = Arc::clone(&self.web);
        let dispatcher = self.dispatcher.for_http();
        request.extensions_mut().insert(dispatcher.caller().clone());
        let is_http2 = request.version() == Version::HTTP_2;
        let bytes = CALL_BYTES + request.uri().path().len() + header_bytes(request.headers());
        let Ok(charge) = Charge::new(dispatcher.budget(), bytes) else {
            return PendingResponse::Http(std::future::ready(over_budget(is_http2)).boxed());
        };
        let account = Arc::clone(self.account());
        let response = async move {
            if dispatcher.caller().access == Access::Plaintext
                && let Ok(Resolution::Route(route, _)) = resolve(&web, &request)
                && let Some(response) = redirect::to_https(&web.guard, &route, &request)
            {
                return with_default_headers(response);
            }
            let resolved = check_connection(&dispatcher).and_then(|()| resolve(&web, &request));
            let mut response = with_default_headers(match resolved {
                Ok(Resolution::Options(methods)) => options_response(&methods),
                Ok(Resolution::Route(route, params)) => {
                    web.dispatch(dispatcher, &route, params, request).await
                }
                Err(problem) if gateway::canonical_path(request.uri().path()).is_some() => {
                    gateway::problem(problem)
                }
                Err(Problem {
                    code: ErrorCode::NoSuchPath,
                    ..
                }) if first_segment(&request) == "v2" => no_v2_api(),
                Err(problem) => problem.response(),
            });
            // Anonymous callers must not fill the budget of blocked responses with many streams.
            if is_http2
                && !account.is_trusted()
                && charge
                    .grow(response.body().size_hint().lower() as usize)
                    .is_err()
            {
                return over_budget(is_http2);
            }
            response.extensions_mut().insert(Arc::new(charge));
            response
        };
        PendingResponse::Http(response.boxed())
    }

    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.dispatcher.usage().chain([self.web.hub.usage()])
    }
}

/// The future returned by [`ClientPort::handle`].
#[allow(
    clippy::large_enum_variant,
    reason = "boxing would allocate for every RPC"
)]
pub(crate) enum PendingResponse {
    Grpc(ResponseFuture),
    Http(BoxFuture<'static, Response<Body>>),
}

impl Future for PendingResponse {
    type Output = Result<Response<MeteredBody>, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            PendingResponse::Grpc(future) => Pin::new(future).poll(context),
            PendingResponse::Http(future) => future
                .as_mut()
                .poll(context)
                .map(MeteredBody::plain)
                .map(Ok),
        }
    }
}

impl WebState {
    /// Resolves the request's route and runs the host, transfer coding and origin checks.
    fn resolve(&self, request: &Request<RequestBody>) -> Result<Resolution, Problem> {
        if ANY_HOST.contains(&first_segment(request)) {
            browser_guard::check_single_host(request)?;
        } else {
            self.guard.check_host(request)?;
        }
        self.find_route(request)
    }

    /// Like `resolve`, for the monitoring routes only. They reveal no keys and change nothing, so
    /// any host name is accepted.
    fn resolve_monitoring(&self, request: &Request<RequestBody>) -> Result<Resolution, Problem> {
        let path = request.uri().path();
        let first = first_segment(request);
        if first != "metrics" && !ANY_HOST.contains(&first) {
            let message = format!("path {path} is not served on the metrics port");
            return Err(Problem::new(ErrorCode::NoSuchPath, message));
        }
        self.find_route(request)
    }

    fn find_route(&self, request: &Request<RequestBody>) -> Result<Resolution, Problem> {
        check_transfer_encoding(request)?;
        if is_grpc(request.headers()) {
            let message = "gRPC requires HTTP/2";
            return Err(Problem::new(ErrorCode::Unsupported, message));
        }
        let path = request.uri().path();
        let in_gateway = gateway::canonical_path(path);
        let Some(found) = self.router.lookup(in_gateway.as_deref().unwrap_or(path)) else {
            let message = format!("path {path} not found");
            return Err(Problem::new(ErrorCode::NoSuchPath, message));
        };
        let verb = if in_gateway.is_some() && gateway::is_websocket(request) {
            Some(Verb::Post)
        } else {
            Verb::from_method(request.method())
        };
        // `HEAD` must be safe, so it never matches a `GET` route with side effects.
        let is_head = *request.method() == Method::HEAD;
        let is_match = |route: &&Route| Some(route.verb) == verb && !(is_head && route.has_effects);
        let route = found.routes.iter().find(is_match);
        let Some(route) = route else {
            let methods = allowed_methods(found.routes);
            if *request.method() == Method::OPTIONS {
                return Ok(Resolution::Options(methods));
            }
            let message = format!("{path} does not support {}", request.method());
            return Err(Problem::new(ErrorCode::MethodNotAllowed, message).allow(&methods));
        };
        if route.has_effects {
            check_origin(request)?;
        }
        Ok(Resolution::Route(*route, found.params))
    }

    async fn dispatch(
        &self,
        dispatcher: Dispatcher,
        route: &Route,
        params: Option<PathParams>,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let options = dispatcher.options();
        let query = request.uri().query();
        match route.endpoint {
            Endpoint::Gateway(index) => self.gateway.handle(dispatcher, index, request).await,
            Endpoint::Health => health::health(&self.node, options, query).await,
            Endpoint::Checks(checks) => health::checks(&self.node, options, checks, query).await,
            Endpoint::Metrics => {
                let limits = &self.hub.stats.limits;
                let takeover = self.hub.lifecycle.takeover();
                metrics::metrics(&self.node, limits, options, takeover)
            }
            Endpoint::OpenApi => match Params::parse(route.params, params, query)
                .and_then(|it| unsupported_headers::refuse(route, &it, request.headers()))
            {
                Ok(()) => openapi::openapi(&self.router, &self.node.status().version),
                Err(problem) => problem.response(),
            },
            Endpoint::Version => version::version(&self.node),
            Endpoint::Handler(handler) => {
                let result = self
                    .run_handler(dispatcher, route, handler, params, request)
                    .await;
                result.unwrap_or_else(Problem::response)
            }
        }
    }

    /// Authenticates and authorizes the caller, parses the parameters and runs `handler`.
    async fn run_handler(
        &self,
        dispatcher: Dispatcher,
        route: &Route,
        handler: Handler,
        path_params: Option<PathParams>,
        request: Request<RequestBody>,
    ) -> HttpResult {
        let (head, body) = request.into_parts();
        let peer = head.extensions.get().copied();
        let mut headers = head.headers.clone();
        if route.access != AccessLevel::Anyone {
            headers = auth::resolve_credentials(&dispatcher, &self.node, &headers, peer).await?;
            let action = format!("{} {}", route.verb.as_str(), route.path);
            let target = Target::Path(head.uri.path());
            dispatcher
                .authorize_http_for(route.access, &headers, &action, target)
                .await
                .map_err(|error| denial::of_level(error, route.access))?;
        }
        let params = Params::parse(route.params, path_params, head.uri.query())?;
        unsupported_headers::refuse(route, &params, &head.headers)?;
        let held = service::HeldPermit::default();
        let service = LocalService {
            held: held.clone(),
            dispatcher,
            calls: route.calls,
            has_called: Arc::default(),
            headers,
            peer,
        };
        let node = self.node.clone();
        let hub = Arc::clone(&self.hub);
        let plans = Arc::clone(&self.plans);
        let ctx = RequestContext::new(node, hub, plans, params, head.headers, service, body);
        Ok(held.attach(handler(ctx).await?, &self.node))
    }
}

/// Builds the response to a request that does not fit in the memory budget. With HTTP/2 it has no
/// body, which flow control could hold back.
fn over_budget(is_http2: bool) -> Response<Body> {
    let mut response = if is_http2 {
        empty_response(StatusCode::TOO_MANY_REQUESTS)
    } else {
        Problem::from(tonic::Status::from(OverBudget)).response()
    };
    let code = HeaderValue::from_static(ErrorCode::Overloaded.as_str());
    response.headers_mut().insert(metadata::CODE, code);
    with_default_headers(response)
}

/// The response is plain text, because v2 clients report a JSON 404 as a missing key.
fn no_v2_api() -> Response<Body> {
    let text = "404 page not found: hstore does not provide etcd's v2 API; use a v3 client\n";
    let mut response = ok_response("text/plain; charset=utf-8", text);
    *response.status_mut() = StatusCode::NOT_FOUND;
    let code = HeaderValue::from_static(ErrorCode::NoSuchPath.as_str());
    response.headers_mut().insert(metadata::CODE, code);
    response
}

fn first_segment<B>(request: &Request<B>) -> &str {
    request.uri().path().split('/').nth(1).unwrap_or_default()
}

pub(crate) fn with_default_headers(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(value);
    }
    response
}

/// Rejects the requests of a connection that may use no route.
fn check_connection(dispatcher: &Dispatcher) -> Result<(), Problem> {
    if matches!(dispatcher.caller().access, Access::Plaintext) {
        return Err(Problem::tls_required());
    }
    if dispatcher.port() == Port::Peer {
        let message = "this is a peer port; send HTTP requests to the client port";
        return Err(Problem::new(ErrorCode::NoSuchPath, message));
    }
    if matches!(dispatcher.caller().access, Access::Enrolling { .. }) {
        return Err(not_enrolled().into());
    }
    Ok(())
}

/// Rejects any transfer coding other than a single `chunked`. The server does not decode others,
/// and a proxy could disagree about where the body ends (request smuggling).
fn check_transfer_encoding<B>(request: &Request<B>) -> Result<(), Problem> {
    let codings = request.headers().get_all(header::TRANSFER_ENCODING);
    let mut codings = codings.iter().enumerate();
    let is_chunked = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"chunked");
    if codings.any(|(index, value)| index > 0 || !is_chunked(value)) {
        let message =
            "unsupported Transfer-Encoding: use Content-Length or a single chunked encoding";
        return Err(Problem::invalid(message));
    }
    Ok(())
}

type Resolver = fn(&WebState, &Request<RequestBody>) -> Result<Resolution, Problem>;

enum Resolution {
    /// An `OPTIONS` request, with the value of the `Allow` header.
    Options(String),
    Route(Route, Option<PathParams>),
}

/// Returns the `Allow` header value for the routes of one path.
fn allowed_methods(routes: &[Route]) -> String {
    let mut methods = Vec::new();
    for route in routes {
        methods.push(route.verb.as_str());
        if route.verb == Verb::Get && !route.has_effects {
            methods.push("HEAD");
        }
    }
    methods.push("OPTIONS");
    methods.join(", ")
}

/// Builds the `OPTIONS` response. It has no CORS headers, so every preflight fails.
fn options_response(methods: &str) -> Response<Body> {
    let mut response = empty_response(StatusCode::NO_CONTENT);
    if let Ok(methods) = HeaderValue::from_str(methods) {
        response.headers_mut().insert(header::ALLOW, methods);
    }
    response
}
