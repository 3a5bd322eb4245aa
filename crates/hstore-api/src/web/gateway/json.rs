//! Converts the JSON body of a request to protobuf, with the errors of etcd's gateway.

use std::borrow::Cow;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use prost_reflect::MessageDescriptor;
use tonic::Status;

use super::parse;
use crate::framing;
use crate::methods::too_many_elements;
use crate::pipeline::admit::budget::BufferedBody;

/// Parses a JSON message into a framed protobuf message.
pub(super) fn read(
    kind: &MessageDescriptor,
    body: &BufferedBody,
    elements_max: usize,
) -> Result<Bytes, Status> {
    let mut left = elements_max + 1;
    let message = parse::message(kind, &text(body)?, &mut left);
    if left == 0 {
        return Err(too_many_elements(elements_max));
    }
    let message = message.map_err(malformed)?;
    Ok(framing::framed(&message))
}

pub(super) fn text(body: &BufferedBody) -> Result<Cow<'_, str>, Status> {
    body.text().map_err(malformed)
}

/// Builds an error with the reason in its message, which is all that etcd's clients show.
fn malformed(reason: impl std::fmt::Display) -> Status {
    let error = status::failure(ErrorCode::InvalidArgument, &reason);
    let message = format!("{}: {reason}", error.message());
    Status::with_metadata(error.code(), message, error.metadata().clone())
}
