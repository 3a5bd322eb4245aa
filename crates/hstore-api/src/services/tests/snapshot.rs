//! Tests of the Snapshot RPC's limits, and of the framing that etcd clients rely on.

use std::time::Duration;

use futures::StreamExt as _;
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use hstore_proto::{metadata, status};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::Instant;
use tonic::Streaming;

use crate::pipeline::call::direct;
use crate::testing::*;

/// Writes more data than the connection buffers for a stalled client.
async fn fill(world: &World) {
    // Values that do not compress. The default generator is slow without optimization.
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    for n in 0..1200 {
        let mut value = vec![0; 3900];
        rng.fill_bytes(&mut value);
        let put = put_request(&format!("key-{n:04}"), "").with(|r| r.value = value.into());
        world.kv().put(put).await.unwrap();
    }
}

async fn read_all(mut stream: Streaming<SnapshotResponse>) -> Vec<SnapshotResponse> {
    let mut messages = Vec::new();
    while let Some(message) = within(stream.message()).await.unwrap() {
        messages.push(message);
    }
    messages
}

#[tokio::test]
async fn snapshot_streams_blobs_then_checksum() {
    let world = world().await;
    fill(&world).await;
    let response = world.maintenance().snapshot(SnapshotRequest {}).await;
    let messages = read_all(response.unwrap().into_inner()).await;
    let (trailer, blobs) = messages.split_last().unwrap();
    assert!(blobs.len() > 5, "{}", blobs.len());
    assert_eq!((trailer.blob.len(), trailer.remaining_bytes), (32, 0));
    let mut remaining: u64 = blobs.iter().map(|message| message.blob.len() as u64).sum();
    assert_eq!(remaining % 512, 0);
    for (index, message) in blobs.iter().enumerate() {
        let is_last = index + 1 == blobs.len();
        assert!(message.blob.len() == 32 * 1024 || is_last, "blob {index}");
        remaining -= message.blob.len() as u64;
        assert_eq!(message.remaining_bytes, remaining, "blob {index}");
        assert_eq!(message.header.is_some(), index == 0, "blob {index}");
    }
    assert!(messages.iter().all(|message| message.version == "3.6.0"));
    let status = world.node.status();
    let header = blobs[0].header.unwrap();
    assert_eq!(header.revision, status.store.revision.0);
    assert_eq!(header.member_id, status.node.0);
    assert_eq!(blobs[0].applied_index, status.applied.unwrap().index.0);
}

#[tokio::test]
async fn at_most_two_snapshots_run_concurrently() {
    let world = world().await;
    fill(&world).await;
    let start = || async { world.maintenance().snapshot(SnapshotRequest {}).await };
    let one = ok(start().await);
    let two = ok(start().await);
    let mut waiting = std::pin::pin!(futures::future::join(start(), start()));
    let early = tokio::time::timeout(std::time::Duration::from_millis(200), &mut waiting);
    assert!(early.await.is_err());
    let result = world.node.backup(tokio::time::Instant::now()).await;
    assert!(matches!(result, Err(hstore_node::NodeError::Overloaded)));
    // Finishing a stream and dropping a stream each free a slot.
    assert!(read_all(one).await.len() > 5);
    drop(two);
    let (three, four) = within(waiting).await;
    for stream in [ok(three), ok(four)] {
        assert!(read_all(stream).await.len() > 5);
    }
}

#[tokio::test]
async fn shutdown_fails_running_snapshots() {
    let world = world().await;
    fill(&world).await;
    let response = world.maintenance().snapshot(SnapshotRequest {}).await;
    let mut stream = response.unwrap().into_inner();
    world.node.abort();
    let failure = loop {
        match within(stream.message()).await {
            Ok(Some(_blob)) => {}
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };
    // The snapshot may still complete if all of it was already in flight.
    if let Some(error) = failure {
        assert_eq!(status::read(&error).code, ErrorCode::ShuttingDown);
    }
    assert!(
        world
            .maintenance()
            .snapshot(SnapshotRequest {})
            .await
            .is_err()
    );
}

#[tokio::test]
async fn stalled_snapshot_ends_with_an_error() {
    let world = world().await;
    fill(&world).await;
    let request = direct(&world.node, SnapshotRequest {});
    let stream = ok(crate::services::snapshot::start(&world.node, request, false).await);
    tokio::time::pause();
    tokio::time::sleep(Duration::from_mins(2)).await;
    let mut messages: Vec<_> = stream.map(|message| message.map(drop)).collect().await;
    assert_eq!(error_code(messages.pop().unwrap()), ErrorCode::Timeout);
}

#[tokio::test]
async fn plaintext_snapshot_needs_an_explicit_request() {
    let world = world().await;
    let key = "age1qtf8n77jl2vnnjhg05g9065k0wlpgqhrw95tmnxcy6zkh53mednqlc5pjt";
    let node = &world.node;
    let deadline = Instant::now() + Duration::from_mins(1);
    let set = node.set_option(&Principal::Node, "backup-recipients", Some(key), deadline);
    set.await.unwrap();
    let format = (metadata::SNAPSHOT_FORMAT, "hstore");
    let plaintext = (metadata::SNAPSHOT_PLAINTEXT, "true");
    for (headers, is_served) in [(&[][..], false), (&[format], false), (&[plaintext], true)] {
        let mut request = direct(node, SnapshotRequest {});
        for &(name, value) in headers {
            request.metadata_mut().insert(name, value.parse().unwrap());
        }
        let result = crate::services::snapshot::start(node, request, false).await;
        let code = result.err().map(|error| status::read(&error).code);
        let expected = (!is_served).then_some(ErrorCode::PermissionDenied);
        assert_eq!(code, expected, "{headers:?}");
    }
}

#[tokio::test]
async fn request_metadata_overrides_the_default_format() {
    let world = world().await;
    let start = async |format: Option<&str>, is_etcd_by_default| {
        let mut request = direct(&world.node, SnapshotRequest {});
        if let Some(format) = format {
            let name = metadata::SNAPSHOT_FORMAT;
            request.metadata_mut().insert(name, format.parse().unwrap());
        }
        crate::services::snapshot::start(&world.node, request, is_etcd_by_default).await
    };
    for (format, is_etcd_by_default, is_native) in [
        (None, false, true),
        (None, true, false),
        (Some("hstore"), true, true),
        (Some("etcd"), false, false),
    ] {
        let stream = ok(start(format, is_etcd_by_default).await);
        let messages: Vec<_> = within(stream.collect()).await;
        let first = &messages[0].as_ref().unwrap().blob;
        assert_eq!(first.starts_with(b"hstsnap"), is_native, "{format:?}");
    }
    let error = start(Some("zip"), false).await.err().unwrap();
    assert_eq!(status::read(&error).code, ErrorCode::InvalidArgument);
}
