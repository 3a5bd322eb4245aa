//! Records the logins, denials and administrative calls that a member forwards to etcd, which sees
//! only that member's address. The requests are not decoded, and only etcd knows their users.

use std::net::SocketAddr;
use std::sync::Arc;

use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use hstore_tls::{Access, Caller};
use hyper::{HeaderMap, StatusCode};
use serde_json::Map;
use tonic::{Code, Status};

use super::files::Kind;
use super::{AuditLog, OK, fields, is_denial};
use crate::framing::is_grpc;
use crate::methods::{Audit, Method};

/// A call that has been sent to etcd. It is recorded when it is dropped.
pub(crate) struct ForwardedCall {
    log: Arc<AuditLog>,
    access: Access,
    address: SocketAddr,
    method: Option<&'static Method>,
    error: Option<ErrorCode>,
}

impl ForwardedCall {
    pub(crate) fn begin(
        log: &Arc<AuditLog>,
        caller: &Caller,
        address: SocketAddr,
        method: &str,
    ) -> ForwardedCall {
        ForwardedCall {
            log: Arc::clone(log),
            access: caller.access.clone(),
            address,
            method: Method::find(method),
            error: Some(ErrorCode::OutcomeUnknown),
        }
    }

    /// Takes the result from the head of a gRPC or gateway response.
    pub(crate) fn observe(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.error = match status {
            StatusCode::OK if is_grpc(headers) => return self.observe_status(headers),
            StatusCode::OK => None,
            StatusCode::UNAUTHORIZED => Some(ErrorCode::InvalidAuthToken),
            StatusCode::FORBIDDEN => Some(ErrorCode::PermissionDenied),
            StatusCode::BAD_REQUEST => Some(ErrorCode::InvalidArgument),
            _ => return,
        };
    }

    /// Takes the result from headers or trailers, if they have a gRPC status.
    pub(crate) fn observe_status(&mut self, headers: &HeaderMap) {
        if let Some(result) = Status::from_header_map(headers) {
            self.error = (result.code() != Code::Ok).then(|| {
                let mut codes = ErrorCode::ALL.iter().copied();
                let code = codes.find(|code| status::text(*code) == result.message());
                code.unwrap_or(ErrorCode::OutcomeUnknown)
            });
        }
    }
}

impl Drop for ForwardedCall {
    fn drop(&mut self) {
        let Some(&Method { path, audit, .. }) = self.method else {
            return;
        };
        // Health checks list the alarms, which only the request would tell from a change.
        let is_wanted = audit.records_every_call() && audit != Audit::Alarm
            || self.error.is_some_and(is_denial);
        // Any failure may come from a caller without credentials.
        if !is_wanted || self.error.is_some() && !self.log.admit_failure() {
            return;
        }
        let kind = match audit {
            _ if self.error.is_some() => Kind::Access,
            Audit::Login => Kind::Access,
            Audit::Compact => Kind::Deletes,
            _ => Kind::Changes,
        };
        let mut details = Map::from_iter([("forwarded_to".to_owned(), "etcd".into())]);
        if let Access::User(name) = &self.access {
            details.insert("common_name".to_owned(), fields::text(name.as_bytes()));
        }
        let result = self.error.map_or(OK, ErrorCode::as_str);
        self.log.record(
            kind,
            (&Principal::Anonymous, Some(self.address)),
            path,
            result,
            details,
        );
    }
}
