//! Adding, removing, moving and replacing members.

use hstore_core::membership::Member;
use hstore_node::{JoinProgress, StopReason};

use crate::support::*;

#[test]
fn wiped_node_replaces_its_old_member_under_new_id() {
    run(40, async |world| {
        let nodes = world.cluster(3).await;
        write(&nodes[0], "k", "v").await.unwrap();
        let wiped = (world.wait_leader().await + 1) % 3;
        let old = world.id(wiped);
        world.crash(wiped).await;
        world.wipe(wiped);
        // The name becomes available once the peers notice that the node is down.
        sleep(Duration::from_secs(3)).await;
        let peer = nodes[(wiped + 1) % 3].clone();
        let monitor = async {
            let mut state = peer.leader_state();
            loop {
                for config in &state.borrow_and_update().membership.voters {
                    assert!(
                        config.len() <= 3,
                        "with a fourth voter, one more failure would lose the quorum permanently"
                    );
                }
                state.changed().await.unwrap();
            }
        };
        tokio::select! {
            () = monitor => unreachable!("never returns"),
            _node = world.join(wiped, &peer) => {}
        }
        assert_ne!(world.id(wiped), old);
        world.settle().await;
        let membership = peer.status().leader_state.membership;
        assert!(!membership.members.contains_key(&old), "the old ID remains");
        assert_eq!(membership.members.len(), 3);
        assert!(membership.is_voter(world.id(wiped)));
    });
}

#[test]
fn join_with_name_of_live_member_is_rejected() {
    run(41, async |world| {
        let nodes = world.cluster(2).await;
        let host = world.add_host();
        world.rename(host, "n0");
        let member = world.member(host);
        let id = allocate(&nodes[1], &member).await;
        let mut events = nodes[1].add_member(id, member, soon());
        let rejected = events.recv().await.unwrap().unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::InvalidArgument);
        assert!(rejected.to_string().contains("n0"), "{rejected}");
        assert_eq!(events.recv().await, None);
    });
}

#[test]
fn node_removed_while_joining_stays_removed() {
    run(49, async |world| {
        let nodes = world.cluster(3).await;
        let leader = nodes[world.wait_leader().await].clone();
        // The node is not running, so the join stays in the catch-up phase.
        let member = world.member(world.add_host());
        let id = allocate(&leader, &member).await;
        let mut events = leader.add_member(id, member, soon());
        assert_eq!(events.recv().await, Some(Ok(JoinProgress::Learner)));
        assert!(matches!(
            events.recv().await,
            Some(Ok(JoinProgress::CatchingUp { .. }))
        ));
        leader.remove_member(id, soon()).await.unwrap();
        let rejected = loop {
            if let Err(rejected) = events.recv().await.unwrap() {
                break rejected;
            }
        };
        assert_eq!(rejected.code(), ErrorCode::NodeRemoved);
        let membership = leader.status().leader_state.membership;
        assert!(!membership.members.contains_key(&id));
    });
}

#[test]
fn new_leader_does_not_readmit_removed_member() {
    run(53, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let peer = nodes[(leader + 1) % 3].clone();
        let member = world.member(world.add_host());
        let id = allocate(&peer, &member).await;
        let mut events = peer.add_member(id, member.clone(), soon());
        assert_eq!(events.recv().await, Some(Ok(JoinProgress::Learner)));
        drop(events);
        peer.remove_member(id, soon()).await.unwrap();
        world.crash(leader).await;
        let mut events = peer.add_member(id, member, soon());
        let rejected = events.recv().await.unwrap().unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::NodeRemoved);
        let next = membership(&nodes[world.wait_leader().await]);
        assert!(!next.members.contains_key(&id));
    });
}

#[test]
fn name_change_reaches_membership() {
    run(50, async |world| {
        let nodes = world.cluster(2).await;
        nodes[1].set_own_name("other");
        let id = world.id(1);
        until("the cluster knows the name", || {
            let membership = nodes[0].status().leader_state.membership;
            (membership.members.get(&id)?.name == "other").then_some(())
        })
        .await;
    });
}

#[test]
fn join_with_unallocated_id_is_rejected() {
    run(42, async |world| {
        let node = world.bootstrap().await;
        let mut events = node.add_member(NodeId(1_000_000), Member::default(), soon());
        let rejected = events.recv().await.unwrap().unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::InvalidArgument);
    });
}

#[test]
fn ids_allocated_in_one_batch_are_accepted() {
    run(52, async |world| {
        let node = world.bootstrap().await;
        let members: Vec<_> = (0..8).map(|_| world.member(world.add_host())).collect();
        let requests = members.iter().map(|member| allocate(&node, member));
        let ids = futures::future::join_all(requests).await.into_iter();
        let (newest, member) = ids.zip(members).max_by_key(|(id, _)| *id).unwrap();
        let applied = node.status().applied.map_or(0, |id| id.index.0);
        assert!(newest.0 > applied, "{newest} should come from a batch");
        let mut events = node.add_member(newest, member, soon());
        assert_eq!(events.recv().await, Some(Ok(JoinProgress::Learner)));
    });
}

#[test]
fn interrupted_join_resumes_on_retry() {
    run(43, async |world| {
        let nodes = world.cluster(2).await;
        let host = world.add_host();
        let member = world.member(host);
        let id = allocate(&nodes[0], &member).await;
        // The node is not running yet, so it remains a lagging learner.
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut events = nodes[0].add_member(id, member, deadline);
        assert_eq!(events.recv().await, Some(Ok(JoinProgress::Learner)));
        drop(events);
        world.join(host, &nodes[1].clone()).await;
        world.settle().await;
        assert_eq!(world.id(host), id);
    });
}

#[test]
fn join_times_out_if_node_never_catches_up() {
    run(49, async |world| {
        let nodes = world.cluster(2).await;
        let host = world.add_host();
        let member = world.member(host);
        let id = allocate(&nodes[0], &member).await;
        let leader = world.wait_leader().await;
        let deadline = Instant::now() + Duration::from_secs(2);
        let mut events = nodes[leader].add_member(id, member, deadline);
        let mut last = None;
        while let Some(event) = events.recv().await {
            last = Some(event);
        }
        assert_eq!(last, Some(Err(NodeError::Timeout)));
        assert!(Instant::now() < deadline + Duration::from_secs(1));
    });
}

#[test]
fn removed_member_stops() {
    run(44, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        for removed in [(leader + 1) % 3, leader] {
            let id = world.id(removed);
            let peer = nodes[(leader + 2) % 3].clone();
            peer.remove_member(id, soon()).await.unwrap();
            assert_eq!(wait_stopped(&nodes[removed]).await, StopReason::Removed);
            let rejected = write(&nodes[removed], "k", "v").await.unwrap_err();
            assert_eq!(rejected.code(), ErrorCode::NodeRemoved);
            world.leave(removed);
            write(&peer, "k", "v").await.unwrap();
        }
        let last = world.wait_leader().await;
        let id = world.id(last);
        let rejected = nodes[last].remove_member(id, soon()).await.unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::TooFewStarted);
    });
}

#[test]
fn removal_that_would_lose_quorum_is_rejected() {
    run(45, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let dead = (leader + 1) % 3;
        let alive = (leader + 2) % 3;
        world.crash(dead).await;
        sleep(Duration::from_secs(3)).await;
        let alive_id = world.id(alive);
        let rejected = nodes[leader].remove_member(alive_id, soon()).await;
        assert_eq!(rejected.unwrap_err().code(), ErrorCode::ClusterUnhealthy);
        let unknown = nodes[leader].remove_member(NodeId(99), soon()).await;
        assert_eq!(unknown.unwrap_err().code(), ErrorCode::NodeNotFound);
        let dead_id = world.id(dead);
        nodes[leader].remove_member(dead_id, soon()).await.unwrap();
        write(&nodes[alive], "k", "v").await.unwrap();
    });
}

#[test]
fn member_removed_while_down_stops_after_restart() {
    run(46, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let removed = (leader + 1) % 3;
        world.crash(removed).await;
        sleep(Duration::from_secs(3)).await;
        let id = world.id(removed);
        nodes[leader].remove_member(id, soon()).await.unwrap();
        let restarted = world.start(removed).await;
        assert_eq!(wait_stopped(&restarted).await, StopReason::Removed);
        let term = nodes[leader].status().leader_state.term;
        write(&nodes[leader], "k", "v").await.unwrap();
        assert_eq!(nodes[leader].status().leader_state.term, term);
    });
}

#[test]
fn moved_member_announces_new_address() {
    run(47, async |world| {
        let nodes = world.cluster(3).await;
        let moved = (world.wait_leader().await + 1) % 3;
        world.crash(moved).await;
        world.move_to(moved, "elsewhere:1");
        let restarted = world.start(moved).await;
        let id = world.id(moved);
        let other = nodes[(moved + 1) % 3].clone();
        wait_for("the new address is known", || {
            let membership = other.status().leader_state.membership;
            membership.members[&id].peer_address == "elsewhere:1"
        })
        .await;
        write(&restarted, "k", "v").await.unwrap();
        world.settle().await;
    });
}

#[test]
fn removal_requires_quorum() {
    run(48, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        crash_all(&world, (0..3).filter(|host| *host != leader)).await;
        sleep(Duration::from_secs(3)).await;
        let deadline = Instant::now() + Duration::from_secs(2);
        let id = world.id((leader + 1) % 3);
        let rejected = nodes[leader].remove_member(id, deadline).await;
        assert_eq!(rejected, Err(NodeError::NoQuorum));
        assert!(Instant::now() < deadline + Duration::from_secs(1));
    });
}
