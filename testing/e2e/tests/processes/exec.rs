//! `exec` passes keys as variables, and ends its program only for valid new ones.

use std::fs;

use hstore_harness::world::{Node, Process, Signal, World, assert_contains, wait_for};

fn spawn(world: &World, node: &Node, args: &str, script: &str) -> Process {
    let mut command = node.cli_command(format!("{args} -- sh -c"));
    world.spawn("exec", command.arg(script))
}

#[test]
fn later_prefix_wins_and_exit_code_passes_through() {
    let world = World::new();
    let node = world.start("n1", "");
    for (key, value) in [
        ("base/", ""),
        ("base/db/host", "db1"),
        ("base/motd", "$(a)\nb\n"),
        ("prod/DB_HOST", "db2\n"),
    ] {
        node.put(key, value);
    }
    let mut process = spawn(
        &world,
        &node,
        "exec base/ prod/",
        "printf '[%s]' \"$DB_HOST\" \"$motd\"; exit 7",
    );
    assert_eq!(process.await_exit(), 7);
    assert_eq!(process.output(), "[db2][$(a)\nb\n]");
    let mut printing = node.cli_command("exec base/ -- printenv HSTORE_PASSWORD");
    assert_eq!(
        world.run(printing.env("HSTORE_PASSWORD", "secret")).ok(),
        "\n"
    );
    assert_eq!(node.cli("exec base/ -- no-such-program").code, 127);
}

#[test]
fn doubtful_keys_are_refused_until_they_are_allowed() {
    let world = World::new();
    let node = world.start("n1", "");
    for key in ["a/db-host", "a/db/host", "b/ld/preload", "c/PATH", "ok/a"] {
        node.put(key, "/bin:/usr/bin");
    }
    for (prefix, option) in [
        ("a/", "--allow DB_HOST"),
        ("b/", "--allow LD_PRELOAD"),
        ("c/", "--allow PATH"),
        ("ok/ typo/", "--allow-empty"),
    ] {
        node.cli(format!("exec {prefix} -- touch ran"))
            .failed(2, "invalid_argument")
            .stderr_has(option);
        assert!(!world.path("ran").exists());
        node.cli(format!("exec {prefix} {option} -- true")).ok();
    }
    node.cli("exec a -- true").failed(2, "separator");
    node.put("d/binary", &b"a\0"[..]);
    node.cli("exec d/ -- true").failed(2, "zero byte");
}

#[test]
fn restart_needs_other_values_that_are_valid() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.put("app/V", "1");
    let script = "trap 'echo hup' HUP; trap 'echo stop$V; exit 9' TERM; echo start$V; while :; do sleep 0.05; done";
    let mut process = spawn(&world, &node, "exec app/ --restart --jitter 50ms", script);
    process.await_output("start1");
    process.signal(Signal::HUP).unwrap();
    process.await_output("hup");
    node.put("app/LD_PRELOAD", "evil.so");
    process.await_output("is rejected");
    node.cli("delete app/LD_PRELOAD").ok();
    node.kill();
    process.await_output("retrying");
    node.restart();
    node.put("app/V", "2");
    process.await_output("start2");
    process.signal(Signal::TERM).unwrap();
    assert_eq!(process.await_exit(), 9);
    let output = process.output();
    let events: Vec<_> = output.lines().filter(|it| it.starts_with("st")).collect();
    assert_eq!(events, ["start1", "stop1", "start2", "stop2"]);
}

#[test]
fn termination_during_a_restart_starts_nothing() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/V", "1");
    let script = "trap 'echo draining' TERM; echo start$V; until [ -e done ]; do sleep 0.05; done";
    let mut process = spawn(&world, &node, "exec app/ --restart", script);
    process.await_output("start1");
    node.put("app/V", "2");
    process.await_output("draining");
    process.signal(Signal::TERM).unwrap();
    world.file("done", b"");
    assert_eq!(process.await_exit(), 130);
    assert!(!process.output().contains("start2"));
}

#[test]
fn elected_command_runs_while_it_leads() {
    let world = World::new();
    let node = world.start("n1", "");
    let script = "echo $HSTORE_ELECT_KEY > part; mv part key; exec sleep 600";
    let mut process = spawn(&world, &node, "elect boss host-a", script);
    wait_for("the command runs", || world.path("key").exists());
    let key = fs::read_to_string(world.path("key")).unwrap();
    assert_eq!(node.get(key.trim()), "host-a");
    node.cli(format!("delete {}", key.trim())).ok();
    assert_eq!(process.await_exit(), 4);
    assert_contains(&process.output(), "election_lost");
    assert_eq!(node.cli("elect boss host-b -- false").code, 1);
}
