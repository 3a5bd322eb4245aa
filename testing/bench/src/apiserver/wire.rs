//! Decodes the parts of Kubernetes' protobuf responses that the benchmark verifies.
//!
//! The field numbers are those of `generated.proto` in `k8s.io/apimachinery`. The API server encodes
//! an object identically in a write response, a list and a watch event, so one digest covers all.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;

pub(super) const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

const MAGIC: &[u8] = b"k8s\0";

/// One version of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) name: String,
    pub(super) version: u64,
    /// The size of the encoded object.
    pub(super) bytes: usize,
    /// A hash of the encoded object.
    pub(super) digest: u64,
}

/// One response to a list request.
pub(super) struct Page {
    pub(super) version: u64,
    pub(super) objects: Vec<Object>,
    /// The token for the next page, which is empty on the last one.
    pub(super) next: String,
}

#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct ObjectMessage {
    #[prost(message, required, tag = "1")]
    metadata: ObjectMeta,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "6")]
    resource_version: String,
}

#[derive(Message)]
struct ListMessage {
    #[prost(message, required, tag = "1")]
    metadata: ListMeta,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

#[derive(Message)]
struct ListMeta {
    #[prost(string, tag = "2")]
    resource_version: String,
    #[prost(string, tag = "3")]
    next: String,
}

#[derive(Message)]
struct WatchEvent {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, required, tag = "2")]
    object: RawExtension,
}

#[derive(Message)]
struct RawExtension {
    #[prost(bytes = "bytes", tag = "1")]
    raw: Bytes,
}

pub(super) fn object(body: &Bytes) -> Result<Object> {
    summarize(&open_envelope(body)?)
}

pub(super) fn page(body: &Bytes) -> Result<Page> {
    let ListMessage { metadata, items } = Message::decode(open_envelope(body)?)?;
    Ok(Page {
        version: metadata.resource_version.parse()?,
        objects: items.iter().map(summarize).collect::<Result<_>>()?,
        next: metadata.next,
    })
}

/// Removes the first event from the bytes of a watch stream. Returns `None` if it is incomplete.
pub(super) fn take_event(stream: &mut BytesMut) -> Result<Option<Object>> {
    let Some((prefix, rest)) = stream.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let len = u32::from_be_bytes(*prefix) as usize;
    if rest.len() < len {
        return Ok(None);
    }
    stream.advance(4);
    let event = WatchEvent::decode(stream.split_to(len).freeze())?;
    ensure!(
        matches!(event.kind.as_str(), "ADDED" | "MODIFIED"),
        "unexpected watch event: {event:?}"
    );
    object(&event.object.raw).map(Some)
}

fn open_envelope(body: &Bytes) -> Result<Bytes> {
    let envelope = body.strip_prefix(MAGIC);
    let envelope = envelope.context("the response is not protobuf")?;
    Ok(Envelope::decode(body.slice_ref(envelope))?.raw)
}

fn summarize(raw: &Bytes) -> Result<Object> {
    let metadata = ObjectMessage::decode(raw.clone())?.metadata;
    let mut hasher = DefaultHasher::new();
    raw.hash(&mut hasher);
    Ok(Object {
        name: metadata.name,
        version: metadata.resource_version.parse()?,
        bytes: raw.len(),
        digest: hasher.finish(),
    })
}
