//! The choice of the next leader when a partial partition coincides with another event.

use crate::progress::{cluster, serves};
use crate::support::*;

/// Longer than the voters need to report a lost link.
const DETECTION: Duration = Duration::from_millis(1500);

fn cut(world: &World, links: &[(usize, usize)]) {
    for (a, b) in links {
        world.net.cut(&world.address(*a), &[&world.address(*b)]);
    }
}

async fn next_leader(world: &World) -> usize {
    until("another node leads", || {
        world.leader().filter(|it| *it != 0)
    })
    .await
}

async fn slow_down_leader(world: &World, leader: &Node) {
    let sync = Duration::from_millis(1400);
    world.disk_latency(0).slow(sync, sync);
    write(leader, "k", "v").await.unwrap();
}

#[test]
fn slow_or_stopping_leader_skips_a_voter_that_reaches_no_other() {
    for is_stop in [false, true] {
        run(1, async |world| {
            let nodes = cluster(&world, 5).await;
            let term = nodes[0].status().leader_state.term;
            // With equal logs, the last node has priority.
            cut(&world, &[(4, 1), (4, 2), (4, 3)]);
            sleep(DETECTION).await;
            if is_stop {
                nodes[0].stop(soon()).await;
                world.leave(0);
            } else {
                slow_down_leader(&world, &nodes[0]).await;
            }
            assert_eq!(next_leader(&world).await, 3);
            assert_eq!(nodes[3].status().leader_state.term.0, term.0 + 1);
            assert_eq!(
                nodes[4].status().leader_state.term,
                term,
                "it has campaigned"
            );
        });
    }
}

#[test]
fn slow_leader_stays_if_no_other_voter_reaches_a_quorum() {
    run(1, async |world| {
        let nodes = cluster(&world, 5).await;
        cut(&world, &[(1, 3), (1, 4), (2, 3), (2, 4)]);
        sleep(DETECTION).await;
        slow_down_leader(&world, &nodes[0]).await;
        for _ in 0..30 {
            assert!(serves(&nodes[1], Duration::from_millis(100)).await);
            sleep(Duration::from_millis(100)).await;
        }
        assert!(nodes[0].disk_problem().is_some());
    });
}

#[test]
fn best_connected_voter_is_skipped_if_its_disk_is_refused() {
    run(1, async |world| {
        let nodes = cluster(&world, 5).await;
        let term = nodes[0].status().leader_state.term;
        // The disk is idle, so only the leader's test reveals this.
        let sync = Duration::from_millis(1400);
        world.disk_latency(4).slow(sync, sync);
        cut(&world, &[(0, 1), (0, 2), (3, 1)]);
        assert_eq!(next_leader(&world).await, 3);
        assert_eq!(nodes[3].status().leader_state.term.0, term.0 + 1);
    });
}
