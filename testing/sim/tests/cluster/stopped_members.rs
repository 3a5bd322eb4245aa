//! Membership operations at the moment when a member stops.

use hstore_core::settings::{NodeType, SettingChange, SettingValue};

use crate::support::*;

/// Runs `change` on the leader just after host 1 has exited or fallen silent. It must be rejected
/// with `code`, and the cluster must keep its quorum.
fn assert_rejected(
    prepare: impl AsyncFn(&World) -> Node + Copy,
    change: impl AsyncFn(&World, &Node) -> Result<(), NodeError> + Copy,
    code: ErrorCode,
) {
    for is_silent in [false, true] {
        run(1, async |world| {
            let leader = prepare(&world).await;
            sleep(Duration::from_secs(2)).await;
            if is_silent {
                world.net.pause(&world.address(1));
            } else {
                world.kill_now(1);
            }
            assert_eq!(change(&world, &leader).await.unwrap_err().code(), code);
            write(&leader, "k", "v").await.unwrap();
        });
    }
}

async fn three_voters(world: &World) -> Node {
    world.cluster(3).await.remove(0)
}

#[test]
fn removal_does_not_count_a_voter_that_has_just_stopped() {
    assert_rejected(
        three_voters,
        async |world, leader| leader.remove_member(world.id(2), soon()).await,
        ErrorCode::ClusterUnhealthy,
    );
}

#[test]
fn demotion_does_not_count_a_voter_that_has_just_stopped() {
    assert_rejected(
        three_voters,
        async |world, leader| {
            let learner = SettingValue::Type(NodeType::Learner);
            let change = unconditional(vec![SettingChange::set(Some(world.id(2)), learner)]);
            let changed = leader.change_settings(&Principal::Anonymous, change, soon());
            changed.await.map(drop)
        },
        ErrorCode::ClusterUnhealthy,
    );
}

#[test]
fn addition_does_not_count_a_voter_that_has_just_stopped() {
    assert_rejected(
        three_voters,
        async |_world, leader| {
            let added = leader.reserve_member(&Principal::Anonymous, "x:1".into(), false, soon());
            added.await.map(drop)
        },
        ErrorCode::ClusterUnhealthy,
    );
}

#[test]
fn learner_that_has_just_stopped_is_not_promoted() {
    assert_rejected(
        async |world| {
            let leader = world.cluster(2).await.remove(0);
            let learner = SettingValue::Type(NodeType::Learner);
            set(&leader, Some(world.id(1)), learner).await;
            leader
        },
        async |world, leader| leader.promote_member(world.id(1), soon()).await,
        ErrorCode::LearnerNotReady,
    );
}

/// The node may stop before the new leader's response arrives, and its process then exits.
#[test]
fn leader_confirms_its_own_removal_without_waiting_for_the_deadline() {
    for seed in 0..12 {
        run(seed, async |world| {
            let leader = three_voters(&world).await;
            let started_at = Instant::now();
            leader.remove_member(world.id(0), soon()).await.unwrap();
            assert!(started_at.elapsed() < Duration::from_secs(2), "seed {seed}");
        });
    }
}
