//! Leadership follows `leader-priority`, but never at the cost of availability.

use futures::future::join_all;

use crate::progress::{cluster, serves};
use crate::support::*;

const MOVE_MAX: Duration = Duration::from_secs(30);

async fn prefer(world: &World, priorities: &[(usize, u32)]) {
    let item = |(host, priority): &(usize, u32)| format!("{}={priority}", world.member(*host).name);
    let text = priorities.iter().map(item).collect::<Vec<_>>().join(",");
    let node = &world.running()[0];
    let set = node.set_option(&Principal::Node, "leader-priority", Some(&text), soon());
    set.await.unwrap();
}

async fn leads_within(world: &World, host: usize, limit: Duration) -> bool {
    let leads = || world.leader().filter(|leader| *leader == host);
    within(limit, leads).await.is_some()
}

fn term(node: &Node) -> u64 {
    node.status().leader_state.term.0
}

#[test]
fn highest_priority_takes_over_in_one_step_without_a_failed_write() {
    for (seed, size) in [(1, 3), (2, 5), (3, 10)] {
        run(seed, async |world| {
            let nodes = cluster(&world, size).await;
            let before = term(&nodes[0]);
            world.net.add_round_trip(Duration::from_millis(40));
            prefer(&world, &[(1, 10), (2, 5)]).await;
            sleep(Duration::from_secs(9)).await;
            let end = Instant::now() + Duration::from_secs(5);
            assert_eq!(world.leader(), Some(0));
            let writers = nodes[..3].iter().map(async |node| {
                while Instant::now() < end {
                    write(node, "k", "v").await.unwrap();
                }
            });
            join_all(writers).await;
            assert_eq!((world.leader(), term(&nodes[0])), (Some(1), before + 1));
        });
    }
}

#[test]
fn priority_zero_leads_only_until_another_voter_can() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        prefer(&world, &[(0, 10), (2, 0)]).await;
        // Only the voter of priority 0 is left with the whole log.
        world.kill(1).await;
        fill(&nodes[0], 10, 10).await;
        world.kill(0).await;
        world.start(1).await;
        assert_eq!(world.wait_leader().await, 2);
        assert!(serves(&nodes[2], TIMEOUT).await);
        assert!(leads_within(&world, 1, Duration::from_secs(5)).await);
        world.start(0).await;
        assert!(leads_within(&world, 0, MOVE_MAX).await);
    });
}

#[test]
fn stopping_leader_hands_over_to_the_next_priority() {
    run(1, async |world| {
        let nodes = cluster(&world, 5).await;
        prefer(&world, &[(0, 10), (2, 5)]).await;
        sleep(Duration::from_secs(3)).await;
        nodes[0].stop(soon()).await;
        assert_eq!(world.wait_leader().await, 2);
    });
}

#[test]
fn flapping_voter_stops_attracting_leadership() {
    for (uptime, takeovers) in [(8, 0), (18, 2), (40, 3)] {
        run(1, async |world| {
            cluster(&world, 3).await;
            prefer(&world, &[(2, 10)]).await;
            let mut count = 0;
            for _ in 0..5 {
                sleep(Duration::from_secs(uptime)).await;
                count += u32::from(world.leader() == Some(2));
                world.kill(2).await;
                sleep(Duration::from_secs(2)).await;
                world.start(2).await;
            }
            assert_eq!(count, takeovers, "up for {uptime} s");
            assert!(leads_within(&world, 2, Duration::from_mins(3)).await);
        });
    }
}

#[test]
fn poorly_connected_or_slow_voter_is_not_preferred() {
    for is_slow in [false, true] {
        run(1, async |world| {
            let nodes = cluster(&world, 3).await;
            let before = term(&nodes[0]);
            let sync = Duration::from_millis(600);
            if is_slow {
                world.disk_latency(2).slow(sync, sync);
            } else {
                world.net.cut(&world.address(2), &[&world.address(1)]);
            }
            prefer(&world, &[(2, 10)]).await;
            sleep(MOVE_MAX).await;
            assert_eq!(term(&nodes[0]), before);
            world.net.heal();
            world.disk_latency(2).fast();
            assert!(leads_within(&world, 2, 2 * MOVE_MAX).await);
        });
    }
}

#[test]
fn priority_of_an_unknown_name_is_rejected() {
    run(1, async |world| {
        let node = world.bootstrap().await;
        let set = node.set_option(&Principal::Node, "leader-priority", Some("m1=2"), soon());
        let error = set.await.unwrap_err().to_string();
        assert!(error.contains("no member m1"), "{error}");
    });
}
