//! Predicts the memory of a decoded message from the number of its list elements.

use hstore_core::error::ErrorCode;
use hstore_core::limits::Limits;
use hstore_proto::status;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};
use tonic::Status;

/// The memory of one element, with its copies in the command and the spare capacity of its list.
const ELEMENT_BYTES: usize = 512;

/// prost rejects a message that is nested more deeply.
const DEPTH_MAX: usize = 100;

/// Returns the most list elements that one request may have, at all levels together.
pub(crate) fn elements_max(limits: &Limits) -> usize {
    32 * 1024 + 8 * limits.txn_operations_max
}

/// Returns the memory that decoding `message` takes beyond its size. Fails if it has more than
/// `elements_max` list elements. Also fails for a malformed message, which prost may decode
/// far beyond the fault before it notices.
pub(crate) fn decoded_bytes(
    kind: &MessageDescriptor,
    message: &[u8],
    elements_max: usize,
) -> Result<usize, Status> {
    let mut left = elements_max.saturating_add(1);
    let start = left;
    let is_valid = count(kind, message, DEPTH_MAX, &mut left).is_some();
    if left == 0 {
        return Err(too_many_elements(elements_max));
    }
    if !is_valid {
        return Err(status::failure(
            ErrorCode::InvalidArgument,
            "failed to decode Protobuf message: it is malformed or nested too deeply",
        ));
    }
    Ok((start - left) * ELEMENT_BYTES)
}

pub(crate) fn too_many_elements(elements_max: usize) -> Status {
    let detail = format!("the request has more than {elements_max} operations or list elements");
    status::failure(ErrorCode::TooManyOperations, detail)
}

/// Subtracts the elements of `message` from `left`. Returns `None` if the scan must stop.
fn count(
    kind: &MessageDescriptor,
    mut message: &[u8],
    depth: usize,
    left: &mut usize,
) -> Option<()> {
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let field = kind.get_field(number);
        if field
            .as_ref()
            .is_some_and(|field| field.is_list() || field.is_map())
        {
            *left = left.checked_sub(1)?;
        }
        if let (Some(Kind::Message(inner)), WireType::LengthDelimited) =
            (field.map(|field| field.kind()), wire_type)
        {
            let len = decode_varint(&mut message).ok()?;
            let (nested, rest) = message.split_at_checked(len as usize)?;
            count(&inner, nested, depth.checked_sub(1)?, left)?;
            message = rest;
        } else {
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}
