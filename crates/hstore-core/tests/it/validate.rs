//! Tests for request validation. The expected errors match etcd's.

use hstore_core::command::{Command, CompareTarget, Delete, Operation, Relation, Txn};
use hstore_core::error::ErrorCode::{
    DuplicateKey, EmptyKey, InvalidArgument, InvalidConfig, KeyTooLarge, LeaseTtlTooLarge,
    RequestTooLarge, TooManyOperations,
};
use hstore_core::id::NodeId;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::range::Range;
use hstore_core::settings::SettingViolation;
use hstore_core::validate::{self, Violation};

use crate::common::*;

fn long(len: usize) -> String {
    "k".repeat(len)
}

#[test]
fn put_requires_nonempty_key_within_size_limit() {
    let limits = Limits::default();
    let limit = limits.key_bytes_max;
    let bytes = limits.key_bytes_max + 1;
    let check = |len| validate::put(&put(&long(len), "value"), &limits);
    assert_eq!(check(1), Ok(()));
    assert_eq!(check(limit), Ok(()));
    assert_eq!(check(0), Err(Violation::EmptyKey));
    assert_eq!(check(bytes), Err(Violation::KeyTooLarge { bytes, limit }));
}

#[test]
fn put_rejects_value_or_lease_with_ignore_flag() {
    let check = |put| validate::put(&put, &Limits::default());
    let value = put("a", "value").with(|p| p.ignore_value = true);
    assert_eq!(check(value), Err(Violation::ValueProvided));
    let lease = leased_put("a", 1).with(|p| p.ignore_lease = true);
    assert_eq!(check(lease), Err(Violation::LeaseProvided));
    let neither = put("a", "").with(|p| (p.ignore_value, p.ignore_lease) = (true, true));
    assert_eq!(check(neither), Ok(()));
}

#[test]
fn request_size_is_limited() {
    let limits = Limits::default().with(|limits| limits.request_bytes_max = 100);
    let too_large = Violation::RequestTooLarge {
        bytes: 101,
        limit: 100,
    };
    for (total, expected) in [(100, Ok(())), (101, Err(too_large))] {
        let single = put("key", &long(total - 3));
        assert_eq!(validate::put(&single, &limits), expected);
        let rest = nested([put_op("b", &long(total - 51))]);
        let halves = then([put_op("a", &long(49)), rest]);
        assert_eq!(validate::txn(&halves, &limits), expected);
        let value = CompareTarget::Value(long(total - 2).into());
        let comparison = when([compare(span("a", "b"), Relation::Equal, value)]);
        assert_eq!(validate::txn(&comparison, &limits), expected);
        assert_eq!(validate::encoded(total, &limits), expected);
    }
}

#[test]
fn every_key_in_request_is_validated() {
    let limits = Limits::default();
    let limit = limits.key_bytes_max;
    let too_large = Violation::KeyTooLarge {
        bytes: limit + 1,
        limit,
    };
    let keys = [
        (one("a"), Ok(())),
        (from("a"), Ok(())),
        (span("b", "a"), Ok(())),
        (KeyRange::all(), Ok(())),
        (one(""), Err(Violation::EmptyKey)),
        (from(""), Err(Violation::EmptyKey)),
        (span("", "a"), Err(Violation::EmptyKey)),
        (one(&long(limit + 1)), Err(too_large)),
        (span("a", &long(limit + 1)), Err(too_large)),
    ];
    for (keys, expected) in keys {
        let request = Delete {
            keys: keys.clone(),
            prev_kv: false,
        };
        assert_eq!(validate::delete(&request, &limits), expected, "{keys:?}");
        let range = Range::new(keys.clone());
        assert_eq!(validate::range(&range, &limits), expected);
        let check = |txn| assert_eq!(validate::txn(&txn, &limits), expected, "{txn:?}");
        check(when([version_is(keys, 0)]));
        for operation in [Operation::Delete(request), Operation::Range(range)] {
            check(then([operation.clone()]));
            check(otherwise([nested([operation])]));
        }
    }
    let result = validate::txn(&then([put_op("", "v")]), &limits);
    assert_eq!(result, Err(Violation::EmptyKey));
}

#[test]
fn nested_txn_gets_remaining_operation_budget() {
    let check = |txn| validate::txn(&txn, &Limits::default());
    let ranges = |n| vec![range_op(one("a")); n];
    let comparisons = |n| vec![version_is(one("a"), 0); n];
    let too_many = Err(Violation::TooManyOperations { limit: 128 });
    assert_eq!(check(Txn::default()), Ok(()));
    assert_eq!(check(then(ranges(128))), Ok(()));
    assert_eq!(check(then(ranges(129))), too_many);
    assert_eq!(check(otherwise(ranges(129))), too_many);
    assert_eq!(check(when(comparisons(129))), too_many);
    let each_at_limit = Txn {
        compare: comparisons(128),
        then: ranges(128),
        otherwise: ranges(128),
    };
    assert_eq!(check(each_at_limit), Ok(()));
    let as_100th = |inner| then(ranges(99).with(|ops| ops.push(Operation::Txn(inner))));
    assert_eq!(check(as_100th(then(ranges(28)))), Ok(()));
    assert_eq!(check(as_100th(then(ranges(29)))), too_many);
    assert_eq!(check(as_100th(when(comparisons(29)))), too_many);
    // Each sibling gets the whole remaining budget.
    assert_eq!(check(then(vec![nested(ranges(126)); 2])), Ok(()));
}

#[test]
fn txn_depth_is_limited() {
    let deep =
        |depth| (1..depth).fold(Txn::default(), |inner, _| then(vec![Operation::Txn(inner)]));
    let with_limit = |depth| Limits::default().with(|limits| limits.txn_depth_max = depth);
    let too_deep = |limit| Err(Violation::TxnTooDeep { limit });
    let cases = [
        (8, 8, Ok(())),
        (9, 8, too_deep(8)),
        (2, 1, too_deep(1)),
        // The configured limit is capped at the codec's maximum depth.
        (32, 1000, Ok(())),
        (33, 1000, too_deep(32)),
    ];
    for (depth, limit, expected) in cases {
        let result = validate::txn(&deep(depth), &with_limit(limit));
        assert_eq!(result, expected, "depth {depth}, limit {limit}");
    }
}

#[test]
fn branch_cannot_write_same_key_twice() {
    let put = |key| put_op(key, "value");
    let delete = |keys| delete_op(keys, false);
    let if_else = |a, b| then([a]).with(|txn| txn.otherwise = vec![b]);
    let either = |a, b| Operation::Txn(if_else(a, b));
    let valid = vec![
        vec![put("a"), put("b")],
        vec![range_op(one("a")), put("a")],
        // Deletes may overlap.
        vec![delete(one("a")), delete(span("a", "c"))],
        // Puts just outside a deleted range.
        vec![delete(span("a", "c")), put("c")],
        vec![delete(span("b", "c")), put("a")],
        vec![put("x"), delete(from("y"))],
        vec![put("b"), delete(span("c", "a"))],
        vec![delete(span("a", "c")), delete(span("d", "e")), put("c")],
        vec![delete(one("a")), put("a\0")],
        // Only one branch of a transaction runs.
        vec![either(put("a"), put("a"))],
        vec![either(put("a"), delete(one("a")))],
    ];
    let duplicate = vec![
        vec![put("a"), put("b"), put("a")],
        vec![put("a"), delete(one("a"))],
        vec![delete(one("a")), put("a")],
        vec![put("b"), delete(span("a", "c"))],
        vec![delete(span("a", "c")), put("a")],
        vec![put("z"), delete(from("y"))],
        // The put is in only one of two overlapping spans.
        vec![delete(span("a", "c")), delete(span("b", "d")), put("c")],
        vec![delete(span("b", "c")), delete(span("a", "z")), put("q")],
        vec![delete(span("a", "z")), delete(span("b", "c")), put("q")],
        // Nested writes conflict with those of their parents and siblings.
        vec![nested([put("a")]), put("a")],
        vec![put("a"), nested([put("a")])],
        vec![put("a"), nested([nested([put("a")])])],
        vec![nested([put("a")]), nested([put("a")])],
        vec![put("a"), nested([delete(from("a"))])],
        vec![delete(one("a")), nested([put("a")])],
        vec![nested([put("a")]), nested([delete(one("a"))])],
        vec![nested([delete(one("a"))]), nested([put("a")])],
        vec![either(put("a"), put("a")), put("a")],
        vec![Operation::Txn(otherwise([put("a"), put("a")]))],
    ];
    let check = |txn| validate::txn(&txn, &Limits::default());
    for (cases, expected) in [(valid, Ok(())), (duplicate, Err(Violation::DuplicateKey))] {
        for ops in cases {
            assert_eq!(check(then(ops.clone())), expected, "{ops:?}");
            assert_eq!(check(otherwise(ops.clone())), expected, "{ops:?}");
        }
    }
    let both = if_else(put("a"), put("a")).with(|txn| txn.otherwise.push(delete(one("b"))));
    assert_eq!(check(both), Ok(()), "branches are exclusive");
}

#[test]
fn every_command_is_validated() {
    let limits = Limits::default();
    let empty = Err(Violation::EmptyKey);
    let too_long = Err(Violation::AddressTooLong { limit: 300 });
    let cases = [
        (Command::Put(put("", "v")), empty),
        (delete(one(""), false), empty),
        (Command::Txn(then([put_op("", "v")])), empty),
        // The state machine checks the compaction revision when it applies the command.
        (compact(-1), Ok(())),
        (allocate(1, ""), Ok(())),
        (allocate(1, &long(301)), too_long),
        (reserve(None, "", false), Err(Violation::NoAddress)),
        (Command::ReleaseNode { node: NodeId(1) }, Ok(())),
    ];
    for (command, expected) in cases {
        let result = validate_command(&command, &limits);
        assert_eq!(result, expected, "{command:?}");
    }
}

#[test]
fn violation_codes_are_not_applied_and_not_retryable() {
    let bytes = 2;
    let limit = 1;
    let cases = [
        (Violation::AddressTooLong { limit }, InvalidArgument),
        (Violation::NoAddress, InvalidArgument),
        (Violation::NameTooLong { bytes, limit }, InvalidArgument),
        (Violation::LeaseWithoutId, InvalidArgument),
        (Violation::LeaseTtlTooLarge { ttl: 1 }, LeaseTtlTooLarge),
        (SettingViolation::Nothing.into(), InvalidConfig),
        (Violation::DuplicateKey, DuplicateKey),
        (Violation::EmptyKey, EmptyKey),
        (Violation::KeyTooLarge { bytes, limit }, KeyTooLarge),
        (Violation::LeaseProvided, InvalidArgument),
        (Violation::RequestTooLarge { bytes, limit }, RequestTooLarge),
        (Violation::TooManyOperations { limit }, TooManyOperations),
        (Violation::TxnTooDeep { limit }, TooManyOperations),
        (Violation::ValueProvided, InvalidArgument),
    ];
    for (violation, code) in cases {
        assert_eq!(violation.code(), code);
        assert!(code.definitely_not_applied() && !code.is_retryable());
    }
}

#[test]
fn huge_txn_is_validated_quickly() {
    // As many writes as fit in a request. A quadratic overlap check would take minutes.
    let limits = Limits::default().with(|limits| limits.txn_operations_max = 100_000);
    let puts = (0..50_000).map(|n| put_op(&format!("p{n}"), "value"));
    let deletes = (0..50_000).map(|n| delete_op(one(&format!("d{n}")), false));
    let txn = then(puts.chain(deletes).collect::<Vec<_>>());
    assert_eq!(validate::txn(&txn, &limits), Ok(()));
}
