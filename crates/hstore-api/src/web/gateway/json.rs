//! Transcodes between JSON and protobuf using message descriptors. Output matches etcd's gateway.

use std::borrow::Cow;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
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

/// Appends `message` to `text` as JSON, with proto field names, 64-bit integers and bytes as
/// strings, and default values omitted.
pub(super) fn write(
    kind: &MessageDescriptor,
    message: Bytes,
    text: &mut Vec<u8>,
) -> Result<(), Status> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(true)
        .use_enum_numbers(false)
        .skip_default_fields(true);
    let message =
        DynamicMessage::decode(kind.clone(), message).map_err(|error| internal(&error))?;
    let mut writer = serde_json::Serializer::new(text);
    message
        .serialize_with_options(&mut writer, &options)
        .map_err(|error| internal(&error))
}

fn internal(error: &dyn std::fmt::Display) -> Status {
    let detail = format!("cannot encode the response as JSON: {error}");
    status::failure(ErrorCode::Internal, detail)
}
