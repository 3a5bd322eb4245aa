//! How the management commands select their nodes: contexts, stale records and `--all`.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::TcpListener;

use hstore_harness::world::{Node, World, assert_contains, concurrently, server_binary, until};

/// Kills the background nodes of a world, which have no process handle.
struct Cleanup<'a>(&'a World);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        for node in self.0.running() {
            self.0.server(format!("kill {}", node.client_address));
        }
    }
}

#[test]
fn current_context_never_selects_a_cluster_to_change() {
    let world = World::new();
    let laptop = World::new();
    let mut remote = world.start("n1", "--tls --cluster prod");
    let dir = laptop.path("alice");
    world
        .server(format!(
            "credentials alice --role root --dir {}",
            dir.display()
        ))
        .ok();
    laptop.cli("context add prod --from alice").ok();
    laptop.cli("context use prod").ok();
    let cluster_of = |flags: &str| {
        laptop.server(format!("list --json {flags}")).json()["nodes"][0]["cluster"].take()
    };

    assert_eq!(cluster_of(""), "prod");
    laptop.server("logs n1").stderr_has("using context prod");
    laptop
        .server("list --context local")
        .failed(3, "node_not_found");
    for line in [
        "stop n1",
        "kill -h n1 --cluster prod",
        "restart n1",
        "remove n1 --yes",
        "config set log-level warn",
        "token create",
        "status",
    ] {
        laptop.server(line).failed(3, "--context prod");
    }
    laptop.server("stop --all").ok();
    laptop
        .server("remove n1 --yes --context prod --cluster dev")
        .failed(3, "cluster dev");

    let mut local = laptop.start("n1", "--cluster dev");
    assert_eq!(cluster_of(""), "dev");
    assert_eq!(cluster_of(&format!("-h {}", local.address())), "dev");
    assert_eq!(cluster_of(&format!("-h {}", remote.address())), "prod");
    let _cleanup = Cleanup(&laptop);
    let joined = laptop.server("join --detach --json --listen 127.0.0.1:0 --name n2");
    laptop.server("remove n2 --yes").ok();
    assert_eq!(joined.json()["found_alone"], false);
    laptop.server("stop n1 --context prod").ok();
    assert_eq!(remote.wait_exit().0, 0);

    laptop.file("config/hstore/contexts/prod/context.json", b"{");
    laptop
        .server("stop n1")
        .stderr_has("ignoring the current context");
    assert_eq!(local.wait_exit().0, 0);
}

#[test]
fn records_of_earlier_clusters_do_not_hide_the_current_one() {
    let world = World::new();
    let _cleanup = Cleanup(&world);
    for cluster in ["emptied", "kept"] {
        world
            .launch_in(
                "n2",
                &world.path(cluster),
                format!("start --cluster {cluster}"),
            )
            .ready()
            .stop();
    }
    fs::remove_dir_all(world.path("emptied")).unwrap();
    fs::create_dir(world.path("emptied")).unwrap();
    let list = world.server("list --json").json();
    assert_eq!(list["nodes"].as_array().unwrap().len(), 1, "{list}");

    let mut nodes = world.cluster(2, "");
    nodes[1].stop();
    world.server("restart n2").ok();
    nodes[0].await_voters(2);
}

#[test]
fn name_refers_to_the_member_that_replaced_a_local_node() {
    let world = World::new();
    let other = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[2].stop();
    world.server("remove n3 --yes").ok();
    let successor = other.join("n3", &nodes[0], "");
    until("the name refers to the successor", || {
        world
            .server("status n3")
            .stdout
            .contains(&successor.address())
            .then_some(())
    });
    assert_contains(&world.server("stop n3").ok(), "stopped already");
}

#[test]
fn stop_finds_a_node_that_is_waiting_for_a_leader() {
    let world = World::new();
    let mut nodes = world.cluster(2, "");
    nodes.iter_mut().for_each(Node::kill);
    let mut waiting = world.launch("n1", "start");
    until("the node responds", || nodes[0].members());
    assert_contains(&world.server("stop n1").ok(), "n1 stopped");
    assert_eq!(waiting.wait_exit().0, 0);
}

#[test]
fn restart_all_starts_stopped_nodes_before_it_restarts_running_ones() {
    let world = World::new();
    let _cleanup = Cleanup(&world);
    let mut nodes = world.cluster(3, "");
    world.server("stop n2 --standby --force").ok();
    nodes[2].stop();
    let output = world.server("restart --all").ok();
    assert_contains(&output, "n2 started");
    assert_contains(&output, "n3 started");
    assert_contains(output.lines().last().unwrap(), "n1 restarted");
    nodes[0].await_voters(3);

    // Restarting n1 would now cost the quorum.
    nodes[1].pause(true);
    world
        .server("restart --all --timeout 1s")
        .stderr_has("n1 was not restarted");
}

#[test]
fn commands_wait_for_a_hung_node_and_then_name_the_remedy() {
    // With TLS, the handshake already fails, so the node counts as unreachable.
    concurrently(&[("", 7), ("--tls", 5)], |&(flags, code)| {
        let world = World::new();
        let laptop = World::new();
        let _cleanup = Cleanup(&world);
        let node = world.start("n1", flags);
        let mut target = format!("-h {} --timeout 6s", node.address());
        if !flags.is_empty() {
            let tls = node.data.join("tls");
            target = format!(
                "{target} --cacert {0}/ca.pem --cert {0}/admin.pem",
                tls.display()
            );
        }
        node.pause(true);
        let mut restart = world.command(server_binary(), "restart n1 --timeout 10m");
        let mut restart = world.spawn("restart", &mut restart);
        // These outlast the first request of `restart`, and must not stop the node when it resumes.
        concurrently(&["stop", "stop --standby --force"], |command| {
            let output = laptop.server(format!("{command} {target}"));
            assert_contains(&output.stderr, "the request was not sent");
            output.failed(code, "run hstore-server kill");
        });
        node.pause(false);
        restart.await_output("n1 restarted");
        node.cli("set k v").ok();
    });
}

#[test]
fn next_host_is_tried_while_the_first_one_hangs() {
    let world = World::new();
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = listeners.each_ref().map(|it| it.local_addr().unwrap());
    let mut list = world.command(server_binary(), format!("list -h {first},{second}"));
    let _list = world.spawn("list", &mut list);
    let [mut first, _second] = listeners.each_ref().map(|listener| {
        listener.set_nonblocking(true).unwrap();
        until("the host is dialed", || listener.accept().ok()).0
    });
    first.set_nonblocking(true).unwrap();
    let read = first.read_to_end(&mut Vec::new());
    assert!(
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        "the command gave up on the first host before it tried the second"
    );
}

#[test]
fn logs_follow_a_restart_and_outlast_a_background_node() {
    let world = World::new();
    let laptop = World::new();
    let _cleanup = Cleanup(&world);
    let mut node = world.start("n1", "");
    let follow = format!("logs -f -h {}", node.address());
    let remote = laptop.spawn("logs", &mut laptop.command(server_binary(), follow));
    let await_starts = |count| {
        until("every start is shown once", || {
            (remote.output().matches(": ready ").count() == count).then_some(())
        });
    };
    await_starts(1);
    node.stop();
    world.server("logs n1").failed(3, "journalctl");
    world.server("restart n1").ok();
    await_starts(2);

    world.server("stop n1").ok();
    assert_contains(&world.server("logs n1").ok(), ": ready ");
    let last = world.server("logs n1 -n 1 --json").json();
    assert_contains(last["line"].as_str().unwrap(), "stopped");
    world.file("data-n1/server.log", b"\x1b[2J\n");
    assert_eq!(world.server("logs n1").ok(), "\\u001b[2J\n");
}

#[test]
fn remove_with_a_short_timeout_reports_the_lost_quorum() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[1].kill();
    nodes[2].kill();
    until("the node reports the cause in time", || {
        let error = world.server("remove n3 --yes --timeout 1s").stderr;
        assert!(!error.contains("error[unreachable]"), "{error}");
        error.contains("error[no_quorum]").then_some(())
    });
}
