//! Replication under a steady stream of writes, when followers outside the quorum sync late.

use hstore_storage::disk::memory::Operation;

use crate::support::*;

/// Starts a cluster in which node 0 leads and node 2 has the slowest disk, and makes writes steady.
async fn steady_cluster(world: &World, size: usize) -> Vec<Node> {
    let nodes = world.cluster(size).await;
    assert_eq!(world.wait_leader().await, 0);
    let slow = Duration::from_millis(10);
    world.disk_latency(2).slow(slow, slow);
    fill(&nodes[0], 60, 1).await;
    nodes
}

fn syncs(world: &World, host: usize) -> u64 {
    world.disk(host).count(Operation::Sync)
}

#[test]
fn slowest_follower_syncs_rarely_and_ends_up_with_everything() {
    run(1, async |world| {
        let nodes = steady_cluster(&world, 3).await;
        let before = [1, 2].map(|host| syncs(&world, host));
        let pairs = fill(&nodes[0], 200, 2).await;
        let [fast, slow] = [1, 2].map(|host| syncs(&world, host) - before[host - 1]);
        assert!(fast >= 190 && slow <= 60, "{fast} and {slow} syncs");
        world.check(&pairs).await;

        // No further write is needed for the last entries to become durable.
        sleep(Duration::from_millis(200)).await;
        let last = nodes[2].status().last;
        world.crash(2).await;
        assert_eq!(world.start(2).await.status().last, last);
    });
}

#[test]
fn acknowledged_writes_survive_the_loss_of_the_leader_and_of_all_unsynced_data() {
    for (seed, size) in [(1, 3), (2, 3), (3, 5)] {
        run(seed, async |world| {
            let nodes = steady_cluster(&world, size).await;
            let mut pairs = fill(&nodes[0], 20, 2).await;
            // The last write can only commit with a follower that has been syncing late.
            world.disk_latency(1).stall();
            pairs.append(&mut fill(&nodes[0], 1, 3).await);
            (0..size).for_each(|host| world.cut_power(host));
            sleep(Duration::from_secs(1)).await;
            start_all(&world, 1..size).await;
            world.wait_leader().await;
            world.check(&pairs).await;
        });
    }
}

#[test]
fn stalled_member_of_the_quorum_delays_writes_only_briefly() {
    for stalled in [0, 1] {
        run(1, async |world| {
            let nodes = steady_cluster(&world, 3).await;
            world.disk_latency(stalled).stall();
            for _ in 0..20 {
                let deadline = Instant::now() + Duration::from_millis(60);
                write_by(&nodes[0], "k", "v", deadline).await.unwrap();
            }
        });
    }
}

#[test]
fn follower_that_syncs_late_takes_over_without_delay() {
    run(1, async |world| {
        let nodes = steady_cluster(&world, 3).await;
        let pairs = fill(&nodes[0], 5, 2).await;
        let started_at = Instant::now();
        let successor = world.id(2);
        let leader = nodes[0].transfer_leader(Some(successor), soon()).await;
        assert_eq!(leader, Ok(successor));
        assert!(started_at.elapsed() < Duration::from_millis(100));
        world.check(&pairs).await;
    });
}
