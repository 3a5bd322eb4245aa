//! Converts a request's idempotency key and TTL to the options of its command (ADR 0030).
//!
//! Invariants:
//! - Every node derives the same values, so a retry may use any node.
//! - While authentication is enabled, a client cannot compute the request ID of another user's
//!   write, with which it could read or discard the cached result.

use std::num::NonZeroU64;

use bytes::Bytes;
use hmac::{Hmac, Mac as _};
use hstore_core::auth::{Auth, Principal};
use hstore_core::command::{Proposal, RequestId};
use hstore_core::error::ErrorCode;
use hstore_core::id::LogIndex;
use hstore_core::write_options::{IdempotencyKey, WriteOptions};
use hstore_node::Node;
use hstore_proto::hstore::v1::ChangeRequest;
use hstore_proto::hstore::v1::change_request::Function;
use hstore_proto::status;
use prost::Message as _;
use sha2::Sha256;
use tonic::Status;

use super::call::CallContext;

const KEY_BYTES_MAX: usize = 255;

/// Separates these digests from token signatures, which use the same secret.
const DOMAIN: &[u8] = b"hstore idempotency key 1";

/// The options of a REST write. etcd's messages have no fields for them, so they reach the service
/// as an extension of the in-process request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestedOptions {
    /// Empty if there is none.
    pub(crate) idempotency_key: Bytes,
    pub(crate) ttl_s: Option<NonZeroU64>,
}

impl RequestedOptions {
    /// Adds the options to the proposal of a put, a delete or a transaction.
    pub(crate) fn apply(&self, auth: &Auth, mut proposal: Proposal) -> Proposal {
        let mut key = None;
        if !self.idempotency_key.is_empty() {
            // The principal is left out, because it changes with each login.
            let request = Proposal::new(Principal::Anonymous, proposal.command.clone()).encode();
            let mut bound = bind(&self.idempotency_key, &request, self.ttl_s);
            if self.ttl_s.is_none() {
                let id = request_id(auth, &proposal.principal, &self.idempotency_key, &request);
                bound = bound.or_request(id);
            }
            key = Some(bound);
            proposal.request = None;
        }
        proposal.command = proposal
            .command
            .with_options(WriteOptions::new(key, self.ttl_s));
        proposal
    }
}

pub(crate) fn check_idempotency_key(key: &[u8]) -> Result<(), Status> {
    if key.len() > KEY_BYTES_MAX {
        let cause = format!("the idempotency key is longer than {KEY_BYTES_MAX} bytes");
        return Err(status::failure(ErrorCode::InvalidArgument, cause));
    }
    Ok(())
}

/// Returns the request ID and the options of a change.
pub(crate) fn for_change(
    node: &Node,
    call: &CallContext,
    request: &ChangeRequest,
) -> Result<(Option<RequestId>, WriteOptions), Status> {
    let key = &request.idempotency_key;
    let ttl_s = call.options.as_ref().and_then(|options| options.ttl_s);
    if key.is_empty() {
        return Ok((call.request_id, WriteOptions::new(None, ttl_s)));
    }
    check_idempotency_key(key)?;
    let encoded = request.encode_to_vec();
    // The whole request, which includes the key, takes the place of the key.
    let mut bound = bind(&encoded, &[], ttl_s);
    if ttl_s.is_none() {
        let id = request_id(&node.auth(), &call.principal, key, &encoded);
        bound = bound.or_request(id);
    }
    if let Some(normalized) = with_normalized_patch(request) {
        bound = bind(&normalized, &encoded, ttl_s).or_key(bound);
    }
    Ok((None, WriteOptions::new(Some(bound), ttl_s)))
}

/// Encodes a patch request without its whitespace and field order, which a retry may not preserve.
fn with_normalized_patch(request: &ChangeRequest) -> Option<Vec<u8>> {
    // A parsed document is many times larger than its text, and is not charged to a budget.
    const PATCH_BYTES_MAX: usize = 64 * 1024;
    let mut request = request.clone();
    let (Function::MergePatch(patch) | Function::JsonPatch(patch)) = request.function.as_mut()?
    else {
        return None;
    };
    let text = (patch.len() <= PATCH_BYTES_MAX).then_some(&*patch)?;
    let mut parsed: serde_json::Value = serde_json::from_slice(text).ok()?;
    parsed.sort_all_objects();
    // The prefix keeps it apart from a request that is already in this form.
    *patch = format!("={parsed}").into();
    Some(request.encode_to_vec())
}

fn bind(key: &[u8], request: &[u8], ttl_s: Option<NonZeroU64>) -> IdempotencyKey {
    IdempotencyKey::new(
        key,
        &[request, &ttl_s.map_or(0, NonZeroU64::get).to_le_bytes()],
    )
}

/// Returns the request ID under which data from below cluster version 3 has the result of a key.
fn request_id(auth: &Auth, principal: &Principal, key: &[u8], request: &[u8]) -> RequestId {
    let secret = auth.stable_key().map_or([0; 32], |secret| secret.0);
    let user = match principal {
        Principal::User(identity) => identity.name.as_bytes(),
        Principal::Node | Principal::Anonymous => b"",
    };
    RequestId {
        client: digest(&secret, &[user, key]),
        sequence: digest(&secret, &[user, request, key]),
        acknowledged_below: 0,
        // A key has no start time, so an evicted key counts as new instead of as expired.
        start_index: LogIndex(u64::MAX),
    }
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hstore_core::command::{Command, Put};
    use hstore_core::limits::Limits;
    use hstore_proto::hstore::v1::change_request::Function;
    use tokio::time::Instant;

    use super::*;
    use crate::pipeline::call::direct;
    use crate::services::functions::handle_change;
    use crate::testing::api_context_with;

    #[tokio::test]
    async fn put_with_a_key_runs_once_before_and_after_the_upgrade() {
        let (api, _lifecycle) = api_context_with(|_config| {}).await;
        let put = Command::Put(Put {
            key: "k".into(),
            value: Bytes::new(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        });
        let plain = || Proposal::new(Principal::Anonymous, put.clone());
        let auth = api.node.auth();
        let keyed = |key: &'static str| {
            let options = RequestedOptions {
                idempotency_key: key.into(),
                ttl_s: None,
            };
            options.apply(&auth, plain())
        };
        let id = request_id(&auth, &Principal::Anonymous, b"a", &plain().encode());
        let in_session = plain().with_request(Some(id));
        for (proposal, revision) in [(in_session, 2), (keyed("a"), 2), (keyed("b"), 3)] {
            let deadline = Instant::now() + Duration::from_mins(1);
            let (_, outcome) = api.node.submit(proposal, deadline).await.unwrap();
            assert!(outcome.result.is_ok(), "{outcome:?}");
            assert_eq!(outcome.revision.0, revision);
        }
    }

    #[tokio::test]
    async fn change_that_ran_in_a_session_before_the_upgrade_is_not_repeated() {
        let (api, _lifecycle) = api_context_with(|_config| {}).await;
        let node = &api.node;
        let limits = Limits::default();
        let request = |key: &'static str| ChangeRequest {
            key: "k".into(),
            function: Some(Function::Append("x".into())),
            query: None,
            idempotency_key: key.into(),
        };
        let encoded = request("a").encode_to_vec();
        let id = request_id(&node.auth(), &Principal::Anonymous, b"a", &encoded);
        for (id, key, expected) in [(Some(id), "", "x"), (None, "a", "x"), (None, "b", "xx")] {
            let mut call = CallContext::new(&direct(node, ()), node).unwrap();
            call.request_id = id;
            let response = handle_change(node, &limits, call, request(key)).await;
            assert_eq!(response.unwrap().result.unwrap(), expected);
        }
    }
}
