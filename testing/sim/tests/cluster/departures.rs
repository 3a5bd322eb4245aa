//! The permission to leave, when departures coincide or another voter is out of service.

use futures::future::join_all;
use hstore_core::settings::{NodeType, SettingChange, SettingValue};

use crate::progress::cluster;
use crate::support::*;

#[test]
fn exactly_a_minority_of_simultaneous_stops_is_permitted() {
    for size in [1, 2, 3, 5] {
        run(1, async |world| {
            let nodes = cluster(&world, size).await;
            let results = join_all(nodes.iter().map(|node| node.prepare_stop(false))).await;
            assert_eq!(results.iter().flatten().count(), (size - 1) / 2);
        });
    }
}

#[test]
fn voter_is_not_removed_or_demoted_while_another_is_leaving() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let leaving = nodes[1].prepare_stop(false).await.unwrap();
        let removal = nodes[0].remove_member(world.id(2), soon()).await;
        assert_eq!(removal.unwrap_err().code(), ErrorCode::ClusterUnhealthy);
        let learner = SettingChange::set(Some(world.id(2)), SettingValue::Type(NodeType::Learner));
        let demotion = change_settings(&nodes[0], vec![learner]).await;
        assert_eq!(demotion.unwrap_err().code(), ErrorCode::ClusterUnhealthy);
        drop(leaving);
        nodes[0].remove_member(world.id(2), soon()).await.unwrap();
    });
}

#[test]
fn stop_does_not_count_a_voter_that_is_being_removed() {
    for delay_ms in [0, 15, 30, 45, 60, 90] {
        run(1, async |world| {
            let nodes = cluster(&world, 5).await;
            let _leaving = nodes[4].prepare_stop(false).await.unwrap();
            world.net.add_round_trip(Duration::from_millis(40));
            let stop = async {
                sleep(Duration::from_millis(delay_ms)).await;
                nodes[1].prepare_stop(false).await
            };
            let (removal, stop) = tokio::join!(nodes[0].remove_member(world.id(2), soon()), stop);
            assert_ne!(removal.is_ok(), stop.is_ok(), "after {delay_ms} ms");
        });
    }
}

#[test]
fn voter_with_an_unhealthy_disk_does_not_count_but_may_leave() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let sync = Duration::from_millis(600);
        world.disk_latency(2).slow(sync, sync);
        while nodes[2].disk_problem().is_none() {
            write(&nodes[0], "k", "v").await.unwrap();
            sleep(sync / 4).await;
        }
        nodes[1].prepare_stop(false).await.unwrap_err();
        drop(nodes[2].prepare_stop(false).await.unwrap());
    });
}

#[test]
fn voter_that_has_not_recovered_does_not_count() {
    run(1, async |world| {
        world.configure(|config| config.log_tail_bytes_max = 4096);
        let nodes = world.cluster(3).await;
        world.kill(2).await;
        fill(&nodes[0], 20, 1024).await;
        world.disk_latency(0).stall_executor("read");
        let late = world.start(2).await;
        wait_for("it has a leader", || late.status().leader_state.quorum).await;
        assert_eq!(late.may_stop(&[world.id(1)], soon()).await, Ok(false));
        assert_eq!(late.may_stop(&[world.id(2)], soon()).await, Ok(true));
        assert!(!late.is_recovered());
    });
}

#[test]
fn node_that_missed_a_demotion_does_not_count_the_former_voter() {
    run(1, async |world| {
        let nodes = cluster(&world, 5).await;
        let own = world.id(1);
        let demoted = world.id(2);
        world.net.refuse(&world.address(0), &world.address(1));
        assert_eq!(nodes[1].may_stop(&[own], soon()).await, Ok(true));
        let learner = SettingValue::Type(NodeType::Learner);
        set(&nodes[0], Some(demoted), learner).await;
        assert_eq!(nodes[1].may_stop(&[own], soon()).await, Ok(false));
        assert!(membership(&nodes[1]).is_voter(demoted));
    });
}
