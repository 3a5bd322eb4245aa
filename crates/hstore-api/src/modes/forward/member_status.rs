//! Makes a forwarded Status name this member. Tools take the member that names itself as the leader
//! for the leader, and would otherwise find two.

use bytes::{Bytes, BytesMut};
use hstore_proto::etcdserverpb::{ResponseHeader, StatusResponse};
use prost::Message as _;
use serde_json::Value;

use crate::framing::{PREFIX_BYTES, declared_len, encode_prefix};

pub(super) const METHOD: &str = "/etcdserverpb.Maintenance/Status";

/// Returns the body with another member ID, or `None` if it is an error or compressed.
pub(super) fn with_member_id(body: &[u8], member_id: u64, is_rpc: bool) -> Option<Bytes> {
    if !is_rpc {
        let mut json: Value = serde_json::from_slice(body).ok()?;
        *json.pointer_mut("/header/member_id")? = member_id.to_string().into();
        return Some(json.to_string().into());
    }
    let len = declared_len(body).filter(|len| *len == body.len() - PREFIX_BYTES)?;
    // Protobuf merges concatenated messages, which keeps the fields of newer etcd releases.
    let header = Some(ResponseHeader {
        member_id,
        ..ResponseHeader::default()
    });
    let patch = StatusResponse {
        header,
        ..StatusResponse::default()
    };
    let mut patched = BytesMut::new();
    encode_prefix((len + patch.encoded_len()) as u32, &mut patched);
    patched.extend_from_slice(&body[PREFIX_BYTES..]);
    patch.encode(&mut patched).ok()?;
    Some(patched.freeze())
}
