//! Tests for validating etcd requests and converting them into commands.

use bytes::Bytes;
use hstore_core::command::Relation::{Equal, Greater, Less, NotEqual};
use hstore_core::command::{self, CompareTarget, Operation};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::range::{Filter, Range, Sort, SortTarget};
use hstore_core::validate::Violation::{
    DuplicateKey, EmptyKey, KeyTooLarge, LeaseProvided, RequestTooLarge, TooManyOperations,
    TxnTooDeep, ValueProvided,
};
use hstore_proto::convert::request;
use hstore_proto::convert::request::RequestError::{
    InvalidSort, MissingOperation, UnknownComparison,
};
use hstore_proto::etcdserverpb::compare::TargetUnion::{
    CreateRevision, Lease, ModRevision, Value, Version,
};
use hstore_proto::etcdserverpb::request_op::Request::{
    self, RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use hstore_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use prost::Message;

const LIMITS: Limits = Limits {
    request_bytes_max: 64,
    key_bytes_max: 8,
    txn_operations_max: 3,
    txn_depth_max: 2,
};

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Defines a function that returns a request for the key "k" with an edit applied.
macro_rules! builder {
    ($name:ident, $request:ty) => {
        fn $name(edit: impl FnOnce(&mut $request)) -> $request {
            let mut request = <$request>::default();
            request.key = text("k");
            edit(&mut request);
            request
        }
    };
}

builder!(range, RangeRequest);
builder!(put, PutRequest);
builder!(delete, DeleteRangeRequest);
builder!(compare, Compare);

fn unchanged<M>(_request: &mut M) {}

fn op(request: impl Into<Option<Request>>) -> RequestOp {
    RequestOp {
        request: request.into(),
    }
}

fn when(compare: Compare) -> TxnRequest {
    TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    }
}

fn then(ops: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        success: ops.into_iter().map(op).collect(),
        ..TxnRequest::default()
    }
}

#[test]
fn range_converts_every_field() {
    let plain = || Range::new(KeyRange::One(text("k")));
    let sort = |target, descending| Range {
        sort: Sort { target, descending },
        ..plain()
    };
    let sorted = |order, target| range(|r| (r.sort_order, r.sort_target) = (order, target));
    let until = |end| range(|r| r.range_end = text(end));
    let start = text("k");
    let end = text("m");
    let table = [
        (range(unchanged), plain()),
        (until("m"), Range::new(KeyRange::Span { start, end })),
        (until("\0"), Range::new(KeyRange::From(text("k")))),
        (
            RangeRequest {
                limit: 7,
                revision: 5,
                keys_only: true,
                count_only: true,
                uncounted: true,
                ..range(unchanged)
            },
            Range {
                limit: 7,
                revision: Revision(5),
                keys_only: true,
                count_only: true,
                uncounted: true,
                ..plain()
            },
        ),
        // A negative limit means no limit, and a negative revision means the current one.
        (range(|r| (r.limit, r.revision) = (-7, -5)), plain()),
        (
            RangeRequest {
                min_mod_revision: 1,
                max_mod_revision: 2,
                min_create_revision: 3,
                max_create_revision: 4,
                ..range(unchanged)
            },
            Range {
                filter: Filter {
                    mod_revision_min: Revision(1),
                    mod_revision_max: Revision(2),
                    create_revision_min: Revision(3),
                    create_revision_max: Revision(4),
                },
                ..plain()
            },
        ),
        (sorted(0, 0), sort(SortTarget::Key, false)),
        (sorted(1, 0), sort(SortTarget::Key, false)),
        (sorted(2, 0), sort(SortTarget::Key, true)),
        // Sort order `NONE` is ascending for every target.
        (sorted(0, 1), sort(SortTarget::Version, false)),
        (sorted(2, 1), sort(SortTarget::Version, true)),
        (sorted(0, 2), sort(SortTarget::CreateRevision, false)),
        (sorted(0, 3), sort(SortTarget::ModRevision, false)),
        (sorted(0, 4), sort(SortTarget::Value, false)),
        (sorted(2, 4), sort(SortTarget::Value, true)),
    ];
    for (wire, expected) in table {
        let converted = request::range(wire.clone(), &LIMITS);
        assert_eq!(converted, Ok(expected), "{wire:?}");
    }
}

#[test]
fn invalid_range_is_rejected() {
    let error = |wire| request::range(wire, &LIMITS).expect_err("invalid request");
    let no_key = range(|r| (r.key, r.range_end) = (text(""), text("z")));
    assert_eq!(error(no_key), EmptyKey.into());
    let long_key = range(|r| r.key = text("123456789"));
    assert_eq!(error(long_key), KeyTooLarge { bytes: 9, limit: 8 }.into());
    for sort in [(3, 0), (-1, 0), (0, 5)] {
        let wire = range(|r| (r.sort_order, r.sort_target) = sort);
        assert_eq!(error(wire), InvalidSort, "{sort:?}");
    }
}

#[test]
fn put_converts_every_field() {
    let wire = put(|r| (r.value, r.lease, r.prev_kv) = (text("v"), 5, true));
    let converted = command::Put {
        key: text("k"),
        value: text("v"),
        lease: 5,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    };
    assert_eq!(request::put(wire, &LIMITS), Ok(converted));
    let ignore_both = put(|r| (r.ignore_value, r.ignore_lease) = (true, true));
    let converted = request::put(ignore_both, &LIMITS).expect("valid request");
    assert!(converted.ignore_value && converted.ignore_lease && !converted.prev_kv);
}

#[test]
fn invalid_put_is_rejected() {
    let error = |wire| request::put(wire, &LIMITS).expect_err("invalid request");
    assert_eq!(error(put(|r| r.key = text(""))), EmptyKey.into());
    let long_key = put(|r| r.key = text("123456789"));
    assert_eq!(error(long_key), KeyTooLarge { bytes: 9, limit: 8 }.into());
    let value = put(|r| (r.value, r.ignore_value) = (text("v"), true));
    assert_eq!(error(value), ValueProvided.into());
    let lease = put(|r| (r.lease, r.ignore_lease) = (1, true));
    assert_eq!(error(lease), LeaseProvided.into());
    // The key and value fit the limit, but protobuf overhead counts too.
    let large = put(|r| r.value = Bytes::from(vec![7; 60]));
    let bytes = large.encoded_len();
    assert_eq!(error(large), RequestTooLarge { bytes, limit: 64 }.into());
}

#[test]
fn delete_is_converted_and_validated() {
    let wire = delete(|r| (r.range_end, r.prev_kv) = (text("\0"), true));
    let expected = command::Delete {
        keys: KeyRange::From(text("k")),
        prev_kv: true,
    };
    assert_eq!(request::delete(wire, &LIMITS), Ok(expected));
    let empty = delete(|r| r.key = text(""));
    assert_eq!(request::delete(empty, &LIMITS), Err(EmptyKey.into()));
}

#[test]
fn compaction_converts_revision() {
    let wire = CompactionRequest {
        revision: 9,
        physical: true,
    };
    let compact = request::compact(wire, &LIMITS).expect("valid request");
    assert_eq!(compact.revision, Revision(9));
}

#[test]
fn comparison_uses_target_field_regardless_of_union_variant() {
    let table = [
        (0, Some(Version(3)), CompareTarget::Version(3)),
        (1, Some(CreateRevision(3)), CompareTarget::CreateRevision(3)),
        (2, Some(ModRevision(3)), CompareTarget::ModRevision(3)),
        (3, Some(Value(text("v"))), CompareTarget::Value(text("v"))),
        (4, Some(Lease(3)), CompareTarget::Lease(3)),
        (0, None, CompareTarget::Version(0)),
        (1, None, CompareTarget::CreateRevision(0)),
        (2, None, CompareTarget::ModRevision(0)),
        (3, None, CompareTarget::Value(text(""))),
        (4, None, CompareTarget::Lease(0)),
        (2, Some(Version(3)), CompareTarget::ModRevision(0)),
    ];
    for (field, union, target) in table {
        let wire = compare(|r| (r.target, r.target_union) = (field, union));
        let txn = request::txn(when(wire.clone()), &LIMITS).expect("valid request");
        assert_eq!(txn.compare[0].target, target, "{wire:?}");
    }
    for (result, relation) in (0..).zip([Equal, Greater, Less, NotEqual]) {
        let wire = compare(|r| (r.result, r.range_end) = (result, text("z")));
        let txn = request::txn(when(wire), &LIMITS).expect("valid request");
        assert_eq!(txn.compare[0].relation, relation);
        assert!(matches!(txn.compare[0].keys, KeyRange::Span { .. }));
    }
}

#[test]
fn txn_preserves_branches_and_operation_order() {
    let wire = TxnRequest {
        compare: vec![compare(unchanged)],
        success: vec![
            op(RequestRange(range(unchanged))),
            op(RequestTxn(then([RequestPut(put(unchanged))]))),
        ],
        failure: vec![op(RequestDeleteRange(delete(unchanged)))],
    };
    let txn = request::txn(wire, &LIMITS).expect("valid request");
    assert!(matches!(txn.then[0], Operation::Range(_)));
    let Operation::Txn(inner) = &txn.then[1] else {
        panic!("{:?}", txn.then[1]);
    };
    assert!(matches!(inner.then[..], [Operation::Put(_)]));
    assert!(matches!(txn.otherwise[..], [Operation::Delete(_)]));
}

#[test]
fn invalid_txn_is_rejected() {
    let read = || RequestRange(range(unchanged));
    let write = || RequestPut(put(unchanged));
    let remove = RequestDeleteRange(delete(unchanged));
    let deep = then([RequestTxn(then([RequestTxn(then([]))]))]);
    let bad_sort = RequestRange(range(|r| r.sort_target = 9));
    let no_key = RequestPut(put(|r| r.key = text("")));
    let mut empty_operation = then([]);
    empty_operation.failure.push(op(None));
    let two_reads = RequestTxn(then([read(), read()]));
    let too_many = TooManyOperations { limit: 3 };
    let table = [
        (when(compare(|r| r.key = text(""))), EmptyKey.into()),
        (when(compare(|r| r.result = 4)), UnknownComparison),
        (when(compare(|r| r.target = 5)), UnknownComparison),
        (empty_operation, MissingOperation),
        (then([bad_sort]), InvalidSort),
        (then([no_key]), EmptyKey.into()),
        (then([write(), write()]), DuplicateKey.into()),
        (then([write(), remove]), DuplicateKey.into()),
        (then([read(), read(), read(), read()]), too_many.into()),
        // A nested transaction gets only the remainder of the operation limit.
        (then([read(), two_reads]), too_many.into()),
        (deep, TxnTooDeep { limit: 2 }.into()),
    ];
    for (wire, error) in table {
        assert_eq!(request::txn(wire.clone(), &LIMITS), Err(error), "{wire:?}");
    }
}

#[test]
fn size_limit_applies_to_whole_txn() {
    let put = |key| {
        RequestPut(put(|r| {
            (r.key, r.value) = (text(key), Bytes::from(vec![7; 30]));
        }))
    };
    let wire = then([put("a"), put("b")]);
    let bytes = wire.encoded_len();
    let error = RequestTooLarge { bytes, limit: 64 };
    // The core counts only keys and values and would accept this. The encoded size is too large.
    assert_eq!(request::txn(wire, &LIMITS), Err(error.into()));
    assert!(request::txn(then([put("a")]), &LIMITS).is_ok());
}
