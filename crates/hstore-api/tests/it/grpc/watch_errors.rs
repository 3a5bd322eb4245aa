//! Tests of rejected watches, and of errors that end a watch or its stream.

use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::WatchResponse;
use hstore_proto::status;
use tonic::Code;

use super::watch::{Watcher, prefix, watch};
use crate::testing::*;

fn assert_canceled(response: &WatchResponse, code: ErrorCode, reason: &str) {
    assert!(
        response.canceled && response.events.is_empty(),
        "{response:?}"
    );
    assert_eq!(
        (response.code.as_str(), response.cancel_reason.as_str()),
        (code.as_str(), reason)
    );
    assert!(!response.detail.is_empty(), "{response:?}");
    assert!(response.header.is_some());
}

#[tokio::test]
async fn invalid_watch_is_rejected_and_stream_continues() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    let with_id = watch("a").with(|r| r.watch_id = 5);
    watcher.create(with_id.clone()).await;
    assert!(watcher.next().await.created);
    let long = "k".repeat(LIMITS.key_bytes_max + 1);
    let empty = (ErrorCode::InvalidArgument, status::EMPTY_WATCH_RANGE);
    let too_large = (ErrorCode::KeyTooLarge, status::text(ErrorCode::KeyTooLarge));
    let duplicate = (ErrorCode::InvalidArgument, status::DUPLICATE_WATCH);
    let reason = "etcdserver: mvcc: required revision has been compacted";
    let negative = watch("a").with(|r| r.start_revision = -1);
    let table = [
        (with_id, duplicate),
        (prefix("b", "a"), empty),
        (prefix("b", "b"), empty),
        (watch(&long), too_large),
        (prefix("a", &long), too_large),
        (negative, (ErrorCode::Compacted, reason)),
    ];
    for (request, (code, reason)) in table {
        watcher.create(request).await;
        let response = watcher.next().await;
        assert_eq!((response.watch_id, response.created), (-1, true));
        assert_eq!(response.compact_revision, 0);
        assert_canceled(&response, code, reason);
    }
    world.put("a", "1").await;
    let response = watcher.next().await;
    assert_eq!((response.watch_id, response.events.len()), (5, 1));
}

#[tokio::test]
async fn compacted_watch_is_canceled_with_compact_revision() {
    let world = world().await;
    for n in 0..5 {
        world.put("a", &n.to_string()).await;
    }
    world.compact(4).await;
    let mut watcher = Watcher::open(&world).await;
    let request = watch("a").with(|r| r.start_revision = 3);
    watcher.create(request).await;
    let created = watcher.next().await;
    assert!(created.created && !created.canceled);
    let response = watcher.next().await;
    assert_eq!((response.watch_id, response.compact_revision), (0, 4));
    assert_eq!(response.header.as_ref().unwrap().revision, 0, "as in etcd");
    assert_canceled(&response, ErrorCode::Compacted, "");
}

#[tokio::test]
async fn watch_over_limit_is_rejected() {
    let world = world_with(|config| config.watches_max = 2).await;
    let mut watcher = Watcher::open(&world).await;
    for n in 0..3 {
        watcher.create(watch("a")).await;
        let response = watcher.next().await;
        assert_eq!(response.canceled, n == 2);
        if n == 2 {
            assert_canceled(
                &response,
                ErrorCode::Overloaded,
                "etcdserver: too many requests",
            );
        }
    }
    watcher.cancel(0).await;
    assert!(watcher.next().await.canceled);
    watcher.create(watch("a")).await;
    assert!(
        !watcher.next().await.canceled,
        "canceling a watch frees its slot"
    );
}

#[tokio::test]
async fn oversized_request_ends_stream() {
    let world = world().await;
    let mut watcher = Watcher::open(&world).await;
    watcher.create(watch(&"k".repeat(64 * 1024))).await;
    let error = watcher.try_next().await.unwrap_err();
    let failure = status::read(&error);
    assert_eq!(
        (error.code(), failure.code),
        (Code::InvalidArgument, ErrorCode::RequestTooLarge)
    );
}
