//! Watch protocol helpers: request key ranges, response fragmentation and cancellation.
//!
//! Invariant: the fragments of a response contain each event exactly once, in order.

use std::ops::Range;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::range;
use hstore_core::validate::{self, Violation};
use prost::Message;

use super::keys;
use crate::etcdserverpb::watch_create_request::FilterType;
use crate::etcdserverpb::{WatchCreateRequest, WatchResponse};
use crate::mvccpb::Event;

/// The watch ID of a response that refers to no watch, or to all watches on the stream.
pub const NO_WATCH: i64 = -1;

/// The smallest possible key, substituted for an empty key in a watch request.
const FIRST_KEY: &[u8] = &[0];

/// Returns the validated key range of a watch request.
pub fn keys(request: &WatchCreateRequest, limits: &Limits) -> Result<KeyRange, Violation> {
    let key = match &request.key {
        key if key.is_empty() => Bytes::from_static(FIRST_KEY),
        key => key.clone(),
    };
    let keys = keys::from_wire(key, request.range_end.clone());
    validate::range(&range::Range::new(keys.clone()), limits)?;
    Ok(keys)
}

/// Returns whether the request filters out events of the given kind.
pub fn has_filter(request: &WatchCreateRequest, kind: FilterType) -> bool {
    request.filters().any(|filter| filter == kind)
}

/// Builds the response that cancels a failed watch. `reason` is etcd's error text, and `detail` is
/// hstore's explanation.
pub fn canceled(
    code: ErrorCode,
    reason: impl Into<String>,
    detail: impl std::fmt::Display,
) -> WatchResponse {
    WatchResponse {
        watch_id: NO_WATCH,
        canceled: true,
        cancel_reason: reason.into(),
        code: code.as_str().to_owned(),
        detail: detail.to_string(),
        ..WatchResponse::default()
    }
}

/// Encodes an event as a field of `WatchResponse`. The bytes can be appended to an encoded
/// response, because protobuf merges concatenated messages.
pub fn encode_event(event: Event) -> Bytes {
    let response = WatchResponse {
        events: vec![event],
        ..WatchResponse::default()
    };
    response.encode_to_vec().into()
}

/// Splits a response into fragments of at most `bytes_max` and returns the event indexes of each.
/// An oversized event gets its own fragment. `header_bytes` is the overhead per fragment, and
/// `event_bytes` yields the size of each event.
pub fn split_events(
    header_bytes: usize,
    event_bytes: impl IntoIterator<Item = usize>,
    bytes_max: usize,
) -> Vec<Range<usize>> {
    let mut fragments = Vec::new();
    let mut fragment = 0..0;
    let mut bytes = header_bytes;
    for event_bytes in event_bytes {
        if !fragment.is_empty() && bytes + event_bytes > bytes_max {
            let next = fragment.end..fragment.end;
            fragments.push(std::mem::replace(&mut fragment, next));
            bytes = header_bytes;
        }
        bytes += event_bytes;
        fragment.end += 1;
    }
    fragments.push(fragment);
    fragments
}

#[cfg(test)]
mod tests;
