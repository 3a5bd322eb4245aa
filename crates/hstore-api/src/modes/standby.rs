//! The responses of a node in standby. Liveness checks succeed, so that no supervisor restarts it.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use hstore_tls::{Access, Caller};
use hyper::{Request, Response, StatusCode, Uri, Version};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use super::waiting::{alive, is_liveness_probe};
use crate::dispatch::standby::{Handler, StoppedNode};
use crate::errors::tls_required;
use crate::framing::{is_grpc, ok_response};
use crate::request_body::RequestBody;
use crate::web::response::json_response;
use crate::web::{PendingResponse, Problem, gateway, with_default_headers};

/// The request handler of a listener, or of one of its connections.
#[derive(Clone)]
pub(crate) struct StandbyPort {
    pub(crate) node: Arc<StoppedNode>,
    /// A metrics listener serves no gRPC method.
    pub(crate) is_for_clients: bool,
    pub(crate) caller: Caller,
    pub(crate) remote: Option<SocketAddr>,
    /// Closes the connection once its requests have their responses.
    pub(crate) close: CancellationToken,
}

impl StandbyPort {
    pub(crate) fn for_connection(&self, remote: SocketAddr, caller: Caller) -> StandbyPort {
        StandbyPort {
            caller,
            remote: Some(remote),
            close: self.close.child_token(),
            ..self.clone()
        }
    }

    pub(crate) fn handle(&self, request: Request<RequestBody>) -> PendingResponse {
        PendingResponse::Http(
            self.clone()
                .respond(request)
                .map(with_default_headers)
                .boxed(),
        )
    }

    async fn respond(self, request: Request<RequestBody>) -> Response<Body> {
        if request.version() != Version::HTTP_2 || !is_grpc(request.headers()) {
            return self.respond_to_http(request.uri());
        }
        if self.caller.access == Access::Plaintext {
            return tls_required().into_http();
        }
        let path = request.uri().path();
        let Some(handler) = Handler::from_path(path).filter(|_| self.is_for_clients) else {
            // hstore's tools continue with `GetStandby`. Other clients must choose a member again.
            if !path.starts_with("/hstore.v1.") {
                self.close.cancel();
            }
            return self.node.refusal().into_http();
        };
        let result = self
            .node
            .call(handler, (&self.caller, self.remote), request)
            .await;
        result.map_or_else(Status::into_http, |message| {
            ok_response(std::iter::once(message))
        })
    }

    fn respond_to_http(&self, uri: &Uri) -> Response<Body> {
        let path = uri.path();
        let problem = Problem::from(self.node.refusal());
        if self.caller.access == Access::Plaintext {
            Problem::tls_required().response()
        } else if is_liveness_probe(uri) {
            alive(path)
        } else if path == "/health" {
            let mut response = json_response(&json!({"health": "false", "reason": problem.detail}));
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            response
        } else if gateway::canonical_path(path).is_some() {
            gateway::problem(problem)
        } else {
            problem.response()
        }
    }
}
