//! A member behind a link that is slower than the writes.

use hstore_sim::net::LinkSpec;

use crate::support::*;

const LINK: LinkSpec = LinkSpec {
    bytes_per_second: 30_000,
    queue: Duration::from_secs(1),
    round_trip: Duration::from_millis(20),
    loss_percent: 0,
};

/// Overwrites one key with about 100 kB/s, and compacts its history.
async fn outrun(leader: &Node, seconds: u64) {
    for _ in 0..2 * seconds {
        let revision = write(leader, "k", &"v".repeat(50_000)).await.unwrap();
        execute(
            leader,
            Command::Compact(hstore_core::command::Compact { revision }),
        )
        .await;
        sleep(Duration::from_millis(490)).await;
    }
}

#[test]
fn leader_reports_both_rates_until_the_writes_slow_down() {
    run(1, async |world| {
        let nodes = world.cluster(3).await;
        world.net.set_link(&world.address(2), LINK);
        outrun(&nodes[0], 32).await;
        let [slow] = &nodes[0].slow_links()[..] else {
            panic!("{:?}", nodes[0].slow_links());
        };
        assert_eq!(slow.name, "n2");
        assert!(
            (90_000..110_000).contains(&slow.written_bytes_per_second),
            "{slow:?}"
        );
        assert!(
            (25_000..32_000).contains(&slow.received_bytes_per_second),
            "{slow:?}"
        );
        wait_for("the report ends", || nodes[0].slow_links().is_empty()).await;
    });
}

#[test]
fn slow_member_does_not_keep_the_leader_from_purging_its_log() {
    run(2, async |world| {
        snapshot_early(&world);
        let nodes = world.cluster(3).await;
        world.net.set_link(&world.address(2), LINK);
        outrun(&nodes[0], 20).await;
        let status = nodes[0].status();
        let retained = status.last.unwrap().0 - status.purged.unwrap().index.0;
        assert!(retained < 30, "{retained} entries");
        world.settle().await;
    });
}

#[test]
fn stalled_connection_to_a_distant_voter_is_not_a_partition_until_it_lasts() {
    run(3, async |world| {
        let nodes = world.cluster(3).await;
        let round_trip = Duration::from_millis(200);
        world
            .net
            .set_link(&world.address(2), LinkSpec { round_trip, ..LINK });
        sleep(Duration::from_secs(5)).await;
        let term = nodes[0].status().leader_state.term;
        world.net.cut(&world.address(0), &[&world.address(2)]);
        sleep(Duration::from_secs(4)).await;
        assert_eq!(nodes[0].status().leader_state.term, term);
        wait_for("the connected voter leads", || {
            nodes[0].status().leader_state.leader == Some(world.id(1))
        })
        .await;
    });
}
