//! The request context passed to handlers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use tokio::time::Instant;

use super::cluster::hub::Hub;
use super::params::{Kind, Param, Params};
use super::plans::Plans;
use super::problem::Problem;
use super::service::LocalService;
use crate::deadline::TIMEOUT_DEFAULT;
use crate::memory::Charge;
use crate::pipeline::admit::budget::{BodySource, BufferedBody, Reservation};
use crate::request_body::RequestBody;

/// The query parameter that sets the request timeout.
const TIMEOUT_MS: &str = "timeout_ms";

/// Declares the timeout parameter. The limit is one hour, as for RPCs.
pub(super) const TIMEOUT: &[Param] = &[Param::query(
    TIMEOUT_MS,
    Kind::Number(1, 3_600_000),
    "The request timeout in milliseconds.",
)];

/// An authorized request with parsed parameters.
pub(super) struct RequestContext {
    node: Node,
    pub(super) hub: Arc<Hub>,
    pub(super) plans: Arc<Plans>,
    pub(super) params: Params,
    /// The headers as received.
    pub(super) headers: HeaderMap,
    /// Calls the RPCs that the route declares, with the caller's credentials.
    pub(super) service: LocalService,
    pub(super) deadline: Instant,
    /// `None` once consumed.
    body: Option<RequestBody>,
    /// Covers the body, of which the handler may keep a copy.
    body_charge: Option<Arc<Charge>>,
}

impl RequestContext {
    pub(super) fn new(
        node: Node,
        hub: Arc<Hub>,
        plans: Arc<Plans>,
        params: Params,
        headers: HeaderMap,
        mut service: LocalService,
        body: RequestBody,
    ) -> RequestContext {
        let mut timeout = TIMEOUT_DEFAULT;
        if let Some(millis) = params.number(TIMEOUT_MS) {
            timeout = Duration::from_millis(millis.unsigned_abs());
            // The parameter's upper bound fits the eight digits that `grpc-timeout` allows.
            if let Ok(value) = HeaderValue::from_str(&format!("{millis}m")) {
                service.headers.insert("grpc-timeout", value);
            }
        }
        RequestContext {
            node,
            hub,
            plans,
            params,
            headers,
            service,
            deadline: Instant::now() + timeout,
            body: Some(body),
            body_charge: None,
        }
    }

    pub(super) fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the `key` path parameter.
    pub(super) fn key(&self) -> Bytes {
        self.params.bytes("key").unwrap_or_default()
    }

    /// Buffers the body, subject to the limits that apply to all requests.
    pub(super) async fn body(&mut self) -> Result<BufferedBody, Problem> {
        let source = self.take_body()?;
        let body = self.service.dispatcher.read_body(source).await?;
        self.body_charge = Some(body.charge());
        Ok(body)
    }

    /// Buffers a file, which may be larger than a request.
    pub(super) async fn upload(&mut self, bytes_max: usize) -> Result<BufferedBody, Problem> {
        let reservation = Reservation::new(self.service.dispatcher.budget(), bytes_max);
        Ok(BufferedBody::read(reservation, self.take_body()?).await?)
    }

    fn take_body(&mut self) -> Result<BodySource, Problem> {
        let consumed =
            || Problem::new(ErrorCode::Internal, "the request body was already consumed");
        self.body
            .take()
            .map(BodySource::Network)
            .ok_or_else(consumed)
    }
}
