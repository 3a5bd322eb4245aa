//! An upgraded cluster raises its version after enough running time, or on request.

use hstore_core::version::ClusterVersion;
use hstore_node::{Identity, Stage, WindowLength};
use hstore_storage::disk::Disk as _;

use crate::support::*;

const HELD: ClusterVersion = ClusterVersion::PREVIOUS;

/// Starts three voters. The first one has voted at version 1, as a node of the first release has.
async fn upgraded_cluster(world: &World, length: &str) {
    world.prepare_bootstrap(world.add_host());
    world.start(0).await;
    world.kill(0).await;
    let disk = world.disk(0);
    let dir = data_dir();
    let mut identity = Identity::read(&disk, &dir).unwrap().unwrap();
    identity.stage = Stage::Member;
    identity.write(&disk, &dir).unwrap();
    let _absent = disk.remove_file(&dir.join("repair-history"));
    let first = world.start(0).await;
    wait_for_version(world, HELD).await;
    let set = first.set_option(&Principal::Node, WindowLength::OPTION, Some(length), soon());
    set.await.unwrap();
    for _ in 0..2 {
        world.join(world.add_host(), &first).await;
    }
}

async fn wait_for_version(world: &World, version: ClusterVersion) {
    let has_it = |node: &Node| node.cluster_version() == version;
    wait_for(&format!("version {version}"), || {
        world.running().iter().all(has_it)
    })
    .await;
}

async fn remaining_s(world: &World) -> u64 {
    let status = world.running()[0].upgrade_status(soon()).await.unwrap();
    assert_eq!(status.current, HELD.0);
    status.remaining_ms.unwrap() / 1000
}

#[test]
fn window_counts_only_the_time_in_which_every_member_runs() {
    run(1, async |world| {
        upgraded_cluster(&world, "100s").await;
        for host in 0..3 {
            world.clock(host).jump(30 * 86_400_000);
        }
        sleep(Duration::from_secs(65)).await;
        assert!((25..=35).contains(&remaining_s(&world).await));

        // Only the former followers return, so they must have saved the leader's count.
        let leader = world.wait_leader().await;
        for host in 0..3 {
            world.crash(host).await;
        }
        for host in (0..3).filter(|host| *host != leader) {
            world.start(host).await;
        }
        sleep(Duration::from_secs(45)).await;
        assert!((35..=40).contains(&remaining_s(&world).await));

        world.start(leader).await;
        sleep(Duration::from_secs(5)).await;
        (0..3).for_each(|host| world.pause(host));
        sleep(Duration::from_secs(100)).await;
        (0..3).for_each(|host| world.resume(host, world.generation(host)));
        sleep(Duration::from_secs(20)).await;
        assert!((5..=25).contains(&remaining_s(&world).await));

        sleep(Duration::from_secs(25)).await;
        wait_for_version(&world, ClusterVersion::SUPPORTED).await;
    });
}

#[test]
fn finish_needs_every_member_and_enables_waiting_features() {
    run(2, async |world| {
        upgraded_cluster(&world, "hold").await;
        let leader = world.wait_leader().await;
        let follower = world.node((leader + 1) % 3).unwrap();
        let absent = (leader + 2) % 3;
        let feature = || follower.await_cluster_version(ClusterVersion::SUPPORTED, soon());
        let error = feature().await.unwrap_err().to_string();
        assert!(error.contains("hstore-server upgrade finish"), "{error}");

        world.kill(absent).await;
        let error = follower.finish_upgrade(soon()).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Conflict);
        assert!(error.to_string().contains(&world.member(absent).name));

        world.start(absent).await;
        sleep(Duration::from_secs(3)).await;
        wait_for_version(&world, HELD).await;
        follower.finish_upgrade(soon()).await.unwrap();
        feature().await.unwrap();
        // It makes the previous release fail at its start.
        wait_for("a snapshot of the new version", || {
            follower.status().snapshot.is_some()
        })
        .await;
    });
}

#[test]
fn status_is_not_reported_without_a_quorum() {
    run(3, async |world| {
        upgraded_cluster(&world, "hold").await;
        let leader = world.wait_leader().await;
        isolate(&world, leader);
        let status = world.node(leader).unwrap().upgrade_status(soon()).await;
        assert!(status.is_err(), "{status:?}");
    });
}
