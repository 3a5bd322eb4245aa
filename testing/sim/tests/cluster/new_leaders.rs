//! Membership operations on a leader that has not heard from every member yet.

use hstore_core::membership::Member;

use crate::support::*;

/// Moves the leadership from host 0 to host 1, whose link to host 2 is briefly down.
async fn elect(world: &World) -> Node {
    let nodes = world.cluster(3).await;
    assert_eq!(world.wait_leader().await, 0);
    world.net.refuse(&world.address(1), &world.address(2));
    let transfer = nodes[0].transfer_leader(Some(world.id(1)), soon());
    transfer.await.unwrap();
    let net = world.net.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(80)).await;
        net.heal();
    });
    nodes[1].clone()
}

#[test]
fn removal_waits_for_a_late_member() {
    run(1, async |world| {
        let leader = elect(&world).await;
        leader.remove_member(world.id(0), soon()).await.unwrap();
        assert_eq!(membership(&leader).members.len(), 2);
    });
}

#[test]
fn addition_waits_for_a_late_member() {
    run(2, async |world| {
        let leader = elect(&world).await;
        let added = leader.reserve_member(&Principal::Anonymous, "x:1".into(), false, soon());
        let added = added.await.unwrap();
        assert!(leader.roster().reserved.contains_key(&added));
    });
}

#[test]
fn transfer_waits_for_a_late_member() {
    run(3, async |world| {
        let leader = elect(&world).await;
        let late = world.id(2);
        assert_eq!(leader.transfer_leader(Some(late), soon()).await, Ok(late));
    });
}

#[test]
fn late_member_keeps_its_name() {
    run(4, async |world| {
        let leader = elect(&world).await;
        let member = Member {
            name: world.member(2).name,
            ..world.member(world.add_host())
        };
        let id = allocate(&leader, &member).await;
        let event = leader.add_member(id, member, soon()).recv().await;
        assert!(
            matches!(event, Some(Err(NodeError::NameTaken { .. }))),
            "{event:?}"
        );
    });
}

#[test]
fn removal_is_rejected_if_a_member_stays_silent() {
    run(5, async |world| {
        let leader = elect(&world).await;
        world.crash(2).await;
        let rejected = leader.remove_member(world.id(0), soon()).await;
        assert_eq!(rejected.unwrap_err().code(), ErrorCode::ClusterUnhealthy);
    });
}
