//! Standby. A second `World` has a registry of its own, and so acts like another host.

use std::fs;

use hstore_client::v1::FollowClusterRequest;
use hstore_client::{AdminClient, ErrorCode};
use hstore_harness::world::{
    CommandOutput, ETCDCTL, Node, World, assert_contains, closed_address, host_list, http, probe,
    require, runtime, until,
};

/// Waits until `list` shows this health for the members, in the order of their IDs.
#[track_caller]
fn await_health(world: &World, flags: &str, expected: &[&str]) {
    until(&format!("the members are {expected:?}"), || {
        let list = Some(world.server(format!("list --json {flags}")))
            .filter(|it| it.code == 0)?
            .json();
        let health = list["nodes"].as_array()?.iter().map(|row| &row["health"]);
        health.eq(expected).then_some(())
    });
}

/// Repeats a command that a slow member or a pending update can make fail.
#[track_caller]
fn await_exit_code(world: &World, line: &str, code: i32) -> CommandOutput {
    until(&format!("{line} exits with {code}"), || {
        Some(world.server(line)).filter(|it| it.code == code)
    })
}

#[test]
fn node_serves_nothing_in_standby_and_resumes_from_another_host() {
    let world = World::new();
    let laptop = World::new();
    let mut nodes = world.cluster(2, "");
    let metrics = closed_address();
    nodes.push(world.join(
        "n3",
        &nodes[0],
        &format!("--listen-metrics-urls http://{metrics}"),
    ));
    let first = nodes[0].address();
    let third = nodes[2].address();
    nodes[2].put("key", "old");
    await_exit_code(&laptop, &format!("stop --standby -h {third}"), 0);

    for (address, path, code) in [
        (&third, "/livez", 200),
        (&third, "/health?serializable=true", 200),
        (&metrics, "/livez", 200),
        (&metrics, "/readyz", 503),
        (&third, "/health", 503),
        (&third, "/read/key", 503),
    ] {
        let (status, body) = http(address, &format!("GET {path}"), "");
        assert_eq!(
            (status, body.contains("in standby")),
            (code, code == 503),
            "{path}"
        );
    }
    nodes[2].kv().get_serializable("key").unwrap_err();
    laptop
        .server(format!("kill -h {metrics}"))
        .failed(5, "in standby");
    world.server("start --data data-n3").failed(4, "restart n3");
    laptop.cli(format!("-h {third},{first} set key new")).ok();
    await_health(&laptop, &format!("-h {third}"), &["ok", "ok", "standby"]);
    until("the dashboard reports the standby", || {
        let status = http(&first, "GET /cluster/status", "").1;
        (status.contains("n3 entered standby") && status.contains("n3 is in standby")).then_some(())
    });
    assert_eq!(world.server("status n3 --json").json()["standby"], true);
    assert_contains(
        &laptop.server(format!("logs n3 -h {first}")).ok(),
        "in standby",
    );

    laptop.server(format!("restart n3 -h {first}")).ok();
    nodes[0].await_voters(3);
    assert_eq!(nodes[2].get("key"), "new");

    // The dashboard's Stop and Start.
    let id = nodes[2].record().node_id;
    for (action, health) in [("standby?force=true", "standby"), ("start", "ok")] {
        let (status, body) = http(&first, &format!("POST /cluster/nodes/{id}/{action}"), "");
        assert_eq!(status, 200, "{body}");
        await_health(&laptop, &format!("-h {first}"), &["ok", "ok", health]);
    }
}

#[test]
fn concurrent_requests_do_not_cost_the_quorum() {
    let world = World::new();
    let nodes = world.cluster(3, "");
    nodes[0].await_voters(3);
    let barrier = &std::sync::Barrier::new(2);
    let statuses = std::thread::scope(|scope| {
        let requests = [1, 2].map(|index| {
            let address = nodes[index].address();
            let id = nodes[index].record().node_id;
            scope.spawn(move || {
                barrier.wait();
                http(&address, &format!("POST /cluster/nodes/{id}/standby"), "").0
            })
        });
        requests.map(|request| request.join().unwrap())
    });
    assert_ne!(statuses, [200, 200]);
    nodes[0].put("key", "value");
}

#[test]
fn etcd_clients_send_no_write_to_a_node_in_standby() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let nodes = world.cluster(2, "");
    nodes[0].cli("member demote n2").ok();
    world.server("stop n2 --standby --force").ok();
    for _ in 0..20 {
        world
            .etcdctl(&host_list(&nodes), "--command-timeout 30s put key value")
            .ok();
    }
}

#[test]
fn whole_cluster_enters_standby_only_by_force_and_resumes_with_a_password() {
    let world = World::new();
    let laptop = World::new();
    let node = world.start("n1", "");
    node.enable_auth();
    let run = |user: &str, password: &str, line: &str| {
        laptop.file("password", password.as_bytes());
        laptop.server(format!(
            "{line} -h {} --user {user} --password-file password",
            node.address()
        ))
    };
    run("app", "app", "stop --standby --force").failed(6, "permission_denied");
    run("root", "root", "stop --standby")
        .stderr_has("cluster_unhealthy")
        .stderr_has("--force");
    run("root", "root", "stop --standby --force").ok();

    for command in ["restart", "stop", "kill", "logs"] {
        run("app", "app", command).failed(6, "permission_denied");
    }
    laptop
        .server(format!("restart -h {}", node.address()))
        .failed(6, "user_empty");
    run("root", "wrong", "restart").failed(6, "auth_failed");
    assert_contains(&run("app", "app", "list").ok(), "standby");
    assert_contains(&run("root", "root", "restart n1").ok(), "started");
    for (file, user) in [("changes", "root"), ("access", "app")] {
        let log = fs::read_to_string(node.data.join(format!("audit/{file}.log"))).unwrap();
        let mut lines = log.lines();
        assert!(
            lines.any(|line| line.contains(user) && line.contains("Node/Restart")),
            "{log}"
        );
    }
}

#[test]
fn credentials_and_removal_reach_a_node_in_standby() {
    let world = World::new();
    let laptop = World::new();
    let mut nodes = world.secure_cluster();
    let issue = |name: &str| {
        let dir = laptop.path(name);
        world
            .server(format!(
                "credentials {name} --role root --dir {}",
                dir.display()
            ))
            .ok();
        laptop.cli(format!("context add {name} --from {name}")).ok();
        format!(
            "-h {} --cacert {name}/ca.pem --cert {name}/cert.pem --key {name}/key.pem",
            nodes[2].address()
        )
    };
    let old = issue("old");
    laptop
        .server("stop n3 --standby --force --context old")
        .ok();
    let new = issue("new");
    world.server("certificate revoke --all-of old").ok();
    await_exit_code(&laptop, &format!("status {old}"), 6);
    laptop.server(format!("restart {old}")).failed(6, "revoked");
    laptop.server(format!("restart {new}")).ok();

    laptop
        .server("stop n3 --standby --force --context new")
        .ok();
    world.server("remove n3 --yes").ok();
    let (code, output) = nodes[2].wait_exit();
    assert_eq!(code, 0, "{output}");
    assert!(!nodes[2].data.join("tls/trust.json").exists());
    await_health(&world, "", &["ok", "ok"]);
}

#[test]
fn certificates_are_renewed_in_standby() {
    let world = World::new();
    world.start("n1", "--tls").stop();
    let node = world.start("n1", "--certificate-lifetime 6s");
    await_exit_code(&world, "stop n1 --standby --force", 0);
    let read = || fs::read(node.data.join("tls/admin.pem")).unwrap();
    let before = read();
    until("the certificate is renewed", || {
        (read() != before).then_some(())
    });
    await_exit_code(&world, "status n1", 0);
}

#[test]
fn stop_kill_and_sigterm_end_standby() {
    let world = World::new();
    let laptop = World::new();
    let mut nodes = world.cluster(3, "");
    world.server("stop --all --standby --force").ok();
    let via = |node: &Node| format!("-h {}", node.address());
    await_health(&laptop, &via(&nodes[0]), &["standby"; 3]);
    laptop
        .server(format!("stop n3 {}", via(&nodes[0])))
        .stderr_has("run hstore-server restart n3 --cluster");
    assert_eq!(nodes[2].wait_exit().0, 0);
    laptop
        .server(format!("restart n3 {}", via(&nodes[0])))
        .failed(5, "run hstore-server restart n3 --cluster");
    laptop.server(format!("kill {}", via(&nodes[1]))).ok();
    nodes[0].stop();
    await_health(&world, "", &["stopped"; 3]);
}

#[test]
fn users_are_sent_only_to_a_member_on_the_peer_port() {
    let world = World::new();
    let node = world.start("n1", "");
    let status = node.status().unwrap();
    let cluster_id = status.cluster_id;
    let member = status.member.unwrap();
    let gets_users = |address: &str, cluster_id, incarnation| {
        runtime().block_on(async {
            let client = AdminClient::connect(address.parse().unwrap(), address, None, None)
                .await
                .unwrap();
            let request = FollowClusterRequest {
                cluster_id,
                node_id: member.node_id,
                incarnation,
            };
            let mut updates = client
                .follow_cluster(request)
                .await
                .map_err(|error| error.code)?;
            Ok(!updates.message().await.unwrap().unwrap().auth.is_empty())
        })
    };
    let peer = &member.peer_address;
    let incarnation = member.incarnation;
    assert_eq!(gets_users(peer, cluster_id, incarnation), Ok(true));
    assert_eq!(gets_users(peer, cluster_id, !incarnation), Ok(false));
    assert_eq!(
        gets_users(peer, !cluster_id, incarnation),
        Err(ErrorCode::ClusterMismatch)
    );
    assert_eq!(
        gets_users(&node.address(), cluster_id, incarnation),
        Err(ErrorCode::InvalidArgument)
    );
}
