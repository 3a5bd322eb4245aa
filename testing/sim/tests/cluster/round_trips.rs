//! The number of round trips that each operation takes, on the virtual clock.

use futures::future::join_all;
use hstore_sim::net::Rule;

use crate::support::*;

const ROUND_TRIP: Duration = Duration::from_millis(100);

pub(crate) async fn distant_cluster(world: &World, voters: usize) -> Vec<Node> {
    let nodes = world.cluster(voters).await;
    world.net.add_round_trip(ROUND_TRIP);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.wait_leader().await, 0);
    nodes
}

/// Returns the median of overlapping requests, in tenths of a round trip.
async fn tenths<T>(request: impl AsyncFn() -> T) -> u128 {
    for _ in 0..3 {
        request().await;
    }
    let time = async |number| {
        sleep(ROUND_TRIP / 7 * number).await;
        let start = Instant::now();
        request().await;
        start.elapsed()
    };
    let mut times = join_all((0..21).map(time)).await;
    times.sort();
    10 * times[10].as_millis() / ROUND_TRIP.as_millis()
}

#[test]
fn reads_and_renewals_take_one_round_trip_on_every_node() {
    for voters in [3, 5] {
        run(1, async |world| {
            let nodes = distant_cluster(&world, voters).await;
            grant_lease(&nodes[0], 1, 600).await;
            for node in &nodes[..2] {
                let read = tenths(async || node.caught_up(soon()).await.unwrap()).await;
                let renewal =
                    tenths(async || node.renew_lease(&Principal::Node, 1, soon()).await.unwrap())
                        .await;
                assert!(
                    [read, renewal].iter().all(|it| (10..=12).contains(it)),
                    "{voters}: {read}, {renewal}"
                );
            }
        });
    }
}

#[test]
fn commit_of_an_entry_does_not_delay_the_next() {
    run(7, async |world| {
        let nodes = distant_cluster(&world, 3).await;
        let put = async |delay| {
            sleep(delay).await;
            let start = Instant::now();
            write(&nodes[0], "k", "v").await.unwrap();
            start.elapsed()
        };
        let (first, second) = futures::join!(put(Duration::ZERO), put(ROUND_TRIP / 4));
        assert!(second < first + ROUND_TRIP / 10, "{first:?}, {second:?}");
    });
}

/// The commit of the first entry causes an empty append that ends at the second. openraft must not
/// take the response to the second entry for one to that append, which is newer than the read.
#[test]
fn responses_in_flight_do_not_confirm_a_later_read() {
    run(8, async |world| {
        let nodes = world.cluster(3).await;
        // Entries overlap only between distant members.
        world.net.add_round_trip(ROUND_TRIP / 10);
        sleep(Duration::from_secs(3)).await;
        let leader = world.address(0);
        let followers = [1, 2].map(|it| world.address(it));
        for from in followers.clone() {
            world.net.set_latency(from, leader.clone(), 2 * ROUND_TRIP);
        }

        let put = async |delay| {
            sleep(delay).await;
            write(&nodes[0], "k", "v").await.unwrap();
        };
        let read = async {
            sleep(ROUND_TRIP / 2).await;
            for to in followers {
                let from = leader.clone();
                world.net.add_rule(Rule::Cut { from, to });
            }
            nodes[0].caught_up(Instant::now() + 4 * ROUND_TRIP).await
        };
        let (read, (), ()) = futures::join!(read, put(Duration::ZERO), put(ROUND_TRIP / 4));
        assert!(read.is_err(), "no follower was reachable during the read");
        world.net.heal();
    });
}

#[test]
fn reads_avoid_silent_witnesses_and_need_only_the_leader() {
    run(2, async |world| {
        let nodes = distant_cluster(&world, 5).await;
        for (cut, expected) in [(2, 10..=12), (3, 10..=12), (4, 20..=24)] {
            world.net.cut(&world.address(1), &[&world.address(cut)]);
            let read = tenths(async || nodes[1].caught_up(soon()).await.unwrap()).await;
            assert!(expected.contains(&read), "{read} without host {cut}");
        }
    });
}

#[test]
fn write_at_a_follower_of_three_takes_one_round_trip_unless_disabled() {
    run(3, async |world| {
        let nodes = distant_cluster(&world, 3).await;
        let put = async || write(&nodes[1], "k", "v").await.unwrap();
        let read =
            async |host: usize| tenths(async || nodes[host].caught_up(soon()).await.unwrap()).await;
        let times: [_; 3] = futures::join!(tenths(put), read(0), read(2)).into();
        assert!(times.iter().all(|it| (10..=12).contains(it)), "{times:?}");
        assert!(nodes[1].health_stats().follower_commits > 0);
        world.disable_follower_commit().await;
        assert!((20..=24).contains(&tenths(put).await));
    });
}

#[test]
fn read_ends_when_the_announced_entries_are_discarded() {
    run(4, async |world| {
        let nodes = distant_cluster(&world, 3).await;
        tenths(async || write(&nodes[1], "k", "old").await.unwrap()).await;
        world.settle().await;
        let link = |to| Rule::Cut {
            from: world.address(0),
            to: world.address(to),
        };
        (1..3).for_each(|host| world.disk_latency(host).stall());
        for _ in 0..10 {
            write_by(&nodes[0], "k", "new", Instant::now() + ROUND_TRIP / 5)
                .await
                .unwrap_err();
        }
        let discard = async {
            // By now, the read is confirmed and waits for the last of these entries.
            sleep(2 * ROUND_TRIP).await;
            (1..3).for_each(|host| _ = world.net.add_rule(link(host)));
            crash_all(&world, 1..3).await;
            start_all(&world, 1..3).await;
            wait_for("another node leads", || {
                world.leader().is_some_and(|it| it != 0)
            })
            .await;
            world.net.heal();
        };
        let announced = nodes[0].status().last;
        let deadline = Instant::now() + Duration::from_secs(30);
        let reading = async { (nodes[0].caught_up(deadline).await, nodes[0].status().last) };
        let ((result, last), ()) = futures::join!(reading, discard);
        assert!(
            result.is_ok() && last < announced,
            "{result:?} at {last:?} of {announced:?}"
        );
    });
}

#[test]
fn follower_does_not_wait_for_witnesses_that_the_leader_reaches_sooner() {
    run(5, async |world| {
        let nodes = world.cluster(5).await;
        for host in 2..5 {
            world
                .net
                .set_latency(world.address(1), world.address(host), ROUND_TRIP);
        }
        sleep(Duration::from_secs(10)).await;
        assert!(tenths(async || nodes[1].caught_up(soon()).await.unwrap()).await < 5);
    });
}

#[test]
fn reads_do_not_wait_for_the_slow_disk_of_the_only_follower() {
    run(6, async |world| {
        let nodes = distant_cluster(&world, 3).await;
        world.crash(2).await;
        world.disk_latency(1).slow(2 * ROUND_TRIP, 2 * ROUND_TRIP);
        let writing = async {
            loop {
                write(&nodes[1], "k", "v").await.unwrap();
            }
        };
        let reading = async {
            sleep(Duration::from_secs(2)).await;
            tenths(async || nodes[0].caught_up(soon()).await.unwrap()).await
        };
        tokio::select! {
            biased;
            read = reading => assert!(read <= 12, "{read}"),
            () = writing => {}
        }
        world.disk_latency(1).fast();
    });
}
