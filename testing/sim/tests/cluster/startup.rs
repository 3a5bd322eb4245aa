//! Interrupted startups and unusable data directories.

use hstore_core::id::{ClusterId, Incarnation};
use hstore_node::{Identity, Stage, StartError};
use hstore_storage::disk::Disk;

use crate::support::*;

#[test]
fn bootstrap_resumes_after_power_loss() {
    for seed in 70..82 {
        run(seed, async |world| {
            let host = world.add_host();
            Identity::bootstrap(ClusterId(5), "sim".to_owned(), Incarnation(9))
                .write(&world.disk(host), &data_dir())
                .unwrap();
            for _crash in 0..3 {
                world.start(host).await;
                sleep(Duration::from_micros(world.random() % 1_500_000)).await;
                world.crash(host).await;
            }
            let node = world.start(host).await;
            world.wait_leader().await;
            write(&node, "k", "v").await.unwrap();
            let members = node.status().leader_state.membership.members;
            assert_eq!(members.len(), 1);
            let disk = world.disk(host);
            wait_for("the bootstrap is complete", || {
                let identity = Identity::read(&disk, &data_dir()).unwrap().unwrap();
                identity.stage == Stage::Member
            })
            .await;
        });
    }
}

#[test]
fn start_fails_without_identity_or_cluster() {
    run(83, async |world| {
        let host = world.add_host();
        let error = world.try_start(host).await.unwrap_err();
        assert_eq!(error, StartError::NoIdentity);
        Identity::unassigned(Incarnation(3))
            .write(&world.disk(host), &data_dir())
            .unwrap();
        let error = world.try_start(host).await.unwrap_err();
        assert_eq!(error, StartError::NoCluster);
    });
}

#[test]
fn start_fails_without_wal_even_with_a_snapshot() {
    for (seed, has_snapshot) in [(84, false), (86, true)] {
        run(seed, async |world| {
            snapshot_early(&world);
            let node = world.bootstrap().await;
            if has_snapshot {
                fill(&node, 100, 2000).await;
                wait_purged(&world).await;
            } else {
                fill(&node, 1, 1).await;
                sleep(Duration::from_secs(1)).await;
            }
            world.kill(0).await;
            let disk = world.disk(0);
            disk.remove_dir_all(&data_dir().join("wal")).unwrap();
            let error = world.try_start(0).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::DataCorrupt);
        });
    }
}

#[test]
fn start_fails_on_mid_log_corruption() {
    run(85, async |world| {
        let node = world.bootstrap().await;
        fill(&node, 20, 1).await;
        assert_eq!(read_all(&node).await.len(), 20);
        world.kill(0).await;
        let disk = world.disk(0);
        let dir = data_dir().join("wal");
        let names = disk.list(&dir).unwrap();
        let segment = names
            .iter()
            .find(|it| it.contains(".wal"))
            .expect("the log has a segment");
        assert!(disk.flip(&dir.join(segment), 300, 1));
        let error = world.try_start(0).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::DataCorrupt);
    });
}
