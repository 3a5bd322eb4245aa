//! Tests that RangeStream returns the same data as Range, in bounded chunks.

use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::{RangeRequest, RangeResponse};
use hstore_proto::status;
use tonic::{Code, Status};

use crate::testing::*;

impl World {
    async fn chunks(&self, request: RangeRequest) -> Result<Vec<RangeResponse>, Status> {
        let mut stream = self.kv().range_stream(request).await?.into_inner();
        let mut chunks = Vec::new();
        while let Some(chunk) = within(stream.message()).await? {
            chunks.push(chunk.range_response.unwrap());
        }
        Ok(chunks)
    }

    /// Asserts that the merged chunks equal the Range response, and returns the chunks.
    async fn assert_matches_range(&self, request: RangeRequest) -> Vec<RangeResponse> {
        let expected = ok(self.kv().range(request.clone()).await);
        let chunks = self.chunks(request.clone()).await.unwrap();
        let (last, others) = chunks.split_last().unwrap();
        for chunk in others {
            assert!(chunk.header.is_none() && !chunk.more && chunk.count == 0);
            assert!(!chunk.kvs.is_empty());
        }
        let mut merged = last.clone();
        merged.kvs = chunks.iter().flat_map(|chunk| chunk.kvs.clone()).collect();
        assert_eq!(merged, expected, "{request:?}");
        chunks
    }
}

#[tokio::test]
async fn merged_chunks_equal_range_response() {
    let world = world().await;
    for n in 0..300 {
        world.put(&format!("key/{n:03}"), &"v".repeat(n % 90)).await;
    }
    world.delete("key/111", "").await;
    let all = range_request("a", "\0");
    let chunks = world.assert_matches_range(all.clone()).await;
    assert!(chunks.len() > 3, "{}", chunks.len());
    assert_eq!(chunks[0].kvs.len(), 10, "the first chunk has ten keys");
    let changed = |change: fn(&mut RangeRequest)| all.clone().with(change);
    let requests = [
        changed(|r| r.limit = 1),
        changed(|r| r.limit = 10),
        changed(|r| r.limit = 57),
        changed(|r| r.limit = 299),
        changed(|r| r.limit = 1000),
        changed(|r| r.keys_only = true),
        changed(|r| r.count_only = true),
        changed(|r| r.revision = 100),
        changed(|r| r.serializable = true),
        changed(|r| r.sort_order = SortOrder::Ascend.into()),
        changed(|r| r.sort_target = SortTarget::Value.into()),
        changed(|r| r.key = text("key/290")),
        changed(|r| r.key = text("zzz")),
        range_request("key/1", "key/2"),
        range_request("key/2", "key/1"),
        range_request("key/007", ""),
        range_request("nothing", ""),
    ];
    for request in requests {
        world.assert_matches_range(request).await;
    }
}

#[tokio::test]
async fn errors_match_etcd() {
    let world = world().await;
    let sorted = |order: SortOrder, target: SortTarget| RangeRequest {
        sort_order: order.into(),
        sort_target: target.into(),
        ..range_request("a", "\0")
    };
    let filtered = |change: fn(&mut RangeRequest)| range_request("a", "\0").with(change);
    let custom = "RangeStream does not support custom sort orders";
    let filter = "RangeStream does not support revision filters";
    let table = [
        (sorted(SortOrder::Descend, SortTarget::Key), custom),
        (sorted(SortOrder::Ascend, SortTarget::Mod), custom),
        (
            sorted(SortOrder::Descend, SortTarget::Key).with(|r| r.min_mod_revision = 1),
            custom,
        ),
        (filtered(|r| r.min_mod_revision = 1), filter),
        (filtered(|r| r.max_mod_revision = 1), filter),
        (filtered(|r| r.min_create_revision = 1), filter),
        (filtered(|r| r.max_create_revision = 1), filter),
    ];
    for (request, message) in table {
        let error = world.chunks(request.clone()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unimplemented, "{request:?}");
        assert_eq!(error.message(), message, "{request:?}");
    }
    let invalid = [
        (range_request("", ""), ErrorCode::EmptyKey),
        (filtered(|r| r.sort_order = 99), ErrorCode::InvalidArgument),
        (filtered(|r| r.sort_target = 99), ErrorCode::InvalidArgument),
        (filtered(|r| r.revision = 99), ErrorCode::FutureRevision),
    ];
    for (request, code) in invalid {
        let result = world.chunks(request.clone()).await;
        assert_eq!(error_code(result), code, "{request:?}");
    }
    for n in 0..9 {
        world.put(&format!("k{n}"), "").await;
    }
    world.compact(8).await;
    let result = world.chunks(filtered(|r| r.revision = 7)).await;
    assert_eq!(error_code(result), ErrorCode::Compacted);
}

#[tokio::test]
async fn chunks_are_bounded_and_read_at_one_revision() {
    let world = world().await;
    // Write far more than the stream's 2 MiB flow-control window.
    let keys = 2000;
    for n in 0..keys {
        world.put(&format!("k{n:05}"), &"1".repeat(3000)).await;
    }
    let mut stream = ok(world.kv().range_stream(range_request("a", "\0")).await);
    let mut seen = Vec::new();
    // The stalled stream has not read its later pages yet. They must not reflect these writes,
    // which are newer than the stream's revision.
    for n in 0..keys {
        if n % 50 == 0 {
            world.put(&format!("k{n:05}"), "2").await;
        }
    }
    let mut largest = 0;
    while let Some(chunk) = within(stream.message()).await.unwrap() {
        let chunk = chunk.range_response.unwrap();
        let bytes = chunk
            .kvs
            .iter()
            .map(|pair| pair.key.len() + pair.value.len());
        largest = largest.max(bytes.sum());
        seen.extend(chunk.kvs);
    }
    // A chunk may exceed the target size by one record.
    let bound = 256 * 1024 + 3000 + 6;
    assert!(largest <= bound, "{largest} of {bound}");
    assert_eq!(seen.len(), keys);
    assert!(seen.iter().all(|pair| pair.value.len() == 3000));
}

#[tokio::test]
async fn stream_fails_when_its_revision_is_compacted() {
    let world = world().await;
    for n in 0..2000 {
        world.put(&format!("k{n:05}"), &"1".repeat(3000)).await;
    }
    let mut stream = ok(world.kv().range_stream(range_request("a", "\0")).await);
    world.put("k00000", "2").await;
    let revision = world.node.status().store.revision.0;
    world.compact(revision).await;
    let mut pairs = 0;
    let failure = loop {
        match within(stream.message()).await {
            Ok(Some(chunk)) => pairs += chunk.range_response.unwrap().kvs.len(),
            Ok(None) => panic!("the stream ended without an error after {pairs} pairs"),
            Err(error) => break error,
        }
    };
    // The server does not read ahead, so only part of the range was sent.
    assert!(pairs < 1500, "{pairs}");
    assert_eq!(failure.code(), Code::OutOfRange);
    assert_eq!(status::read(&failure).code, ErrorCode::Compacted);
}
