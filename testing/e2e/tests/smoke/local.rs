//! `hstore-server local`, the first command of the README.

use std::fs;
use std::io::Write as _;
use std::process::Command;

use hstore_client::local::{Details, Registry};
use hstore_harness::world::{
    CommandOutput, DetachedGuard, Signal, World, assert_contains, closed_address, server_binary,
};
use rustix::process::{Pid, kill_process};

/// Returns a `local` command whose nodes choose free ports.
fn local(world: &World, flags: &str) -> Command {
    let mut command = world.command(server_binary(), format!("local {flags}"));
    command.env("HSTORE_LISTEN", "127.0.0.1:0");
    command.env("HSTORE_PEER_LISTEN", "127.0.0.1:0");
    command
}

fn script(world: &World, flags: &str, script: &str) -> CommandOutput {
    world.run_with_input(&mut local(world, flags), script)
}

fn running_names(world: &World) -> Vec<String> {
    world.running().into_iter().map(|node| node.name).collect()
}

#[test]
fn second_run_resumes_the_cluster_and_leaves_no_process() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let first = script(&world, "", "set greeting kept-value\n").ok();
    assert_eq!(first.matches("follower").count(), 2, "{first}");
    assert_eq!(running_names(&world), [""; 0]);

    let second = script(&world, "", "get greeting\n").ok();
    assert_contains(&second, "kept-value");
    assert_eq!(second.matches(" stopped").count(), 3, "{second}");
    assert_eq!(script(&world, "", "get absent\n").code, 3);
    assert_eq!(running_names(&world), [""; 0]);
}

#[test]
fn shell_kills_and_restarts_a_node() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let lines = "set a kept-value\nkill n1\nget a\nrestart n1\nSTOP n2\nget a\n";
    let output = script(&world, "", lines).ok();
    assert_contains(&output, "n1 killed");
    assert_eq!(output.matches("kept-value").count(), 2, "{output}");
    assert_eq!(running_names(&world), [""; 0]);
}

#[test]
fn shell_stops_only_the_nodes_that_it_started() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    world.run(&mut local(&world, "--detach --nodes 2")).ok();
    assert_eq!(running_names(&world), ["n1", "n2"]);
    assert_contains(&script(&world, "", "set a 1\n").ok(), "n3 stopped");
    assert_eq!(running_names(&world), ["n1", "n2"]);
}

#[test]
fn closing_the_terminal_stops_the_nodes() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let (stdin, mut keyboard) = std::io::pipe().unwrap();
    let mut shell = world.spawn("shell", local(&world, "--nodes 1").stdin(stdin));
    keyboard.write_all(b"set a 1\n").unwrap();
    shell.await_output("rev 2");
    shell.signal(Signal::HUP).unwrap();
    assert_eq!(shell.await_exit(), 0);
    assert_eq!(running_names(&world), [""; 0]);
}

#[test]
fn nodes_stop_even_if_the_shell_cannot_print() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let input = fs::File::open(world.file("script", b"get absent\n")).unwrap();
    let full = || fs::File::create("/dev/full").unwrap();
    let mut command = local(&world, "--nodes 1");
    let status = command.stdin(input).stdout(full()).stderr(full()).status();
    assert_eq!(status.unwrap().code(), Some(3));
    assert_eq!(running_names(&world), [""; 0]);
}

#[test]
fn deleted_cluster_is_forgotten_when_a_new_one_takes_its_directory() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    script(&world, "--nodes 1", "set a 1\n").ok();
    fs::remove_dir_all(world.path("hstore-data")).unwrap();
    world.run(&mut local(&world, "--nodes 1 --detach")).ok();
    assert_eq!(world.cli("get a").code, 3);
    let table = world.server("list").ok();
    assert_eq!(table.matches("n1 ").count(), 1, "{table}");
    world.server("kill n1").ok();
    world.server("restart n1").ok();
}

#[test]
fn deleted_node_reserves_no_port() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    script(&world, "--nodes 1 --data old", "").ok();
    fs::remove_dir_all(world.path("old")).unwrap();
    let output = script(&world, "--nodes 1", "");
    output.stderr_has("point etcdctl and curl to 127.0.0.1:");
    // Every record of a stopped node reserves its ports.
    assert_eq!(Registry::at(world.path("runtime")).known().len(), 1);
}

#[test]
fn stopped_node_that_reserves_the_default_port_is_named() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    script(&world, "--nodes 1 --data old", "").ok();
    let registry = Registry::at(world.path("runtime"));
    let mut stopped = registry.known().remove(0);
    stopped.client_address = "127.0.0.1:2379".to_owned();
    registry.publish(&stopped, Details::default()).unwrap();
    script(&world, "--nodes 1", "").stderr_has("old/n1 reserves that port");
}

#[test]
fn running_node_without_its_directory_is_reported_and_left_alone() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    world.run(&mut local(&world, "--nodes 1 --detach")).ok();
    // A node that is not paused exits as soon as it fails to write a file in its directory.
    let pid = Pid::from_raw(world.running()[0].pid.cast_signed()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    fs::rename(world.path("hstore-data"), world.path("trash")).unwrap();
    let output = script(&world, "", "");
    output.failed(4, "conflict").stderr_has("stop --all");
    assert!(!world.path("hstore-data").exists());
    assert_eq!(running_names(&world), ["n1"]);
}

#[test]
fn no_node_is_added_without_a_quorum() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    script(&world, "--nodes 2", "").ok();
    let data = world.path("hstore-data/local/n1");
    fs::remove_dir_all(&data).unwrap();
    script(&world, "--nodes 2", "").stderr_has("have no quorum");
    assert!(!data.exists());
    assert_eq!(running_names(&world), [""; 0]);
}

#[test]
fn damaged_node_is_reported_and_never_replaced_by_a_new_cluster() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    script(&world, "--nodes 1", "set a 1\n").ok();
    let data = world.path("hstore-data/local/n1");
    let output = script(&world, &format!("--data {}", data.display()), "");
    output.failed(4, "conflict").stderr_has("single node");

    for name in ["identity", "wal/identity"] {
        fs::write(data.join(name), "damaged").unwrap();
    }
    let output = script(&world, "", "get a\n");
    assert_ne!(output.code, 0, "{output:?}");
    output.stderr_has("local/n1");
    assert!(!world.path("hstore-data/local/n2").exists());
}

#[test]
fn seeds_in_the_environment_do_not_make_it_wait() {
    let world = World::new();
    let mut command = local(&world, "--nodes 1");
    command.env("HSTORE_SEEDS", closed_address());
    assert_contains(
        &world
            .run_with_input(&mut command, "set k stored\nget k\n")
            .ok(),
        "stored",
    );
}
