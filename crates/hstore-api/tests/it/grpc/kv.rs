//! Tests of successful KV requests.

use hstore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::response_op::Response as OpResponse;
use hstore_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, RangeRequest, TxnRequest,
};
use hstore_proto::hstore::v1;
use hstore_proto::hstore::v1::HistoryRequest;
use hstore_proto::metadata;
use hstore_proto::mvccpb::KeyValue;
use tonic::{Code, Request};

use crate::testing::*;

fn keys(kvs: &[KeyValue]) -> Vec<&str> {
    kvs.iter()
        .map(|kv| std::str::from_utf8(&kv.key).unwrap())
        .collect()
}

/// Writes a=1, b=2, c=3 and b=4 at revisions 2 to 5.
async fn world_with_keys() -> World {
    let world = world().await;
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3"), ("b", "4")] {
        world.kv().put(put_request(key, value)).await.unwrap();
    }
    world
}

#[tokio::test]
async fn put_is_read_back_with_revisions() {
    let world = world().await;
    let response = ok(world.kv().put(put_request("k", "v")).await);
    let header = response.header.unwrap();
    assert_eq!(header.cluster_id, CLUSTER.0);
    assert_eq!((header.member_id, header.revision), (1, 2));
    assert!(header.raft_term > 0);
    assert_eq!(response.prev_kv, None);

    let mut again = put_request("k", "w");
    again.prev_kv = true;
    let response = ok(world.kv().put(again).await);
    assert_eq!(response.prev_kv.unwrap().value, "v");

    for serializable in [false, true] {
        let request = get_request("k").with(|r| r.serializable = serializable);
        let response = ok(world.kv().range(request).await);
        assert_eq!(response.header.unwrap().revision, 3);
        assert_eq!((response.count, response.more), (1, false));
        let expected = KeyValue {
            key: text("k"),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: text("w"),
            lease: 0,
        };
        assert_eq!(response.kvs, [expected]);
    }
}

#[tokio::test]
async fn range_applies_sort_limit_and_filters() {
    let world = world_with_keys().await;
    let by_mod = |order: SortOrder| RangeRequest {
        sort_order: order.into(),
        sort_target: SortTarget::Mod.into(),
        ..all_keys()
    };
    let table: [(RangeRequest, &[&str], bool); 8] = [
        (all_keys(), &["a", "b", "c"], false),
        (all_keys().with(|r| r.limit = 2), &["a", "b"], true),
        (all_keys().with(|r| r.limit = -2), &["a", "b", "c"], false),
        (by_mod(SortOrder::None), &["a", "c", "b"], false),
        (by_mod(SortOrder::Descend), &["b", "c", "a"], false),
        (
            by_mod(SortOrder::Descend).with(|r| r.limit = 1),
            &["b"],
            true,
        ),
        (
            all_keys().with(|r| r.min_mod_revision = 4),
            &["b", "c"],
            false,
        ),
        (all_keys().with(|r| r.count_only = true), &[], false),
    ];
    for (request, expected, more) in table {
        let response = ok(world.kv().range(request.clone()).await);
        assert_eq!(keys(&response.kvs), expected, "{request:?}");
        assert_eq!((response.count, response.more), (3, more), "{request:?}");
    }
    let past = RangeRequest {
        revision: 3,
        keys_only: true,
        ..all_keys()
    };
    let response = ok(world.kv().range(past).await);
    assert_eq!(keys(&response.kvs), ["a", "b"]);
    assert!(response.kvs.iter().all(|kv| kv.value.is_empty()));
    assert_eq!(response.header.unwrap().revision, 5);
}

#[tokio::test]
async fn delete_range_returns_deleted_keys() {
    let world = world_with_keys().await;
    let request = DeleteRangeRequest {
        key: text("b"),
        range_end: text("z"),
        prev_kv: true,
    };
    let response = ok(world.kv().delete_range(request.clone()).await);
    assert_eq!(response.deleted, 2);
    assert_eq!(keys(&response.prev_kvs), ["b", "c"]);
    assert_eq!(response.header.unwrap().revision, 6);
    // Deleting an empty range does not advance the revision.
    let response = ok(world.kv().delete_range(request).await);
    assert_eq!(
        (response.deleted, response.header.unwrap().revision),
        (0, 6)
    );
}

#[tokio::test]
async fn txn_runs_branch_selected_by_comparisons() {
    let world = world_with_keys().await;

    let read = |key: &str| request_op(Op::RequestRange(get_request(key)));
    let request = |version: i64| TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Version.into(),
            key: text("b"),
            target_union: Some(TargetUnion::Version(version)),
            ..Compare::default()
        }],
        success: vec![
            request_op(Op::RequestPut(put_request("d", "5"))),
            read("d"),
            request_op(Op::RequestTxn(TxnRequest {
                success: vec![request_op(Op::RequestDeleteRange(delete_request("a", "")))],
                ..TxnRequest::default()
            })),
        ],
        failure: vec![read("b")],
    };
    let matched = ok(world.kv().txn(request(2)).await);
    assert!(matched.succeeded);
    assert_eq!(matched.header.unwrap().revision, 6);
    let responses: Vec<_> = matched
        .responses
        .into_iter()
        .map(|op| op.response)
        .collect();
    let [
        Some(OpResponse::ResponsePut(_)),
        Some(OpResponse::ResponseRange(seen)),
        Some(OpResponse::ResponseTxn(inner)),
    ] = &responses[..]
    else {
        panic!("{responses:?}");
    };
    assert_eq!(
        (seen.kvs[0].value.clone(), seen.kvs[0].mod_revision),
        (text("5"), 6)
    );
    assert!(inner.succeeded);

    let unmatched = ok(world.kv().txn(request(9)).await);
    assert!(!unmatched.succeeded);
    // A read-only branch does not advance the revision.
    assert_eq!(unmatched.header.unwrap().revision, 6);
    assert_eq!(unmatched.responses.len(), 1);
    let response = ok(world.kv().range(all_keys()).await);
    assert_eq!(keys(&response.kvs), ["b", "c", "d"]);
}

#[tokio::test]
async fn compaction_drops_only_older_revisions() {
    let world = world_with_keys().await;
    let request = CompactionRequest {
        revision: 4,
        physical: true,
    };
    let response = ok(world.kv().compact(request).await);
    assert_eq!(response.header.unwrap().revision, 5);
    let at = |revision| all_keys().with(|r| r.revision = revision);
    assert_eq!(
        world.kv().range(at(3)).await.unwrap_err().code(),
        Code::OutOfRange
    );
    let response = ok(world.kv().range(at(4)).await);
    assert_eq!(keys(&response.kvs), ["a", "b", "c"]);
}

#[tokio::test]
async fn retry_with_same_request_id_is_applied_once() {
    let world = world().await;
    let request = |sequence: u64, value: &str| {
        let mut request = Request::new(put_request("k", value));
        let id = format!("abc-{sequence:x}-1-0");
        request
            .metadata_mut()
            .insert(metadata::REQUEST, id.parse().unwrap());
        request
    };
    for _attempt in 0..3 {
        let response = ok(world.kv().put(request(1, "v")).await);
        assert_eq!(response.header.unwrap().revision, 2);
    }
    let response = ok(world.kv().put(request(2, "w")).await);
    assert_eq!(response.header.unwrap().revision, 3);
    // A delayed duplicate returns the original result and has no effect.
    let response = ok(world.kv().put(request(1, "v")).await);
    assert_eq!(response.header.unwrap().revision, 2);
    let response = ok(world.kv().range(all_keys()).await);
    assert_eq!(
        (response.kvs[0].version, response.kvs[0].value.clone()),
        (2, text("w"))
    );
}

#[tokio::test]
async fn history_is_paginated_and_includes_deletions() {
    let world = world_with_keys().await;
    world.delete("b", "").await;
    let mut client = v1::kv_client::KvClient::new(world.channel.clone());
    let mut seen = Vec::new();
    let mut before_revision = 0;
    loop {
        let request = HistoryRequest {
            key: text("b"),
            limit: 2,
            before_revision,
        };
        let page = ok(client.history(request).await);
        assert_eq!(page.revision, 6);
        for record in &page.records {
            seen.push((record.mod_revision, record.deleted, record.value.clone()));
        }
        before_revision = page.records.last().unwrap().mod_revision;
        if !page.more {
            break;
        }
    }
    let expected = [
        (6, true, text("")),
        (5, false, text("4")),
        (3, false, text("2")),
    ];
    assert_eq!(seen, expected);
}
