//! Tests of the gRPC code, message and stable error code of rejected KV requests.

use bytes::Bytes;
use hstore_core::machine::RESPONSE_BYTES_MAX;
use hstore_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
};
use hstore_proto::hstore::v1::HistoryRequest;
use hstore_proto::hstore::v1::kv_client::KvClient as HistoryClient;
use hstore_proto::metadata;
use hstore_proto::status::{self};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::testing::*;

const KEY_TOO_LARGE: Expected = invalid("hstore: the key is too large", "key_too_large");
const TOO_LARGE: Expected = invalid("etcdserver: request is too large", "request_too_large");
const TOO_MANY: Expected = invalid(
    "etcdserver: too many operations in txn request",
    "too_many_operations",
);
const DUPLICATE: Expected = invalid(
    "etcdserver: duplicate key given in txn request",
    "duplicate_key",
);
const INVALID_SORT: Expected = invalid("etcdserver: invalid sort option", "invalid_argument");
const INVALID: Expected = invalid("hstore: invalid request", "invalid_argument");
const KEY_NOT_FOUND: Expected = invalid("etcdserver: key not found", "key_not_found");
const COMPACTED: Expected = (
    Code::OutOfRange,
    "etcdserver: mvcc: required revision has been compacted",
    "compacted",
);
const FUTURE: Expected = (
    Code::OutOfRange,
    "etcdserver: mvcc: required revision is a future revision",
    "future_revision",
);

fn put() -> PutRequest {
    put_request("k", "v")
}

fn range() -> RangeRequest {
    get_request("k")
}

/// Returns a put that retains the current value.
fn touch() -> PutRequest {
    put_request("k", "").with(|r| r.ignore_value = true)
}

fn long_key() -> Bytes {
    Bytes::from(vec![b'k'; LIMITS.key_bytes_max + 1])
}

#[tokio::test]
async fn invalid_put_is_rejected() {
    let world = world().await;
    let sized = |bytes| put_request("k", &"v".repeat(bytes));
    let leased = || put().with(|r| r.lease = 1);
    let has_value = invalid("etcdserver: value is provided", "invalid_argument");
    let has_lease = invalid("etcdserver: lease is provided", "invalid_argument");
    for (request, expected) in [
        (put_request("", "v"), EMPTY_KEY),
        (put().with(|r| r.key = long_key()), KEY_TOO_LARGE),
        (sized(LIMITS.request_bytes_max), TOO_LARGE),
        // Exceeds the message size limit, so it is rejected before decoding.
        (sized(2 * 1024 * 1024), TOO_LARGE),
        (put().with(|r| r.ignore_value = true), has_value),
        (leased().with(|r| r.ignore_lease = true), has_lease),
        (touch(), KEY_NOT_FOUND),
        (leased(), LEASE_NOT_FOUND),
    ] {
        assert_error(&world.kv().put(request).await.unwrap_err(), expected);
    }
    // None of the rejected requests wrote anything.
    let response = ok(world.kv().range(range()).await);
    assert_eq!((response.count, response.header.unwrap().revision), (0, 1));
}

#[tokio::test]
async fn invalid_read_or_compaction_is_rejected() {
    let world = world().await;
    for _write in 0..4 {
        world.kv().put(put()).await.unwrap();
    }
    world.compact(3).await;
    let table = [
        (range().with(|r| r.key = text("")), EMPTY_KEY),
        (range().with(|r| r.key = long_key()), KEY_TOO_LARGE),
        (range().with(|r| r.sort_order = 3), INVALID_SORT),
        (range().with(|r| r.sort_target = 5), INVALID_SORT),
        (range().with(|r| r.revision = 2), COMPACTED),
        (range().with(|r| r.revision = 6), FUTURE),
    ];
    for (request, expected) in table {
        for serializable in [false, true] {
            let request = request.clone().with(|r| r.serializable = serializable);
            assert_error(&world.kv().range(request).await.unwrap_err(), expected);
        }
    }
    let compact = |revision| CompactionRequest {
        revision,
        physical: false,
    };
    for (revision, expected) in [(2, COMPACTED), (3, COMPACTED), (6, FUTURE)] {
        let error = world.kv().compact(compact(revision)).await.unwrap_err();
        assert_error(&error, expected);
    }
    let mut history = HistoryClient::new(world.channel.clone());
    let error = history.history(HistoryRequest::default()).await;
    assert_error(&error.unwrap_err(), EMPTY_KEY);
}

#[tokio::test]
async fn invalid_delete_is_rejected() {
    let world = world().await;
    for (key, expected) in [(text(""), EMPTY_KEY), (long_key(), KEY_TOO_LARGE)] {
        let request = DeleteRangeRequest::default().with(|r| r.key = key);
        assert_error(
            &world.kv().delete_range(request).await.unwrap_err(),
            expected,
        );
    }
}

#[tokio::test]
async fn invalid_txn_is_rejected_atomically() {
    let world = world().await;
    let read = || Op::RequestRange(range());
    let write = || Op::RequestPut(put());
    let many = txn_request((0..=LIMITS.txn_operations_max).map(|_| read()));
    let deep = txn_request([Op::RequestTxn(txn_request([Op::RequestTxn(txn_request(
        [],
    ))]))]);
    let half = "v".repeat(LIMITS.request_bytes_max / 2);
    let large = txn_request(["a", "b", "c"].map(|key| Op::RequestPut(put_request(key, &half))));
    let compare = |key, result| {
        let compare = Compare::default().with(|c| (c.key, c.result) = (text(key), result));
        txn_request([]).with(|r| r.compare = vec![compare])
    };
    let empty_op = txn_request([]).with(|r| r.failure = vec![RequestOp::default()]);
    let unsortable = Op::RequestRange(range().with(|r| r.sort_target = 9));
    let future = Op::RequestRange(range().with(|r| r.revision = 9));
    let missing = [put_request("a", "v"), touch()].map(Op::RequestPut);
    let leased = Op::RequestPut(put().with(|r| r.lease = 1));
    for (request, expected) in [
        (compare("", 0), EMPTY_KEY),
        (compare("k", 9), INVALID),
        (empty_op, invalid(KEY_NOT_FOUND.1, "invalid_argument")),
        (many, TOO_MANY),
        (deep, TOO_MANY),
        (large, TOO_LARGE),
        (txn_request([write(), write()]), DUPLICATE),
        (txn_request([unsortable]), INVALID_SORT),
        (txn_request([write(), future]), FUTURE),
        (txn_request(missing), KEY_NOT_FOUND),
        (txn_request([leased]), LEASE_NOT_FOUND),
    ] {
        assert_error(&world.kv().txn(request).await.unwrap_err(), expected);
    }
    let response = ok(world.kv().range(all_keys()).await);
    assert_eq!((response.count, response.header.unwrap().revision), (0, 1));
}

#[tokio::test]
async fn malformed_request_id_is_rejected() {
    let world = world().await;
    let mut request = Request::new(put());
    request
        .metadata_mut()
        .insert(metadata::REQUEST, "not-an-id".parse().unwrap());
    assert_error(&world.kv().put(request).await.unwrap_err(), INVALID);
}

#[tokio::test]
async fn unknown_method_is_unimplemented() {
    let world = world().await;
    let mut client = tonic::client::Grpc::new(world.channel.clone());
    client.ready().await.unwrap();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Guess");
    let codec = ProstCodec::<(), ()>::default();
    let error = client.unary(Request::new(()), path, codec).await;
    let error = error.unwrap_err();
    let expected = (
        Code::Unimplemented,
        "hstore: not supported by this version",
        "unsupported",
    );
    assert_error(&error, expected);
    let detail = status::read(&error).detail;
    assert!(detail.contains("/etcdserverpb.KV/Guess"), "{detail}");
}

const RESULT_OMITTED: Expected = (
    Code::ResourceExhausted,
    "hstore: request applied, but the response is too large",
    "answer_untold",
);

/// Without this limit, a request of a few hundred bytes could produce an unbounded response.
#[tokio::test]
async fn txn_with_oversized_result_is_applied_but_returns_error() {
    let world = world().await;
    let value = "v".repeat(LIMITS.request_bytes_max / 2);
    let ops_max = LIMITS.txn_operations_max;
    let key_count = RESPONSE_BYTES_MAX / (value.len() * (ops_max - 1)) + 1;
    for n in 0..key_count {
        world.put(&format!("large/{n}"), &value).await;
    }
    let large = range_request("large/", "large0");
    let ranges = std::iter::repeat_n(Op::RequestRange(large), ops_max - 1);
    let txn = txn_request([Op::RequestPut(put())].into_iter().chain(ranges));
    let status = world.kv().txn(txn).await.unwrap_err();
    assert_error(&status, RESULT_OMITTED);
    let written = ok(world.kv().range(range()).await);
    assert_eq!(written.kvs[0].value, "v");
    let revision = written.header.unwrap().revision;
    assert_eq!(written.kvs[0].mod_revision, revision);
    let detail = status::read(&status).detail;
    assert!(
        detail.contains(&format!("at revision {revision};")),
        "{detail}"
    );
}

/// Retrying would not help, so this is neither `Unavailable`, which etcd clients retry, nor
/// `ResourceExhausted`, which some other clients retry.
const RESPONSE_TOO_LARGE: Expected = invalid(
    "hstore: response is too large: set a limit or use RangeStream",
    "request_too_large",
);

#[tokio::test]
async fn oversized_range_is_rejected_but_can_be_paginated() {
    let world = world_with(|config| config.response_limits.single = 5000).await;
    for key in ["a", "b"] {
        world.put(key, &"v".repeat(3000)).await;
    }
    let both = range_request("a", "c");
    let error = world.kv().range(both.clone()).await.unwrap_err();
    assert_error(&error, RESPONSE_TOO_LARGE);
    let first = RangeRequest { limit: 1, ..both };
    let page = ok(world.kv().range(first).await);
    assert_eq!((page.kvs.len(), page.more), (1, true));
}
