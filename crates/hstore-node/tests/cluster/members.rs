//! Tests of reserved members and of assigned peer URLs.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::membership::Member;
use hstore_node::{Identity, JoinProgress, Node};
use tokio::time::sleep;

use super::{CLUSTER, Host, cluster, deadline, until};

async fn reserve(node: &Node, address: &str, learner: bool) -> Result<NodeId, ErrorCode> {
    let reserving = node.reserve_member(&Principal::Anonymous, address.into(), learner, deadline());
    reserving.await.map_err(|error| error.code())
}

/// Allocates an ID to a node at `d`.
async fn allocate(node: &Node, incarnation: u64) -> Identity {
    let incarnation = Incarnation(incarnation);
    let allocating = node.allocate(&Principal::Node, incarnation, "d", deadline());
    let id = allocating.await.unwrap().node;
    Identity::unassigned(incarnation).join(CLUSTER, "test".to_owned(), id)
}

/// Starts that node, and returns the last step of its join.
async fn join(host: &Host, through: &Node, identity: &Identity) -> Result<JoinProgress, ErrorCode> {
    let node = Host::new(&host.network, "d", identity).start("d").await;
    let mut steps = through.add_member(identity.node, node.status().member, deadline());
    let mut last = None;
    while let Some(step) = steps.recv().await {
        last = Some(step);
    }
    last.unwrap().map_err(|error| error.code())
}

#[tokio::test(start_paused = true)]
async fn reservation_lasts_until_the_node_is_a_member() {
    let (hosts, nodes) = cluster().await;
    let id = reserve(&nodes[1], "d", true).await.unwrap();
    let identity = allocate(&nodes[2], 4).await;
    for node in &nodes {
        node.caught_up(deadline()).await.unwrap();
        assert!(node.roster().reserved[&id].learner);
    }
    assert_eq!(
        join(&hosts[0], &nodes[1], &identity).await,
        Ok(JoinProgress::AwaitingPromotion)
    );
    assert!(nodes[0].notices().expected.is_empty());
    assert!(nodes[0].roster().membership.members.contains_key(&id));
}

#[tokio::test(start_paused = true)]
async fn member_that_is_removed_while_joining_stays_removed() {
    let (hosts, nodes) = cluster().await;
    let id = reserve(&nodes[0], "d", false).await.unwrap();
    let identity = allocate(&nodes[0], 4).await;
    nodes[1].remove_member(id, deadline()).await.unwrap();
    assert_eq!(
        join(&hosts[0], &nodes[2], &identity).await,
        Err(ErrorCode::NodeRemoved)
    );
}

#[tokio::test(start_paused = true)]
async fn directory_that_is_lost_while_joining_passes_on_its_role_but_not_its_id() {
    for (learner, role) in [
        (true, JoinProgress::AwaitingPromotion),
        (false, JoinProgress::Voter),
    ] {
        let (hosts, nodes) = cluster().await;
        reserve(&nodes[0], "d", learner).await.unwrap();
        let lost = allocate(&nodes[0], 4).await;
        let new = allocate(&nodes[0], 5).await;
        assert!(new.node > lost.node);
        assert_eq!(
            join(&hosts[0], &nodes[0], &lost).await,
            Err(ErrorCode::NodeRemoved)
        );
        assert_eq!(join(&hosts[0], &nodes[0], &new).await, Ok(role));
        assert_eq!(nodes[0].roster().peer_addresses().len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn adding_a_member_needs_a_majority_of_the_enlarged_cluster() {
    let (hosts, nodes) = cluster().await;
    let leader = &nodes[0];
    nodes[2].abort();
    sleep(Duration::from_secs(3)).await;
    let unhealthy = Err(ErrorCode::ClusterUnhealthy);
    assert_eq!(reserve(leader, "x", true).await, unhealthy, "2 of 4");
    join(&hosts[0], leader, &allocate(leader, 4).await)
        .await
        .unwrap();
    reserve(leader, "x", true).await.expect("3 of 5");
    reserve(leader, "y", false).await.expect("3 of 5");
    assert_eq!(reserve(leader, "z", false).await, unhealthy, "3 of 6");

    let list =
        |address: &str| leader.reserve_member(&Principal::Node, address.into(), false, deadline());
    list("z")
        .await
        .expect("a founder lists any number of members");
    for taken in ["b", "https://z"] {
        assert_eq!(
            list(taken).await.unwrap_err().code(),
            ErrorCode::PeerAddressTaken
        );
    }
}

#[tokio::test(start_paused = true)]
async fn all_members_get_their_urls_before_any_moves_and_cannot_undo_that() {
    let (_hosts, nodes) = cluster().await;
    let urls = ["http://x", "http://y", "http://z"];
    for (node, url) in nodes.iter().zip(urls) {
        let updating =
            nodes[0].update_member(&Principal::Node, node.status().node, url.into(), deadline());
        updating.await.unwrap();
    }
    let advertised = Member {
        peer_address: "b".to_owned(),
        ..nodes[1].status().member
    };
    let reporting = nodes[0].move_member(nodes[1].status().node, advertised, deadline());
    reporting.await.unwrap();
    sleep(Duration::from_secs(10)).await;
    for (node, url) in nodes.iter().zip(urls) {
        until(|| node.roster().peer_addresses().into_values().eq(urls)).await;
        assert_eq!(node.status().member.peer_address, url);
    }
    // A new leader needs new connections, to a member that has not moved yet.
    nodes[0].abort();
    sleep(Duration::from_secs(10)).await;
    super::repair::put(&nodes[1], 0, 1).await;
}

#[tokio::test(start_paused = true)]
async fn removal_of_one_voter_is_joint_until_it_commits() {
    let (hosts, nodes) = cluster().await;
    let membership = || nodes[0].status().leader_state.membership;
    let before = membership();
    let removed = nodes[2].status().node;
    hosts[0].network.executors.pause("log");
    let (result, ()) = tokio::join!(nodes[0].remove_member(removed, deadline()), async {
        until(|| membership() != before).await;
        assert!(membership().is_joint());
        hosts[0].network.executors.resume("log");
    });
    result.unwrap();
    until(|| !membership().members.contains_key(&removed)).await;
}
