//! A simulated node runs the tasks that a server's node runs, and they act within a short run.

use hstore_core::settings::{NodeType, SettingValue};
use hstore_storage::disk::Disk as _;

use crate::support::*;

/// Returns three voters and a learner. Node 0 leads.
async fn cluster_with_learner(world: &World) -> Vec<Node> {
    let nodes = world.cluster(4).await;
    let learner = SettingValue::Type(NodeType::Learner);
    set(&nodes[0], Some(world.id(3)), learner).await;
    wait_for("the node is demoted", || nodes[3].is_serving_learner()).await;
    nodes
}

#[test]
fn every_node_scrubs_without_a_request() {
    run(1, async |world| {
        let nodes = world.cluster(3).await;
        fill(&nodes[0], 10, 100).await;
        sleep(Duration::from_secs(30)).await;
        for status in nodes.iter().map(Node::scrub_status) {
            assert!(
                status.finished_ms > 0 && status.verified_bytes > 0,
                "{status:?}"
            );
            assert!(
                status.damage.is_empty() && status.skipped.is_empty(),
                "{status:?}"
            );
        }
    });
}

#[test]
fn idle_node_reports_that_its_disk_is_nearly_full() {
    run(1, async |world| {
        let nodes = world.cluster(3).await;
        let disk = world.disk(1);
        let capacity = 1 << 30;
        disk.set_capacity(Some(capacity));
        let used = capacity - disk.free_bytes(&data_dir()).unwrap();
        disk.set_capacity(Some(used + 1024));
        wait_for("the leader knows", || {
            nodes[0].is_short_of_space(world.id(1))
        })
        .await;
    });
}

#[test]
fn learner_replaces_a_dead_voter() {
    run(1, async |world| {
        world.replace_voters_after(Duration::from_secs(5));
        let nodes = cluster_with_learner(&world).await;
        world.crash(1).await;
        wait_for("the voter is replaced", || {
            let membership = membership(&nodes[0]);
            membership.is_voter(world.id(3)) && !membership.members.contains_key(&world.id(1))
        })
        .await;
    });
}

#[test]
fn learner_that_is_cut_off_refuses_clients() {
    run(1, async |world| {
        let nodes = cluster_with_learner(&world).await;
        assert_eq!(nodes[3].check_lag(), Ok(()));
        isolate(&world, 3);
        wait_for("the learner refuses", || nodes[3].check_lag().is_err()).await;
    });
}
