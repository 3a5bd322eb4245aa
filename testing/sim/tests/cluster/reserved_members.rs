//! Members reserved before they start, and learner promotion.

use hstore_node::JoinProgress;

use crate::support::*;

async fn reserve(node: &Node, address: String, learner: bool) -> Result<NodeId, NodeError> {
    node.reserve_member(&Principal::Anonymous, address, learner, soon())
        .await
}

/// Starts a host and adds it to the cluster. Returns the node and the last progress event.
async fn join(world: &World, host: usize, peer: &Node) -> (Node, Option<JoinProgress>) {
    world.allocate(host, peer, soon()).await.unwrap();
    let node = world.start(host).await;
    let mut events = peer.add_member(world.id(host), world.member(host), soon());
    let mut last = None;
    while let Some(event) = events.recv().await {
        last = Some(event.unwrap());
    }
    (node, last)
}

#[test]
fn node_at_reserved_address_gets_reserved_id() {
    run(60, async |world| {
        let nodes = world.cluster(1).await;
        let host = world.add_host();
        let id = reserve(&nodes[0], world.address(host), false)
            .await
            .unwrap();
        let twice = reserve(&nodes[0], world.address(host), false).await;
        assert_eq!(twice.unwrap_err().code(), ErrorCode::TooFewStarted);
        let twice = reserve(&nodes[0], world.address(host), true).await;
        assert_eq!(twice.unwrap_err().code(), ErrorCode::PeerAddressTaken);
        let taken = reserve(&nodes[0], world.address(0), false).await;
        assert_eq!(taken, Err(NodeError::AddressTaken(world.id(0))));
        // A reserved member does not count towards the quorum.
        write(&nodes[0], "k", "v").await.unwrap();
        let promoted = nodes[0].promote_member(id, soon()).await;
        assert_eq!(promoted, Err(NodeError::NotReady(id)));
        let (node, last) = join(&world, host, &nodes[0]).await;
        assert_eq!((world.id(host), last), (id, Some(JoinProgress::Voter)));
        assert!(nodes[0].notices().expected.is_empty());
        assert!(!node.is_learner());
        let again = nodes[0].promote_member(id, soon()).await;
        assert_eq!(again, Err(NodeError::NotALearner(id)));
        world.settle().await;
    });
}

#[test]
fn learner_votes_only_after_promotion() {
    run(61, async |world| {
        let nodes = world.cluster(2).await;
        let host = world.add_host();
        let other = (world.wait_leader().await + 1) % 2;
        // A follower forwards the request to the leader.
        let id = reserve(&nodes[other], world.address(host), true)
            .await
            .unwrap();
        let (node, last) = join(&world, host, &nodes[other]).await;
        assert_eq!(
            (world.id(host), last),
            (id, Some(JoinProgress::AwaitingPromotion))
        );
        assert!(node.is_learner() && !nodes[other].is_learner());
        // The node is still a learner after a restart.
        world.crash(host).await;
        let node = world.start(host).await;
        let transfer = nodes[other].transfer_leader(Some(id), soon()).await;
        assert_eq!(transfer.unwrap_err().code(), ErrorCode::CannotLead);
        let promoted = until_promoted(&nodes[other], id).await;
        assert_eq!(promoted, Ok(()));
        until("it is a voter", || (!node.is_learner()).then_some(())).await;
        world.settle().await;
    });
}

/// Promotes as soon as the learner is in sync.
async fn until_promoted(node: &Node, id: NodeId) -> Result<(), NodeError> {
    for _ in 0..100 {
        match node.promote_member(id, soon()).await {
            Err(error) if error.code() == ErrorCode::LearnerNotReady => {
                sleep(Duration::from_millis(100)).await;
            }
            result => return result,
        }
    }
    Err(NodeError::Timeout)
}

#[test]
fn new_leader_waits_for_a_late_learner_before_promotion() {
    run(69, async |world| {
        let nodes = world.cluster(2).await;
        assert_eq!(world.wait_leader().await, 0);
        let host = world.add_host();
        let id = reserve(&nodes[0], world.address(host), true).await.unwrap();
        join(&world, host, &nodes[0]).await;
        world.net.refuse(&world.address(1), &world.address(host));
        let transfer = nodes[0].transfer_leader(Some(world.id(1)), soon());
        transfer.await.unwrap();
        let heal = async {
            sleep(Duration::from_millis(80)).await;
            world.net.heal();
        };
        let (promoted, ()) = tokio::join!(nodes[1].promote_member(id, soon()), heal);
        assert_eq!(promoted, Ok(()));
    });
}

#[test]
fn stopped_learner_cannot_be_promoted() {
    run(62, async |world| {
        let nodes = world.cluster(1).await;
        let host = world.add_host();
        let id = reserve(&nodes[0], world.address(host), true).await.unwrap();
        let (_node, _last) = join(&world, host, &nodes[0]).await;
        world.crash(host).await;
        sleep(Duration::from_secs(3)).await;
        let result = nodes[0].promote_member(id, soon()).await;
        assert_eq!(result, Err(NodeError::NotReady(id)));
        let unknown = nodes[0].promote_member(NodeId(999), soon()).await;
        assert_eq!(unknown.unwrap_err().code(), ErrorCode::NodeNotFound);
    });
}

#[test]
fn reserved_member_can_be_updated_and_removed() {
    run(63, async |world| {
        let nodes = world.cluster(3).await;
        let id = reserve(&nodes[0], "a:1".to_owned(), false).await.unwrap();
        let update = async |node: &Node, address| {
            node.update_member(&Principal::Node, id, address, soon())
                .await
        };
        let node = &nodes[1];
        let taken = update(node, world.address(2)).await;
        assert_eq!(taken, Err(NodeError::AddressTaken(world.id(2))));
        update(node, "b:1".to_owned()).await.unwrap();
        node.caught_up(soon()).await.unwrap();
        assert_eq!(node.notices().expected[&id].peer_address, "b:1");
        nodes[2].remove_member(id, soon()).await.unwrap();
        let result = nodes[0].remove_member(id, soon()).await;
        assert_eq!(result.unwrap_err().code(), ErrorCode::NodeNotFound);
        let result = update(&nodes[0], "c:1".to_owned()).await;
        assert_eq!(result, Err(NodeError::MemberNotFound(id)));
        let next = reserve(&nodes[0], "a:1".to_owned(), false).await.unwrap();
        assert!(next > id, "IDs must not be reused");
    });
}

#[test]
fn reservation_is_rejected_while_voter_is_down() {
    run(64, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        world.crash((leader + 1) % 3).await;
        sleep(Duration::from_secs(3)).await;
        for learner in [false, true] {
            let result = reserve(&nodes[leader], "a:1".to_owned(), learner).await;
            assert_eq!(result.unwrap_err().code(), ErrorCode::ClusterUnhealthy);
        }
    });
}
