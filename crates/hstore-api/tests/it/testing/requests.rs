//! Builders of KV and watch requests.

use bytes::Bytes;
pub(crate) use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest,
};

/// Derives a variant of a request.
pub(crate) trait With: Sized {
    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }
}

impl<T> With for T {}

pub(crate) fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: text(key),
        value: text(value),
        ..PutRequest::default()
    }
}

pub(crate) fn get_request(key: &str) -> RangeRequest {
    RangeRequest::default().with(|r| r.key = text(key))
}

pub(crate) fn range_request(key: &str, end: &str) -> RangeRequest {
    get_request(key).with(|r| r.range_end = text(end))
}

pub(crate) fn all_keys() -> RangeRequest {
    range_request("\0", "\0")
}

pub(crate) fn delete_request(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: text(key),
        range_end: text(end),
        prev_kv: false,
    }
}

pub(crate) fn request_op(op: Op) -> RequestOp {
    RequestOp { request: Some(op) }
}

/// Returns an unconditional transaction.
pub(crate) fn txn_request(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    TxnRequest::default().with(|r| r.success = ops.into_iter().map(request_op).collect())
}

pub(crate) fn watch_request(key: &str) -> WatchRequest {
    let create = WatchCreateRequest::default().with(|r| r.key = text(key));
    let request_union = Some(RequestUnion::CreateRequest(create));
    WatchRequest { request_union }
}
