//! Maps idempotency keys to request IDs, so that the replicated sessions deduplicate them.
//!
//! Each user and key is a session, and each distinct request is a sequence number in it.
//!
//! Invariants:
//! - Every node derives the same ID, so a retry may use any node.
//! - A different user, key or request has a different ID, and never receives another's result.
//! - While authentication is enabled, a client cannot compute the ID of another user's request,
//!   with which it could read or discard the cached result.

use hmac::{Hmac, Mac as _};
use hstore_core::auth::{Auth, Principal};
use hstore_core::command::RequestId;
use hstore_core::error::ErrorCode;
use hstore_core::id::LogIndex;
use hstore_proto::hstore::v1::ChangeRequest;
use hstore_proto::status;
use prost::Message as _;
use sha2::Sha256;
use tonic::Status;

const KEY_BYTES_MAX: usize = 255;

/// Separates these digests from token signatures, which use the same secret.
const DOMAIN: &[u8] = b"hstore idempotency key 1";

/// Returns the request ID for a request that has an idempotency key.
pub(super) fn request_id(
    auth: &Auth,
    principal: &Principal,
    request: &ChangeRequest,
) -> Result<RequestId, Status> {
    let key = &request.idempotency_key[..];
    if key.len() > KEY_BYTES_MAX {
        let cause = format!("the idempotency key is longer than {KEY_BYTES_MAX} bytes");
        return Err(status::failure(ErrorCode::InvalidArgument, cause));
    }
    let secret = auth.stable_key().map_or([0; 32], |secret| secret.0);
    let user = match principal {
        Principal::User(identity) => identity.name.as_bytes(),
        Principal::Node | Principal::Nobody => b"",
    };
    Ok(RequestId {
        client: digest(&secret, &[user, key]),
        sequence: digest(&secret, &[user, &request.encode_to_vec(), key]),
        answered_below: 0,
        // A key has no start time, so an evicted key counts as new instead of as expired.
        born: LogIndex(u64::MAX),
    })
}

fn digest(secret: &[u8], parts: &[&[u8]]) -> u64 {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
    mac.update(DOMAIN);
    for part in parts {
        mac.update(&(part.len() as u64).to_be_bytes());
        mac.update(part);
    }
    let bytes: [u8; 32] = mac.finalize().into_bytes().into();
    u64::from_be_bytes(std::array::from_fn(|index| bytes[index]))
}
