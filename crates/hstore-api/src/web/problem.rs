//! HTTP error responses: problem details (RFC 9457) with a stable error code.

use std::fmt::Display;

use hstore_core::error::ErrorCode;
use hstore_proto::{metadata, status};
use hstore_term::decode::DecodeError;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tonic::Status;
use tonic::body::Body;

use super::response::ok_response;
use crate::errors::tls_required;
use crate::pipeline::audit::is_denial;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";

/// The result of an HTTP handler.
pub(crate) type HttpResult = Result<Response<Body>, Problem>;

/// An HTTP error response.
#[derive(Debug)]
pub struct Problem {
    pub(super) code: ErrorCode,
    title: &'static str,
    /// The cause and the suggested remedy.
    pub(crate) detail: String,
    /// The reason that a change function failed, or the subcode of a refusal.
    reason: Option<String>,
    status: StatusCode,
    allow: Option<HeaderValue>,
}

impl Problem {
    /// Creates a problem whose detail is `cause` followed by the standard advice for `code`.
    pub fn new(code: ErrorCode, cause: impl Display) -> Problem {
        Problem::with_remedy(code, cause, status::advice(code))
    }

    /// Like [`Problem::new`], where the standard advice would mislead.
    pub(super) fn with_remedy(code: ErrorCode, cause: impl Display, remedy: &str) -> Problem {
        Problem {
            code,
            title: status::text(code),
            detail: format!("{cause}. {remedy}").trim_end().to_owned(),
            reason: None,
            status: http_status(code),
            allow: None,
        }
    }

    pub(super) fn invalid(cause: impl Display) -> Problem {
        Problem::new(ErrorCode::InvalidArgument, cause)
    }

    /// Returns the problem for a plaintext request on a port that requires TLS.
    pub(crate) fn tls_required() -> Problem {
        Problem::from(tls_required()).status(StatusCode::BAD_REQUEST)
    }

    /// Overrides the code's default HTTP status with a more specific one.
    pub(super) fn status(self, status: StatusCode) -> Problem {
        Problem { status, ..self }
    }

    /// Sets the `Allow` header.
    #[must_use]
    pub fn allow(self, methods: &str) -> Problem {
        Problem {
            allow: HeaderValue::from_str(methods).ok(),
            ..self
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut problem = json!({
            "type": format!("urn:hstore:error:{}", self.code),
            "title": self.title,
            "status": self.status.as_u16(),
            "detail": self.detail,
            "code": self.code.as_str(),
        });
        if let Some(reason) = &self.reason {
            problem["reason"] = json!(reason);
        }
        problem
    }

    /// Converts the problem to an HTTP response.
    pub fn response(self) -> Response<Body> {
        let mut response = ok_response(PROBLEM_JSON, self.json().to_string());
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            // Not `Basic`: a browser would prompt for a password and then send it automatically.
            let scheme = HeaderValue::from_static("Bearer");
            headers.insert(header::WWW_AUTHENTICATE, scheme);
        }
        set_retry_headers(headers, self.code);
        if let Some(allow) = self.allow {
            headers.insert(header::ALLOW, allow);
        }
        response
    }
}

impl From<Status> for Problem {
    fn from(error: Status) -> Problem {
        let failure = status::read(&error);
        let reason = status::reason(&error);
        Problem {
            code: failure.code,
            title: reason.map_or(status::text(failure.code), |_| "hstore: the change failed"),
            detail: match reason {
                Some(_) => failure.text,
                None => failure.detail,
            },
            reason: reason.or(status::subcode(&error)).map(str::to_owned),
            status: http_status(failure.code),
            allow: None,
        }
    }
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Problem {
        Problem::invalid(format!("the body cannot be decoded: {error}"))
    }
}

/// Sets the outcome of a write, and the delay before a client repeats a request that was refused because
/// of load. One second refills any user's request rate.
pub(super) fn set_retry_headers(headers: &mut HeaderMap, code: ErrorCode) {
    headers.insert(metadata::OUTCOME, HeaderValue::from_static(outcome(code)));
    if code == ErrorCode::Overloaded {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
}

/// A write that is `not-evaluated` was stopped before its idempotency key or request ID was looked
/// up, so this says nothing about an earlier attempt.
fn outcome(code: ErrorCode) -> &'static str {
    use ErrorCode::{
        ClusterCorrupt, ClusterMismatch, NoSpace, NoSuchPath, NodeRemoved, SessionExpired,
    };
    match code {
        _ if !code.definitely_not_applied() => "unknown",
        _ if code.is_retryable() || is_denial(code) => "not-evaluated",
        ClusterCorrupt | ClusterMismatch | NoSpace | NoSuchPath | NodeRemoved | SessionExpired => {
            "not-evaluated"
        }
        _ => "refused",
    }
}

pub(super) fn http_status(code: ErrorCode) -> StatusCode {
    StatusCode::from_u16(code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}
