//! Records denied requests and refused certificates, within the rate limit on failures.
//!
//! Invariant: a request is decoded for the log only once it has been denied.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use hstore_tls::{Port, Presented};
use hyper::HeaderMap;
use serde_json::{Map, json};
use tonic::Status;

use super::fields::{self, text};
use super::files::Kind;
use super::{AuditLog, Auditor};
use crate::methods::Method;

/// The metadata in which the error of a keep-alive stream names its lease.
const LEASE: &str = "hstore-lease";

/// Receives the first message of a call.
pub(crate) type RequestSlot = Arc<OnceLock<Bytes>>;

/// The subject of a denied request.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Unknown,
    /// A method and its encoded request.
    Message(&'static Method, &'a Bytes),
    /// The key and the range end of a watch.
    Keys(&'a [Bytes; 2]),
    /// The path of an HTTP request, without the query.
    Path(&'a str),
}

impl<'a> Target<'a> {
    pub(crate) fn in_slot(method: &'static Method, slot: &'a RequestSlot) -> Target<'a> {
        slot.get()
            .map_or(Target::Unknown, |request| Target::Message(method, request))
    }
}

/// Makes the record of a denial name `lease`.
pub(crate) fn name_lease(mut error: Status, lease: i64) -> Status {
    error.metadata_mut().insert(LEASE, lease.into());
    error
}

impl Auditor {
    /// Records `error` if it is a denial.
    pub(crate) fn denied(
        &self,
        action: &str,
        headers: &HeaderMap,
        error: &Status,
        target: Target<'_>,
    ) {
        let code = status::read(error).code;
        if !is_denial(code) || !self.log.admit_failure() {
            return;
        }
        let field =
            |name: &str, value: &[u8]| (!value.is_empty()).then(|| (name.to_owned(), text(value)));
        let mut request: Map<_, _> = match target {
            Target::Unknown => Map::new(),
            Target::Message(method, request) => {
                fields::of_request(&method.descriptor().input(), request, false)
            }
            Target::Keys([key, end]) => field("key", key)
                .into_iter()
                .chain(field("range_end", end))
                .collect(),
            Target::Path(path) => field("path", path.as_bytes()).into_iter().collect(),
        };
        let lease = error.metadata().get(LEASE);
        request.extend(lease.and_then(|id| field("ID", id.as_encoded_bytes())));
        let mut details = Map::new();
        if !request.is_empty() {
            details.insert("request".into(), request.into());
        }
        self.record(
            Kind::Access,
            &self.principal(headers),
            action,
            code.as_str(),
            details,
        );
    }
}

impl AuditLog {
    /// Records a refused handshake. The certificate proves nothing, so its name is not the user.
    pub(crate) fn refused_certificate(
        &self,
        port: Port,
        remote: SocketAddr,
        certificate: &Presented,
        reason: &str,
    ) {
        if !self.admit_failure() {
            return;
        }
        let (name, serial) = certificate.name_and_serial();
        let request = json!({
            "port": if port == Port::Peer { "peer" } else { "client" },
            "common_name": text(name.as_bytes()),
            "serial": text(serial.as_bytes()),
        });
        let details = Map::from_iter([
            ("reason".to_owned(), text(reason.as_bytes())),
            ("request".to_owned(), request),
        ]);
        let result = ErrorCode::TlsFailed.as_str();
        self.record(
            Kind::Access,
            (&Principal::Anonymous, Some(remote)),
            "TLS handshake",
            result,
            details,
        );
    }
}

pub(crate) fn is_denial(code: ErrorCode) -> bool {
    use ErrorCode::{AuthFailed, AuthRevisionOld, InvalidAuthToken, PermissionDenied, UserEmpty};
    matches!(
        code,
        AuthFailed | AuthRevisionOld | InvalidAuthToken | PermissionDenied | UserEmpty
    )
}
