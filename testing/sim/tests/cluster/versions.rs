//! The cluster version, and log entries written by a newer release.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex};
use hstore_core::version::ClusterVersion;
use hstore_storage::wal::{LogEntry, Wal, WalOptions};

use crate::support::*;

#[test]
fn cluster_version_is_raised_and_survives_snapshots() {
    run(1, async |world| {
        snapshot_early(&world);
        world.prepare_bootstrap(world.add_host());
        let leader = world.start(0).await;
        assert!(leader.cluster_version() < ClusterVersion::SUPPORTED);
        fill(&leader, 40, 2000).await;
        until("the log is purged", || leader.status().purged).await;
        world.join(world.add_host(), &leader).await;
        world.crash(0).await;
        world.crash(1).await;
        let alone = world.start(1).await;
        assert_eq!(alone.cluster_version(), ClusterVersion::SUPPORTED);
    });
}

#[test]
fn node_stops_at_a_committed_entry_that_it_does_not_understand() {
    let payloads: [&[u8]; 5] = [
        // A transaction with an operation of an unknown kind.
        &[1, 1, 2, 0, 1, 8, 1, 6, 34, 4, 18, 2, 122, 0],
        // A batch with one proposal whose command has the unassigned tag 15.
        &[1, 1, 2, 0, 1, 4, 1, 2, 122, 0],
        // A proposal of format 9.
        &[1, 1, 2, 0, 1, 1, 9],
        // A batch of format 9.
        &[1, 1, 9],
        // Cluster version 99.
        &[2, 3, 99, 0, 0, 0],
    ];
    for payload in payloads {
        run(1, async |world| {
            write(&world.bootstrap().await, "k", "v").await.unwrap();
            world.kill(0).await;
            let disk = Arc::new(world.disk(0));
            let dir = data_dir().join("wal");
            let (mut wal, recovered) = Wal::open(disk, &dir, WalOptions::default()).unwrap();
            let last = recovered.last.unwrap();
            let id = LogId {
                index: LogIndex(last.index.0 + 1),
                ..last
            };
            let payload = Bytes::from_static(payload);
            wal.append(vec![LogEntry { id, payload }]).unwrap();
            wal.close().unwrap();
            let node = world.start(0).await;
            let reason = wait_stopped(&node).await.to_string();
            assert!(reason.contains("newer version of hstore"), "{reason}");
            assert_eq!(node.status().applied, Some(last));
        });
    }
}
