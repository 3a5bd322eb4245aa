//! Cluster settings: durability, and their effect on membership and heartbeats.

use hstore_core::membership::Member;
use hstore_core::settings::{NodeType, SettingChange, SettingKey, SettingValue, SettingsVersion};

use crate::support::*;

async fn rename(node: &Node, id: NodeId, name: &str) {
    set(node, Some(id), SettingValue::Name(name.into())).await;
}

async fn set_error(node: &Node, id: NodeId, value: SettingValue) -> NodeError {
    let changes = vec![SettingChange::set(Some(id), value)];
    change_settings(node, changes).await.unwrap_err()
}

/// Waits until all running nodes have the same settings and returns their version.
async fn same_settings(world: &World) -> SettingsVersion {
    until("all nodes know the same settings", || {
        let nodes = world.running();
        let first = nodes[0].settings();
        let same = nodes.iter().all(|node| *node.settings() == *first);
        same.then(|| first.version())
    })
    .await
}

#[test]
fn settings_survive_crashes_and_snapshot_transfer() {
    run(120, async |world| {
        snapshot_early(&world);
        let nodes = world.cluster(3).await;
        let down = (world.wait_leader().await + 1) % 3;
        let peer = nodes[(down + 1) % 3].clone();
        let cache = SettingValue::CacheBytes(3 << 20);
        set(&peer, None, cache.clone()).await;
        world.crash(down).await;
        set(
            &peer,
            Some(world.id(down)),
            SettingValue::CacheBytes(5 << 20),
        )
        .await;
        set(&peer, None, SettingValue::HeartbeatMs(60)).await;
        let before = peer.status().last.unwrap();
        let filled = within(Duration::from_mins(5), || {
            let purged = peer.status().purged;
            purged
                .is_some_and(|purged| purged.index > before)
                .then_some(())
        });
        let filling = async {
            for n in 0_u64.. {
                let value = format!("{n}").repeat(200);
                write(&peer, &format!("k{}", n % 50), &value).await.unwrap();
            }
        };
        tokio::select! {
            filled = filled => filled.expect("the log should be purged past the stopped node"),
            () = filling => unreachable!("never returns"),
        }
        let restarted = world.start(down).await;
        assert_eq!(same_settings(&world).await, SettingsVersion(3));
        let mut others = nodes.iter().enumerate().filter(|(host, _)| *host != down);
        assert!(others.all(|(_, node)| node.effective().cache_bytes == 3 << 20));
        assert_eq!(restarted.effective().cache_bytes, 5 << 20);
        assert_eq!(restarted.status().store.cache_bytes_max, 5 << 20);
        for host in 0..3 {
            world.crash(host).await;
            world.start(host).await;
        }
        world.wait_leader().await;
        assert_eq!(same_settings(&world).await, SettingsVersion(3));
        world.settle().await;
    });
}

#[test]
fn next_leader_completes_pending_demotion() {
    run(121, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let target = (leader + 1) % 3;
        let id = world.id(target);
        // Commit the setting without changing the membership, as if the leader crashed in between.
        let learner = SettingValue::Type(NodeType::Learner);
        let change = unconditional(vec![SettingChange::set(Some(id), learner)]);
        execute(&nodes[leader], Command::ChangeSettings(change)).await;
        world.crash(leader).await;
        let voters = |world: &World| {
            let node = world.running().pop()?;
            let membership = node.status().leader_state.membership;
            (!membership.is_joint()).then(|| membership.voters[0].clone())
        };
        // The demotion must wait while another voter is down.
        sleep(Duration::from_secs(10)).await;
        assert_eq!(voters(&world).map(|voters| voters.len()), Some(3));
        world.start(leader).await;
        let demoted = within(Duration::from_mins(1), || {
            voters(&world).filter(|voters| !voters.contains(&id))
        });
        demoted.await.expect("the node is a learner");
        // The node remains a learner across a restart, until it is promoted.
        world.crash(target).await;
        let restarted = world.start(target).await;
        sleep(Duration::from_secs(10)).await;
        assert!(restarted.is_learner());
        let leader = world.wait_leader().await;
        let node = world.node(leader).unwrap();
        node.promote_member(id, soon()).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert!(!restarted.is_learner());
        world.settle().await;
    });
}

/// After a power loss, a learner does not know that its demotion was committed, and can be elected.
#[test]
fn elected_learner_hands_over_to_a_voter() {
    run(1280, async |world| {
        let nodes = world.cluster(3).await;
        let id = world.id(2);
        set(&nodes[0], Some(id), SettingValue::Type(NodeType::Learner)).await;
        world.settle().await;
        sleep(Duration::from_secs(1)).await;
        for host in 0..3 {
            world.crash(host).await;
        }
        // Only the learner reaches both voters.
        world.net.refuse(&world.address(0), &world.address(1));
        world.net.refuse(&world.address(1), &world.address(0));
        for host in 0..3 {
            world.start(host).await;
        }
        assert_eq!(world.wait_leader().await, 2);
        let learner = world.node(2).unwrap();
        let term = learner.status().leader_state.term;
        sleep(Duration::from_secs(10)).await;
        write(&learner, "k", "v").await.unwrap();
        assert_eq!(
            learner.status().leader_state.term,
            term,
            "no voter can lead yet"
        );
        world.net.heal();
        until("a voter leads", || world.leader().filter(|host| *host != 2)).await;
        learner.promote_member(id, soon()).await.unwrap();
        world.settle().await;
    });
}

#[test]
fn demotion_of_last_or_required_voter_is_rejected() {
    run(122, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let down = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        let learner = || SettingValue::Type(NodeType::Learner);
        world.crash(down).await;
        // Detecting an unreachable node takes an election timeout.
        sleep(Duration::from_secs(5)).await;
        let error = set_error(&nodes[leader], world.id(other), learner()).await;
        assert_eq!(error.code(), ErrorCode::ClusterUnhealthy, "{error}");
        assert_eq!(nodes[leader].settings().version(), SettingsVersion(0));
        world.start(down).await;
        world.settle().await;
        // Heartbeats have their own connection, which may reopen later than that of the entries.
        let is_linked = || {
            nodes[leader]
                .health_stats()
                .linked_peers
                .contains(&world.id(down))
        };
        wait_for("the member responds", is_linked).await;
        sleep(Duration::from_millis(200)).await;
        // Demote two leaders in turn. The last voter cannot be demoted.
        for _ in 0..2 {
            let leader = world.wait_leader().await;
            set(&nodes[other], Some(world.id(leader)), learner()).await;
        }
        let last = world.wait_leader().await;
        let error = set_error(&world.node(last).unwrap(), world.id(last), learner()).await;
        assert_eq!(error.code(), ErrorCode::TooFewStarted, "{error}");
        write(&world.node(last).unwrap(), "k", "v").await.unwrap();
    });
}

#[test]
fn name_setting_overrides_startup_name() {
    run(123, async |world| {
        let nodes = world.cluster(3).await;
        rename(&nodes[0], world.id(2), "alpha").await;
        let id = world.id(2);
        let name = |node: &Node| {
            node.status().leader_state.membership.members[&id]
                .name
                .clone()
        };
        wait_for("all nodes have the new name", || {
            nodes.iter().all(|node| name(node) == "alpha")
        })
        .await;
        let error = set_error(&nodes[0], world.id(1), SettingValue::Name("alpha".into())).await;
        assert!(matches!(error, NodeError::NameTaken { .. }), "{error}");
        world.crash(2).await;
        let restarted = world.start(2).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(restarted.status().member.name, "alpha");
        assert_eq!(name(&nodes[0]), "alpha");
        // Removing a member removes its settings.
        nodes[0].remove_member(id, soon()).await.unwrap();
        wait_for("the removed member has no settings", || {
            let settings = nodes[0].settings();
            settings.get(Some(id), SettingKey::Name).is_none()
        })
        .await;
    });
}

#[test]
fn members_swap_names_in_one_change() {
    run(3389, async |world| {
        let nodes = world.cluster(3).await;
        let names = |node: &Node| -> Vec<String> {
            let members = node.status().leader_state.membership.members;
            let ids = (0..3).map(|host| world.id(host));
            ids.map(|id| members[&id].name.clone()).collect()
        };
        let before = names(&nodes[0]);
        for (shift, peer) in [(1, 0), (1, 1), (2, 2)] {
            let current = names(&nodes[0]);
            let next: Vec<String> = (0..3)
                .map(|host| current[(host + shift) % 3].clone())
                .collect();
            let changes = next.iter().enumerate().map(|(host, name)| {
                SettingChange::set(
                    Some(world.id(host)),
                    SettingValue::Name(name.as_str().into()),
                )
            });
            change_settings(&nodes[peer], changes.collect())
                .await
                .unwrap();
            wait_for("all nodes have the new names", || {
                nodes.iter().all(|node| names(node) == next)
            })
            .await;
        }
        assert_ne!(names(&nodes[0]), before);
    });
}

#[test]
fn heartbeat_setting_applies_to_every_leader() {
    run(124, async |world| {
        let nodes = world.cluster(3).await;
        let heartbeats = async |world: &World| {
            let leader = world.wait_leader().await;
            let count = |node: &Node| -> u64 {
                let trips = node.round_trips();
                trips.iter().map(|(_, trips)| trips.count).sum()
            };
            let node = world.node(leader).unwrap();
            let before = count(&node);
            sleep(Duration::from_secs(20)).await;
            count(&node) - before
        };
        let baseline = heartbeats(&world).await;
        set(&nodes[0], None, SettingValue::HeartbeatMs(20)).await;
        let frequent = heartbeats(&world).await;
        assert!(frequent > 3 * baseline, "{frequent} after {baseline}");
        // The next leader uses the same interval.
        let leader = world.wait_leader().await;
        world.crash(leader).await;
        let next = heartbeats(&world).await;
        world.start(leader).await;
        assert!(
            next > baseline,
            "{next} after {baseline}, with one follower"
        );
        let unset = SettingChange::unset(None, SettingKey::Heartbeat);
        let peer = world.node(world.wait_leader().await).unwrap();
        change_settings(&peer, vec![unset]).await.unwrap();
        let again = heartbeats(&world).await;
        assert!(again < 2 * baseline, "{again} after {baseline}");
        // Restoring the interval causes no election.
        let before = peer.status().leader_state.term;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(peer.status().leader_state.term, before);
    });
}

#[test]
fn wiped_node_replaces_its_renamed_member() {
    run(127, async |world| {
        let nodes = world.cluster(3).await;
        let wiped = (world.wait_leader().await + 1) % 3;
        let other = (wiped + 1) % 3;
        let old = world.id(wiped);
        let peer = nodes[other].clone();
        rename(&peer, world.id(wiped), "a").await;
        // Give another member the wiped node's startup name. That member must not be replaced.
        let own = world.member(wiped).name;
        rename(&peer, world.id(other), own.as_str()).await;
        same_settings(&world).await;
        world.crash(wiped).await;
        world.wipe(wiped);
        sleep(Duration::from_secs(3)).await;
        let member = world.member(wiped);
        let id = allocate(&peer, &member).await;
        let error = join_error(&peer, id, member).await.to_string();
        let holder = world.id(other);
        let taken = format!("the name {own} is already used by member {holder}");
        assert!(error.contains(&taken), "{error}");

        rename(&peer, world.id(other), "b").await;
        same_settings(&world).await;
        world.join(wiped, &peer).await;
        world.settle().await;
        let membership = peer.status().leader_state.membership;
        assert!(!membership.members.contains_key(&old), "the old ID remains");
        assert_eq!(membership.members.len(), 3);
    });
}

async fn join_error(peer: &Node, id: NodeId, member: Member) -> NodeError {
    let mut steps = peer.add_member(id, member, soon());
    while let Some(step) = steps.recv().await {
        if let Err(error) = step {
            return error;
        }
    }
    panic!("the join should have failed");
}
