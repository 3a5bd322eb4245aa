//! The requests of a client connection beyond the connection limit.
//!
//! Invariant: no endless stream is served, because it would keep its spare slot.

use std::future::ready;
use std::sync::Arc;

use futures::FutureExt as _;
use hstore_proto::etcdserverpb::RangeRequest;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Version};
use prost::Message as _;
use tokio::time::timeout;
use tonic::body::Body;

use crate::connection_limit::ConnectionSlot;
use crate::errors::too_many_connections;
use crate::framing::is_grpc;
use crate::memory::{CALL_BYTES, Charge, header_bytes};
use crate::methods::{Class, Method};
use crate::pipeline::admit::budget::{BODY_TIMEOUT, BodySource};
use crate::pipeline::meter::call::is_health_check;
use crate::request_body::RequestBody;
use crate::web::service::RANGE;
use crate::web::{ClientPort, PendingResponse, Problem, with_default_headers};

/// The path prefixes of health checks and administration over HTTP.
const SERVED: &[&str] = &[
    "/cluster/",
    "/health",
    "/livez",
    "/metrics",
    "/readyz",
    "/v3/auth/",
    "/v3/cluster/",
    "/v3/maintenance/",
    "/version",
];

const HEALTH_READ_BYTES_MAX: usize = 64;

pub(crate) fn is_served(path: &str) -> bool {
    match Method::find(path) {
        Some(method) => method.class != Class::Data,
        None => SERVED.iter().any(|it| path.starts_with(it)) && path != "/cluster/events",
    }
}

pub(crate) fn refuse(request: &Request<RequestBody>, slot: &ConnectionSlot) -> PendingResponse {
    slot.record_refusal();
    let response = if is_rpc(request) {
        too_many_connections().into_http()
    } else {
        with_default_headers(Problem::from(too_many_connections()).response())
    };
    PendingResponse::Http(ready(response).boxed())
}

impl ClientPort {
    /// Refuses a request, except for the read with which `etcdctl endpoint health` checks a node.
    pub(crate) fn handle_surplus(
        &self,
        request: Request<RequestBody>,
        slot: &Arc<ConnectionSlot>,
    ) -> PendingResponse {
        if !is_rpc(&request) {
            slot.record_refusal();
            return self.refuse_surplus(request);
        }
        let bytes = CALL_BYTES + header_bytes(request.headers());
        let charge = Charge::new(self.dispatcher.budget(), bytes);
        let Some(charge) = charge.ok().filter(|_| request.uri().path() == RANGE.path) else {
            return refuse(&request, slot);
        };
        let dispatcher = self.dispatcher.clone();
        let slot = Arc::clone(slot);
        let (head, body) = request.into_parts();
        let reading = Limited::new(body, HEALTH_READ_BYTES_MAX).collect().boxed();
        PendingResponse::Http(Box::pin(async move {
            let body = timeout(BODY_TIMEOUT, reading)
                .await
                .ok()
                .and_then(Result::ok);
            let frame = body.unwrap_or_default().to_bytes();
            drop(charge);
            let read = RangeRequest::decode(frame.slice(frame.len().min(5)..));
            if !read.is_ok_and(|read| is_health_check(&read)) {
                slot.record_refusal();
                return too_many_connections().into_http();
            }
            let body = BodySource::Internal(Body::new(Full::new(frame)));
            let Ok(response) = dispatcher.handle(Request::from_parts(head, body)).await;
            response.map(Body::new)
        }))
    }
}

fn is_rpc(request: &Request<RequestBody>) -> bool {
    request.version() == Version::HTTP_2 && is_grpc(request.headers())
}
