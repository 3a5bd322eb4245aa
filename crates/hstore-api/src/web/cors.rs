//! Lets the pages of configured origins use etcd's HTTP paths, as etcd's `--cors` does.
//!
//! Invariants:
//! - hstore's own routes, which include process control, stay closed to other origins.
//! - Only a named origin may act as the user of the browser's client certificate.

use std::sync::Arc;

use futures::FutureExt as _;
use hstore_tls::{Access, Caller};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, StatusCode};

use super::response::empty_response;
use super::{ANY_HOST, PendingResponse, first_segment};
use crate::request_body::RequestBody;

/// The cross-origin policy of one connection.
#[derive(Clone)]
pub(crate) struct Cors {
    origins: Arc<[String]>,
    allows_any: bool,
}

/// Marks a request whose origin may cause side effects.
#[derive(Clone)]
pub(super) struct AllowedOrigin;

impl Cors {
    /// Returns `None` if there are no `origins`.
    pub(crate) fn new(origins: &Arc<[String]>, caller: &Caller) -> Option<Cors> {
        (!origins.is_empty()).then(|| Cors {
            origins: Arc::clone(origins),
            allows_any: !matches!(caller.access, Access::User(_))
                && origins.iter().any(|it| it == "*"),
        })
    }

    /// Responds to a preflight request, and passes any other to `inner`.
    pub(crate) fn handle(
        &self,
        mut request: Request<RequestBody>,
        inner: impl FnOnce(Request<RequestBody>) -> PendingResponse,
    ) -> PendingResponse {
        let first = first_segment(&request);
        if !["v3", "v3beta", "metrics"].contains(&first) && !ANY_HOST.contains(&first) {
            return inner(request);
        }
        let named = request.headers().get(header::ORIGIN);
        let named = named.filter(|origin| self.origins.iter().any(|it| it == *origin));
        let allowed = self
            .allows_any
            .then(|| HeaderValue::from_static("*"))
            .or(named.cloned());
        if allowed.is_some() {
            request.extensions_mut().insert(AllowedOrigin);
        }
        let response = if request.method() == Method::OPTIONS {
            std::future::ready(empty_response(StatusCode::OK)).boxed()
        } else {
            match inner(request) {
                PendingResponse::Http(response) => response,
                call @ PendingResponse::Grpc(_) => return call,
            }
        };
        let response = response.map(|mut response| {
            let headers = response.headers_mut();
            let text = HeaderValue::from_static;
            headers.append(header::VARY, text("origin"));
            // A forwarded response has the policy of another member.
            headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
            if let Some(origin) = allowed {
                headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
                headers.insert(
                    header::ACCESS_CONTROL_ALLOW_METHODS,
                    text("POST, GET, OPTIONS, PUT, DELETE"),
                );
                headers.insert(
                    header::ACCESS_CONTROL_ALLOW_HEADERS,
                    text("accept, content-type, authorization"),
                );
            }
            response
        });
        PendingResponse::Http(response.boxed())
    }
}
