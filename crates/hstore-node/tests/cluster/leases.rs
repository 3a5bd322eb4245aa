//! The limit on leases, and their cost while idle.

use std::time::Duration;

use futures::future::join_all;
use hstore_core::capacity::{LEASES, Usage};
use hstore_core::command::{Command, GrantLease};
use hstore_node::Node;
use tokio::time::sleep;

use super::fairness::submit;
use super::{cluster, deadline, until};

fn leases(node: &Node) -> Usage {
    node.usage()
        .into_iter()
        .find(|it| *it.limit == LEASES)
        .unwrap()
}

async fn limit(node: &Node) -> u64 {
    sleep(Duration::from_secs(5)).await;
    leases(node).max
}

#[tokio::test(start_paused = true)]
async fn lease_limit_follows_the_smallest_member_even_while_that_is_down() {
    let (hosts, mut nodes) = cluster().await;
    for (host, node) in hosts.iter().zip(&mut nodes).take(2) {
        node.stop(deadline()).await;
        *node = host
            .start_with(&host.name, |it| {
                *it = it.clone().with_memory(Some(64 << 30));
            })
            .await;
        assert_eq!(limit(node).await, 200_000);
    }
    nodes[2].stop(deadline()).await;
    assert_eq!(limit(&nodes[0]).await, 200_000);

    let larger = hosts[2]
        .start_with("c", |it| *it = it.clone().with_memory(Some(4 << 30)))
        .await;
    assert_eq!(limit(&larger).await, 1_398_101);
    larger.stop(deadline()).await;
    assert_eq!(limit(&nodes[0]).await, 1_398_101);

    let smaller = hosts[2]
        .start_with("c", |it| *it = it.clone().with_memory(Some(256 << 20)))
        .await;
    assert_eq!(limit(&smaller).await, 200_000);
}

#[tokio::test(start_paused = true)]
async fn timestamps_of_an_idle_cluster_do_not_rewrite_the_leases() {
    let (hosts, nodes) = cluster().await;
    let grant = |lease| Command::GrantLease(GrantLease { lease, ttl: 3600 });
    join_all((1..=500).map(|lease| submit(&nodes[0], "client", grant(lease)))).await;
    until(|| leases(&nodes[1]).used == 500).await;
    sleep(Duration::from_secs(6)).await;
    let executors = &hosts[0].network.executors;
    let applied = nodes[1].status().applied;
    executors.pause("flush");
    sleep(Duration::from_secs(12)).await;
    assert_ne!(nodes[1].status().applied, applied);
    assert_eq!(executors.jobs("flush"), 0);
}
