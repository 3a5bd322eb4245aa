//! Frames on a connection that fails silently.

use hstore_sim::net::Rule;

use crate::support::*;

/// The minimum one-way latency.
const LATENCY: Duration = Duration::from_millis(100);

/// Returns the result of a write when both followers lose power with their acknowledgments in
/// flight. If `cut` is set, their links are cut at the same moment.
async fn write_while_followers_crash(world: &World, cut: bool) -> Result<Revision, NodeError> {
    let nodes = world.cluster(3).await;
    let leader = world.wait_leader().await;
    write(&nodes[leader], "k", "old").await.unwrap();
    world.settle().await;
    world.net.add_rule(Rule::Delay {
        min: LATENCY,
        max: LATENCY + Duration::from_millis(1),
    });
    let before = nodes[leader].status().last;
    let node = nodes[leader].clone();
    let writing = tokio::spawn(async move {
        let deadline = Instant::now() + 10 * LATENCY;
        write_by(&node, "k", "new", deadline).await
    });
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let has_entry = |host: &usize| nodes[*host].status().last > before;
    wait_for("both followers have the entry", || {
        followers.iter().all(has_entry)
    })
    .await;
    // Let the followers sync.
    sleep(LATENCY / 4).await;
    assert!(
        !writing.is_finished(),
        "acknowledgments should be in flight"
    );
    let rules = if cut {
        isolate(world, leader)
    } else {
        Vec::new()
    };
    for host in followers {
        world.cut_power(host);
    }
    // Live senders would retransmit once the cut heals.
    sleep(2 * LATENCY).await;
    for rule in rules {
        world.net.remove_rule(rule);
    }
    writing.await.unwrap()
}

#[test]
fn in_flight_ack_survives_sender_power_loss_unless_its_link_is_cut() {
    for (seed, cut) in [(87, false), (88, true)] {
        run(seed, async |world| {
            let written = write_while_followers_crash(&world, cut).await;
            assert_eq!(written.is_err(), cut, "{written:?}");
        });
    }
}

#[test]
fn follower_that_reads_again_sends_no_write_on_a_dead_connection() {
    run(89, async |world| {
        let nodes = world.cluster(3).await;
        let host = (world.wait_leader().await + 1) % 3;
        let follower = &nodes[host];
        write(follower, "k", "old").await.unwrap();
        world.settle().await;
        // The transport needs 5 s to notice this.
        world.net.blackhole(&world.addresses()[host]);
        let deadline = Instant::now() + Duration::from_secs(4);
        while let Err(error) = read(follower, Consistency::Linearizable, LATENCY).await {
            assert!(Instant::now() < deadline, "{error}");
            sleep(LATENCY).await;
        }
        write_by(follower, "k", "new", deadline).await.unwrap();
    });
}
