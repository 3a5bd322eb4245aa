//! Names the permission that a denied HTTP request lacks. etcd's error text stays as it is.
//!
//! Invariant: a request is decoded only once it has been denied, and only its own keys are named.

use bytes::Bytes;
use hstore_core::auth::{Access, Auth, Principal};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_proto::convert::keys::from_wire;
use hstore_proto::etcdserverpb::TxnRequest;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::hstore::v1::HistoryRequest;
use hstore_proto::{metadata, status};
use hstore_term::denial;
use hyper::HeaderMap;
use prost::Message;
use tonic::Status;

use crate::dispatch::Dispatcher;
use crate::errors::with_remedy;
use crate::framing::PREFIX_BYTES;
use crate::methods::AccessLevel;
use crate::pipeline::identify::identity::identify;

/// Explains the error of a request that requires `level`.
pub(super) fn of_level(error: Status, level: AccessLevel) -> Status {
    explain(error, || match level {
        AccessLevel::Root => Some("the root role".to_owned()),
        AccessLevel::Backup => Some("the root role or the hstore:backup role".to_owned()),
        _ => None,
    })
}

/// Explains the error of an RPC, whose request is the framed `message`.
pub(super) fn of_call(
    error: Status,
    dispatcher: &Dispatcher,
    headers: &HeaderMap,
    path: &str,
    message: &Bytes,
) -> Status {
    explain(error, || {
        let message = message.slice(PREFIX_BYTES.min(message.len())..);
        let wanted = match path.rsplit('/').next()? {
            "Range" | "RangeStream" => of_op(Op::RequestRange(decode(message)?)),
            "Put" => of_op(Op::RequestPut(decode(message)?)),
            "DeleteRange" => of_op(Op::RequestDeleteRange(decode(message)?)),
            "Txn" => of_txn(decode(message)?),
            "History" => {
                let key = decode::<HistoryRequest>(message)?.key;
                vec![(Access::Read, KeyRange::One(key))]
            }
            "LeaseRevoke" => return Some("write permission on every key of the lease".to_owned()),
            "LeaseTimeToLive" | "LeaseLeases" => {
                return Some("read permission on every key of each lease".to_owned());
            }
            _ => return None,
        };
        let node = dispatcher.node();
        let auth = node.auth();
        let principal = identify(dispatcher.caller(), headers, node.cluster_id(), &auth).ok()?;
        let mut wanted = wanted.iter();
        let missing = wanted.find_map(|(access, keys)| missing(&auth, &principal, *access, keys));
        // With every key allowed, only the lease of a put can be the cause.
        Some(missing.unwrap_or_else(|| "write permission on every key of the lease".to_owned()))
    })
}

/// Fails with an explained denial unless `principal` has `access` to `keys`.
pub(super) fn require(
    auth: &Auth,
    principal: &Principal,
    access: Access,
    keys: &KeyRange,
) -> Result<(), Status> {
    missing(auth, principal, access, keys).map_or(Ok(()), |needs| Err(denied(&needs)))
}

fn missing(auth: &Auth, principal: &Principal, access: Access, keys: &KeyRange) -> Option<String> {
    let lacks_read = access.reads() && auth.check_read(principal, keys).is_err();
    let lacks_write = access.writes() && auth.check_write(principal, keys).is_err();
    let access = match (lacks_read, lacks_write) {
        (false, false) => return None,
        (true, false) => "read",
        (false, true) => "write",
        (true, true) => "read and write",
    };
    Some(denial::range_permission(access, keys))
}

/// Replaces a denial that has no specific cause.
fn explain(error: Status, needs: impl FnOnce() -> Option<String>) -> Status {
    let is_generic = status::read(&error).code == ErrorCode::PermissionDenied
        && !error.metadata().contains_key(metadata::SPECIFIC);
    let needs = is_generic.then(needs).flatten();
    needs.map_or(error, |needs| denied(&needs))
}

fn denied(needs: &str) -> Status {
    let code = ErrorCode::PermissionDenied;
    with_remedy(code, status::text(code), denial::explain(needs))
}

fn decode<M: Message + Default>(message: Bytes) -> Option<M> {
    M::decode(message).ok()
}

fn of_txn(txn: TxnRequest) -> Vec<(Access, KeyRange)> {
    let compares = txn.compare.into_iter();
    let compares = compares.map(|it| (Access::Read, from_wire(it.key, it.range_end)));
    let operations = txn.success.into_iter().chain(txn.failure);
    let operations = operations.filter_map(|it| it.request).flat_map(of_op);
    operations.chain(compares).collect()
}

fn of_op(operation: Op) -> Vec<(Access, KeyRange)> {
    let write = |returns_previous| {
        if returns_previous {
            Access::ReadWrite
        } else {
            Access::Write
        }
    };
    vec![match operation {
        Op::RequestRange(it) => (Access::Read, from_wire(it.key, it.range_end)),
        Op::RequestPut(it) => (write(it.prev_kv), KeyRange::One(it.key)),
        Op::RequestDeleteRange(it) => (write(it.prev_kv), from_wire(it.key, it.range_end)),
        Op::RequestTxn(txn) => return of_txn(txn),
    }]
}
