//! Data directories that were rolled back, cloned or damaged.

use hstore_core::command::Compact;
use hstore_core::settings::{NodeType, SettingValue};
use hstore_node::{Halt, Role};
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::snapshot::newest_valid;

use crate::support::*;

/// Stops node 2 and removes five acknowledged writes from its disk.
async fn roll_back(world: &World, leader: &Node) {
    world.settle().await;
    let old = world.disk(2).copy();
    fill(leader, 5, 1).await;
    world.settle().await;
    sleep(Duration::from_millis(100)).await;
    world.kill(2).await;
    world.swap_disk(2, old);
}

/// Restarts node 2 whenever it stops, until it has replaced its old member.
async fn supervise_replacement(world: &World, leader: &Node) -> Node {
    leader.caught_up(soon()).await.unwrap();
    let old = world.id(2);
    let deadline = soon();
    loop {
        assert!(Instant::now() < deadline, "the old member was not replaced");
        if world.node(2).is_none() || world.stop_reason(2).is_some() {
            if world.disk(2).is_offline() {
                world.crash(2).await;
            }
            let _may_lose_power = world.try_start(2).await;
        } else if !membership(leader).members.contains_key(&old) {
            break;
        }
        sleep(Duration::from_millis(200)).await;
    }
    // Also discards a power loss that is still pending.
    world.kill(2).await;
    let node = world.start(2).await;
    assert_eq!(read_all(&node).await.len(), 5);
    assert_eq!(membership(leader).members.len(), 3);
    let old_wal = data_dir().join(format!("replaced-{old}/wal"));
    assert!(!world.disk(2).list(&old_wal).unwrap().is_empty());
    node
}

#[test]
fn member_that_lost_entries_rejoins_under_a_new_id_with_its_settings() {
    for (kind, role) in [
        (NodeType::Voter, Role::Follower),
        (NodeType::Learner, Role::Learner),
    ] {
        run(1, async |world| {
            let nodes = world.cluster(3).await;
            let id = Some(world.id(2));
            set(&nodes[0], id, SettingValue::Type(kind)).await;
            set(&nodes[0], id, SettingValue::Name("renamed".into())).await;
            roll_back(&world, &nodes[0]).await;
            let status = supervise_replacement(&world, &nodes[0]).await.status();
            assert_eq!(
                (status.leader_state.role, &*status.member.name),
                (role, "renamed")
            );
        });
    }
}

#[test]
fn replacement_survives_power_loss_at_any_step() {
    for operations in 0..110 {
        run(operations, async |world| {
            let nodes = world.cluster(3).await;
            roll_back(&world, &nodes[0]).await;
            world.disk(2).cut_power_after(operations);
            supervise_replacement(&world, &nodes[0]).await;
            world.crash(1).await;
            write(&nodes[0], "k", "v").await.unwrap();
        });
    }
}

/// Node 1 never received the writes and node 2 lost them, so a leader elected by these two would
/// discard acknowledged data.
#[test]
fn member_that_lost_entries_does_not_vote_even_after_a_restart() {
    run(2, async |world| {
        let nodes = world.cluster(3).await;
        world.settle().await;
        world.kill(1).await;
        roll_back(&world, &nodes[0]).await;
        let dials = world.net.dials(&world.address(2));
        world.start(2).await;
        sleep(Duration::from_secs(3)).await;
        let dials = world.net.dials(&world.address(2)) - dials;
        assert!(dials < 40, "the leader connected {dials} times");
        world.crash(0).await;
        world.crash(2).await;
        world.start(2).await;
        let behind = world.start(1).await;
        let deadline = Instant::now() + Duration::from_secs(10);
        assert!(write_by(&behind, "k", "v", deadline).await.is_err());
        supervise_replacement(&world, &world.start(0).await).await;
    });
}

#[test]
fn cloned_directory_is_rejected_while_the_original_runs() {
    for obstacle in [
        "none",
        "cannot reach the original",
        "no quorum",
        "same address",
    ] {
        run(3, async |world| {
            let nodes = world.cluster(3).await;
            world.settle().await;
            let before = membership(&nodes[2]);
            let clone = world.add_host();
            let original = world.address(2);
            world.swap_disk(clone, world.disk(2).copy());
            match obstacle {
                "cannot reach the original" => {
                    drop(world.net.cut(&original, &[&world.address(clone)]));
                }
                "no quorum" => (0..2).for_each(|host| world.kill_now(host)),
                "same address" => {
                    world.rename(clone, "n2");
                    world.configure(move |config| config.peer_address.clone_from(&original));
                }
                _ => {}
            }
            wait_stopped(&world.start(clone).await).await;
            assert_eq!(world.stop_reason(2), None, "{obstacle}");
            assert_eq!(membership(&nodes[2]), before, "{obstacle}");
        });
    }
}

#[test]
fn clone_of_a_leader_stops_before_it_campaigns() {
    for size in [1, 3] {
        run(3, async |world| {
            world.cluster(size).await;
            let clone = world.add_host();
            world.swap_disk(clone, world.disk(0).copy());
            assert_eq!(
                world.start(clone).await.halted(),
                Some(Halt::Duplicate(world.address(0)))
            );
        });
    }
}

#[test]
fn replacement_reaches_a_leader_that_joined_in_the_lost_entries() {
    run(5, async |world| {
        let nodes = world.cluster(3).await;
        world.settle().await;
        sleep(Duration::from_millis(200)).await;
        let old = world.disk(2).copy();
        let leader = world.join(world.add_host(), &nodes[0]).await;
        leader.remove_member(world.id(1), soon()).await.unwrap();
        world.kill(1).await;
        leader
            .transfer_leader(Some(world.id(3)), soon())
            .await
            .unwrap();
        roll_back(&world, &leader).await;
        world.swap_disk(2, old);
        supervise_replacement(&world, &leader).await;
    });
}

#[test]
fn restored_voter_never_overwrites_the_later_writes_of_a_replica() {
    // After a cold copy, the voter reuses log IDs. Large values make it send a snapshot.
    for (is_cold, bytes) in [(false, 4000), (true, 4000), (true, 2)] {
        run(7, async |world| {
            snapshot_early(&world);
            let mut voter = world.bootstrap().await;
            world.make_replica(world.add_host());
            world.join(1, &voter).await;
            world.settle().await;
            let copy = world.disk(0).copy();
            if is_cold {
                world.kill(0).await;
                voter = world.start(0).await;
                voter.caught_up(soon()).await.unwrap();
            }
            fill(&voter, 5, 1).await;
            let revision = voter.status().store.revision;
            sleep(Duration::from_secs(8)).await;
            world.kill(1).await;
            world.kill(0).await;
            world.swap_disk(0, copy);
            let voter = world.start(0).await;
            voter.caught_up(soon()).await.unwrap();
            fill(&voter, 100, bytes).await;
            if bytes > 2 {
                wait_for("the log is purged", || {
                    voter.status().purged.is_some_and(|id| id.index.0 > 40)
                })
                .await;
            }
            let replica = world.start(1).await;
            wait_for("the replica is fenced", || {
                replica.pending_replacement().is_some()
            })
            .await;
            assert_eq!(replica.status().store.revision, revision);
        });
    }
}

#[test]
fn leader_rebuilds_a_damaged_or_missing_snapshot() {
    // The header, the contents, and the whole file.
    for percent in [Some(5), Some(75), None] {
        run(4, async |world| {
            snapshot_early(&world);
            let leader = world.bootstrap().await;
            fill(&leader, 40, 2000).await;
            until("the log is purged", || leader.status().purged).await;
            sleep(Duration::from_secs(1)).await;
            let disk = world.disk(0);
            let dir = data_dir().join("snapshots");
            let (newest, _header) = newest_valid(&disk, &dir).unwrap().snapshot.unwrap();
            let len = disk.open(&newest, OpenMode::Read).unwrap().len().unwrap();
            match percent {
                Some(percent) => assert!(disk.flip(&newest, len * percent / 100, 1)),
                None => disk.remove_file(&newest).unwrap(),
            }
            let joined = world.join(world.add_host(), &leader).await;
            assert_eq!(read_all(&joined).await.len(), 40);
        });
    }
}

/// The peers no longer have some records that the restarted node's index still expects.
#[test]
fn segment_repair_waits_for_a_missed_compaction() {
    run(6, async |world| {
        snapshot_early(&world);
        let nodes = world.cluster(3).await;
        fill(&nodes[0], 40, 2000).await;
        wait_purged(&world).await;
        sleep(Duration::from_secs(1)).await;
        world.kill(2).await;
        let revision = write(&nodes[0], "k0", "new").await.unwrap();
        execute(&nodes[0], Command::Compact(Compact { revision })).await;
        for peer in &nodes[..2] {
            peer.reclaimed(revision, soon()).await.unwrap();
        }
        let node = world.start(2).await;
        node.caught_up(soon()).await.unwrap();
        let disk = world.disk(2);
        let dir = data_dir().join("snapshots/segments");
        assert!(disk.flip(&dir.join(&disk.list(&dir).unwrap()[0]), 40, 1));
        node.start_scrub().unwrap();
        wait_for("the segment is repaired", || {
            assert_eq!(node.halted(), None);
            node.scrub_status().repairs > 0
        })
        .await;
        assert_eq!(read_all(&node).await, read_all(&nodes[0]).await);
    });
}
