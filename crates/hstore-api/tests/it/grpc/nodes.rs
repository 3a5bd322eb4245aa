//! Tests of the node status and membership RPCs.

use std::time::Duration;

use futures::StreamExt as _;
use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient as EtcdClusterClient;
use hstore_proto::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use hstore_proto::hstore::v1::node_client::NodeClient;
use hstore_proto::hstore::v1::{
    self, AddMemberRequest, AllocateNodeRequest, DescribeRequest, ExamineRequest, KillRequest,
    LogsRequest, NodeStatusRequest, RemoveMemberRequest, RestartRequest, Role, StartRequest,
    StopRequest, TransferLeaderRequest,
};
use hstore_proto::status;
use tokio::time::Instant;

use crate::testing::*;

#[tokio::test]
async fn etcd_clients_see_the_node_and_its_members() {
    let world = world().await;
    let mut maintenance = world.maintenance();
    let status = ok(maintenance.status(StatusRequest {}).await);
    assert_eq!((status.leader, status.is_learner), (1, false));
    assert!(status.raft_term > 0 && status.raft_applied_index <= status.raft_index);
    assert!(status.errors.is_empty(), "{:?}", status.errors);
    assert!(status.version.starts_with("3."));

    let mut cluster = EtcdClusterClient::new(world.channel.clone());
    for linearizable in [false, true] {
        let list = cluster
            .member_list(MemberListRequest { linearizable })
            .await;
        let list = list.unwrap().into_inner();
        let header = list.header.unwrap();
        assert_eq!((header.cluster_id, header.revision), (CLUSTER.0, 0));
        let expected = Member {
            id: 1,
            name: "one".to_owned(),
            peer_ur_ls: vec!["http://127.0.0.1:12380".to_owned()],
            client_ur_ls: vec![format!("http://{}", world.address)],
            is_learner: false,
        };
        assert_eq!(list.members, [expected]);
    }
}

#[tokio::test]
async fn node_status_reports_raft_store_and_process() {
    let world = world().await;
    world.put("k", "v").await;
    let mut client = NodeClient::new(world.channel.clone());
    let status = ok(client.status(NodeStatusRequest {}).await);
    assert_eq!(
        (status.cluster_id, &status.cluster_name[..]),
        (CLUSTER.0, "test")
    );
    assert_eq!(
        (status.role(), status.voter, status.leader),
        (Role::Leader, true, 1)
    );
    assert!(status.problems.is_empty(), "{:?}", status.problems);
    let member = status.member.unwrap();
    assert_eq!(
        (member.node_id, &member.name[..], member.incarnation),
        (1, "one", 7)
    );
    let log = status.log.unwrap();
    assert!(log.applied_index > 0 && log.last_index >= log.applied_index);
    let store = status.store.unwrap();
    assert_eq!((store.revision, store.keys), (2, 1));
    assert!(store.cache_capacity_bytes > 0);
    let process = status.process.unwrap();
    assert_eq!(process.pid, std::process::id());
    assert_eq!(process.data_dir, "/data");
    assert!(process.resident_bytes > 0 && !process.version.is_empty());
}

#[tokio::test]
async fn describe_includes_stats_only_on_request() {
    let world = world().await;
    world.put("k", "").await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    let stats = loop {
        let request = DescribeRequest {
            watch: false,
            with_stats: true,
        };
        let mut responses = ok(world.cluster().describe(request).await);
        let response = responses.next().await.unwrap().unwrap();
        assert!(
            response.quorum && response.alarms.is_empty(),
            "{response:?}"
        );
        let stats = response.members[0].stats.clone().unwrap_or_default();
        // Statistics are sampled once per second, and rates need two samples.
        if stats.window_ms > 0 {
            break stats;
        }
        assert!(Instant::now() < deadline, "{response:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert!(
        stats.resident_bytes > 0 && stats.open_files > 0,
        "{stats:?}"
    );
    assert!(stats.quorum && stats.problems.is_empty(), "{stats:?}");
    assert_eq!((stats.keys, &stats.data_dir[..]), (1, "/data"));
    assert_eq!(stats.pid, std::process::id());
    let mut client = NodeClient::new(world.channel.clone());
    let status = ok(client.status(NodeStatusRequest {}).await);
    assert_eq!(status.stats.unwrap().keys, 1);
    // Statistics are omitted by default, or they would wake watchers every second.
    let responses = world.cluster().describe(DescribeRequest::default()).await;
    let response = responses.unwrap().into_inner().next().await.unwrap();
    assert_eq!(response.unwrap().members[0].stats, None);
}

#[tokio::test]
async fn logs_are_paginated_by_line_number() {
    let world = world().await;
    let mut client = NodeClient::new(world.channel.clone());
    let response = ok(client.logs(LogsRequest::default()).await);
    assert!(response.lines.len() <= 500 && response.last >= response.lines.len() as u64);
    let next_page = LogsRequest {
        after: response.last,
        limit: 1,
    };
    let response = ok(client.logs(next_page).await);
    assert!(response.lines.len() <= 1);
}

#[tokio::test]
async fn start_requires_member_on_this_host() {
    let world = world().await;
    let mut client = NodeClient::new(world.channel.clone());
    for (node_id, expected) in [
        (99, "99"),
        (1, "this node cannot start other nodes on its host"),
    ] {
        let result = client.start(StartRequest { node_id }).await;
        let failure = status::read(&result.unwrap_err());
        assert_eq!(failure.code, ErrorCode::NodeNotFound);
        assert!(failure.detail.contains(expected), "{failure:?}");
    }
}

#[tokio::test]
async fn examine_probes_disk_only_on_request() {
    let world = world().await;
    let mut client = NodeClient::new(world.channel.clone());
    for disk in [false, true] {
        let report = ok(client.examine(ExamineRequest { disk }).await);
        assert_eq!((report.node_id, report.connections_max), (1, 64));
        // The wall clock can only be checked for plausibility: later than 2020-01-01.
        assert!(report.clock_us > 1_577_836_800_000_000, "{report:?}");
        assert_eq!(report.disk.is_some(), disk);
        if let Some(probe) = report.disk {
            assert_eq!(probe.problem, "");
            assert!(!probe.sync_us.is_empty() && probe.free_bytes > 0);
        }
    }
}

#[tokio::test]
async fn each_lifecycle_rpc_triggers_one_action() {
    let world = world().await;
    let mut client = NodeClient::new(world.channel.clone());
    client.stop(StopRequest { graceful: true }).await.unwrap();
    client.stop(StopRequest { graceful: false }).await.unwrap();
    client.restart(RestartRequest {}).await.unwrap();
    client.kill(KillRequest {}).await.unwrap();
    let actions = world.lifecycle_actions();
    assert_eq!(actions, ["stop", "stop now", "restart", "kill"]);
}

#[tokio::test]
async fn describe_responds_once_or_streams_changes() {
    let world = world().await;
    for watch in [false, true] {
        let responses = world
            .cluster()
            .describe(DescribeRequest::default().with(|r| r.watch = watch))
            .await;
        let mut responses = responses.unwrap().into_inner();
        let description = responses.next().await.unwrap().unwrap();
        assert_eq!((description.cluster_id, description.leader), (CLUSTER.0, 1));
        assert_eq!((description.node_id, description.joint), (1, false));
        let [row] = &description.members[..] else {
            panic!("{description:?}");
        };
        assert_eq!(
            (row.role(), row.voter, row.reachable),
            (Role::Leader, true, true)
        );
        assert_eq!((row.lag, &row.problem[..]), (0, ""));
        if watch {
            // A write changes the revision, which triggers an update.
            world.put("k", "").await;
            let next = within(responses.next()).await;
            assert!(next.unwrap().unwrap().revision >= 2);
            world.stop().await;
            while let Some(last) = within(responses.next()).await {
                last.unwrap();
            }
        } else {
            assert!(responses.next().await.is_none());
        }
    }
}

#[tokio::test]
async fn allocate_node_is_idempotent_per_incarnation() {
    let world = world().await;
    let request = |incarnation: u64, name: &str, cluster_name: &str| AllocateNodeRequest {
        incarnation,
        name: name.to_owned(),
        cluster_name: cluster_name.to_owned(),
        peer_address: String::new(),
    };
    let mut client = world.cluster();
    let first = ok(client.allocate_node(request(8, "two", "")).await);
    assert!(first.node_id > 1);
    assert_eq!(
        (first.cluster_id, &first.cluster_name[..]),
        (CLUSTER.0, "test")
    );
    assert_eq!(first.members.len(), 1);
    let again = ok(client.allocate_node(request(8, "two", "test")).await);
    assert_eq!(again.node_id, first.node_id);
    let other = ok(client.allocate_node(request(9, "three", "")).await);
    assert!(other.node_id > first.node_id);

    let result = client.allocate_node(request(10, "four", "prod")).await;
    let failure = status::read(&result.unwrap_err());
    assert_eq!(failure.code, ErrorCode::ClusterMismatch);
    assert!(failure.detail.contains("named test"), "{failure:?}");
    let result = client.allocate_node(request(10, "one", "")).await;
    let failure = status::read(&result.unwrap_err());
    assert_eq!(failure.code, ErrorCode::InvalidArgument);
    assert!(
        failure.detail.contains("already used by member 1"),
        "{failure:?}"
    );
}

#[tokio::test]
async fn invalid_membership_changes_are_rejected() {
    let world = world().await;
    let mut client = world.cluster();
    let valid = v1::Member {
        node_id: 9,
        name: "nine".to_owned(),
        peer_address: "127.0.0.1:1".to_owned(),
        client_address: "127.0.0.1:2".to_owned(),
        incarnation: 9,
        started_as: String::new(),
    };
    // A removed node still has an ID, but must not rejoin by reporting a new address.
    let moved = AddMemberRequest {
        member: Some(valid.clone()),
        moved: true,
    };
    let result = client.add_member(moved).await.unwrap_err();
    assert_eq!(status::read(&result).code, ErrorCode::NodeNotFound);
    let without = |clear: fn(&mut v1::Member)| Some(valid.clone().with(clear));
    for (member, field) in [
        (None, "member"),
        (without(|m| m.node_id = 0), "node ID"),
        (without(|m| m.incarnation = 0), "incarnation"),
        (without(|m| m.name.clear()), "name"),
        (without(|m| m.peer_address.clear()), "peer address"),
        (without(|m| m.client_address.clear()), "client address"),
    ] {
        let moved = false;
        let expected = format!("the {field} is missing");
        let result = client.add_member(AddMemberRequest { member, moved }).await;
        let failure = status::read(&result.unwrap_err());
        assert_eq!(failure.code, ErrorCode::InvalidArgument);
        assert!(failure.detail.starts_with(&expected), "{failure:?}");
    }
    let result = client
        .remove_member(RemoveMemberRequest { node_id: 99 })
        .await;
    assert_eq!(error_code(result), ErrorCode::NodeNotFound);
    let result = client
        .transfer_leader(TransferLeaderRequest { node_id: 99 })
        .await;
    assert_eq!(error_code(result), ErrorCode::NodeNotFound);
}
