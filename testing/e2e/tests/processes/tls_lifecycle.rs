//! Renewal, removal and restoring in a cluster that has its own CA, and starts that must not end up
//! less secure than requested.

use std::fs;
use std::time::Instant;

use hstore_harness::world::*;

#[test]
fn certificates_are_renewed_while_running_and_after_they_expired() {
    let world = World::new();
    // A join is not retried, so the short lifetime begins once the cluster is complete.
    let mut nodes = world.secure_cluster();
    for node in &mut nodes {
        node.stop();
        *node = world.start(&node.name, "--certificate-lifetime 6s");
    }
    nodes[0].kill();
    let killed_at = Instant::now();
    wait_for("every first certificate has expired", || {
        killed_at.elapsed().as_secs() > 6
    });
    // These writes need new connections, from the CLI and between the nodes.
    until("the others serve", || {
        (nodes[1].cli("set a 1").code == 0).then_some(())
    });
    nodes[0].restart();
    nodes[2].kill();
    until("the restarted node votes", || {
        (nodes[0].cli("set b 2").code == 0).then_some(())
    });
}

#[test]
fn restored_cluster_has_the_data_but_a_new_ca() {
    let world = World::new();
    let mut node = world.start("n1", "--tls");
    node.cli("set a 1").ok();
    node.cli("snapshot save backup").ok();
    node.stop();
    let output = world.server("restore backup --name r1 --data data-r1");
    output.stderr_has("start --data ./data-r1 --tls");
    let restored = world.start("r1", "--tls");
    assert_eq!(restored.cli("get a").ok().trim(), "1");
    let ca = |name| fs::read(world.data(name).join("tls/ca.pem")).unwrap();
    assert_ne!(ca("n1"), ca("r1"));
}

#[test]
fn user_cannot_obtain_node_credentials_while_authentication_is_disabled() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    world.server("credentials app --dir app").ok();
    node.cli("auth disable").ok();
    let as_app = "--cacert app/ca.pem --cert app/cert.pem --key app/key.pem";
    let refused = world.server(format!("token create {as_app}"));
    refused.failed(6, "permission_denied");
    world.server("token create").ok();
}

#[test]
fn token_of_another_cluster_does_not_resume_a_member() {
    let world = World::new();
    let secure = world.start("n1", "--tls");
    let create = format!("token create --host {} --output json", secure.address());
    let token = world.server(create).json()["token"].clone();
    world.file("token", token.as_str().unwrap().as_bytes());
    // The check must not depend on reaching the token's cluster.
    drop(secure);
    for (name, flags) in [("plain", ""), ("other", "--tls")] {
        world.start(name, flags).stop();
        let (_code, output) = world.launch(name, "join --token-file token").wait_exit();
        assert_contains(&output, "cluster_mismatch");
    }
}

#[test]
fn bootstrap_with_tls_does_not_join_a_plaintext_cluster() {
    let world = World::new();
    let plain = world.start("n1", "");
    let seeds = format!("--bootstrap-expect 1 --seeds {}", plain.address());
    let (code, output) = world
        .launch("n2", format!("start --tls {seeds}"))
        .wait_exit();
    assert_eq!(code, 2, "{output}");
    assert_contains(&output, "the node has no CA");
    // The node has no cluster yet, so it can still join one.
    let _joined = world.join("n2", &plain, "--forget tls");
    plain.await_voters(2);
}

#[test]
fn only_a_terminal_and_unsupervised_json_get_the_first_token() {
    for (flags, journal, has_token) in [
        ("", None, false),
        ("--json", None, true),
        ("--json", Some("8:1"), false),
    ] {
        let world = World::new();
        let mut command = world.command(server_binary(), "");
        command.envs(journal.map(|it| ("JOURNAL_STREAM", it)));
        let args = format!("start --tls {flags}");
        let mut node = world.launch_with("n1", command, args);
        let end = if flags.is_empty() {
            "add a node"
        } else {
            "}\n"
        };
        node.process.await_output(end);
        node.stop();
        assert_eq!(node.output().contains("hstjoin1"), has_token, "{flags}");
    }

    let world = World::new();
    let hstore_links::Addresses { client, peer, .. } = world.addresses("n1");
    let start = format!("start --tls --no-mdns --listen {client} --peer-listen {peer}");
    let (mut screen, _keyboard) = world.terminal_of(&server_binary(), &start);
    screen.await_output(" hstore-server join\r\n");
    let output = screen.output();
    let (_, rest) = output.split_once("HSTORE_TOKEN=").unwrap();
    let token = rest.split_whitespace().next().unwrap();
    let _joined = world.launch("n2", format!("join --token {token}")).ready();
    world.server("stop --all").ok();
}

#[test]
fn http_listener_refuses_the_move_to_tls_before_its_first_step() {
    let world = World::new();
    let address = world.addresses("n1").client;
    let node = world.start("n1", &format!("--listen-client-urls http://{address}"));
    assert_contains(&world.server("tls enable").stderr, "never accepts TLS");
    node.cli("set a 1").ok();
}
