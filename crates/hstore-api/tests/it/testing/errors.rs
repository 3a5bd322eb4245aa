//! Assertions on the results of RPCs.

use std::fmt::Debug;

use hstore_core::error::ErrorCode;
use hstore_proto::status::{self, Origin};
use tonic::{Code, Response, Status};

/// A gRPC code, message and stable error code.
pub(crate) type Expected = (Code, &'static str, &'static str);

pub(crate) const STOPPED: Expected = (
    Code::Unavailable,
    "etcdserver: server stopped",
    "shutting_down",
);
pub(crate) const EMPTY_KEY: Expected = invalid("etcdserver: key is not provided", "empty_key");
pub(crate) const LEASE_NOT_FOUND: Expected = (
    Code::NotFound,
    "etcdserver: requested lease not found",
    "lease_not_found",
);

pub(crate) const fn invalid(message: &'static str, code: &'static str) -> Expected {
    (Code::InvalidArgument, message, code)
}

/// Returns the message of a successful RPC.
#[track_caller]
pub(crate) fn ok<T>(result: Result<Response<T>, Status>) -> T {
    result.unwrap().into_inner()
}

#[track_caller]
pub(crate) fn error_code<T: Debug>(result: Result<T, Status>) -> ErrorCode {
    status::read(&result.unwrap_err()).code
}

/// Also asserts that the error comes from the node and has a detail.
#[track_caller]
pub(crate) fn assert_error(status: &Status, expected: Expected) {
    let failure = status::read(status);
    let actual = (status.code(), status.message(), failure.code.as_str());
    assert_eq!(actual, expected, "{status:?}");
    assert_eq!(failure.origin, Origin::Node, "{status:?}");
    assert!(!failure.detail.is_empty(), "{status:?}");
}
