//! Wrong clocks neither select the wrong revision nor delete anything.

use std::path::Path;

use hstore_harness::clock::compile_shim;
use hstore_harness::world::*;

use crate::clock::{shift, shifted};
use crate::point_in_time::{now_us, restore, to_time};

const YEAR_S: i64 = 365 * 86_400;

pub(crate) fn launch(world: &World, library: &Path, name: &str, shift_s: i64, args: &str) -> Node {
    let command = shifted(world, library, world.command(server_binary(), ""), shift_s);
    world.launch_with(name, command, args).ready()
}

/// Writes a value, and returns a true time at which it was current.
pub(crate) fn put(node: &Node, value: &'static str) -> u64 {
    node.put("k", value);
    // A node with a wrong clock knows the cluster's time only to within a round trip.
    let time_us = now_us() + 200_000;
    wait_for("the time has passed", || now_us() > time_us + 200_000);
    time_us
}

pub(crate) fn get_at(node: &Node, time_us: u64) -> CommandOutput {
    node.cli(format!(
        "get k --rev @{}.{:06}",
        time_us / 1_000_000,
        time_us % 1_000_000
    ))
}

fn await_finding(node: &Node, text: &str) {
    wait_for(text, || node.cli("doctor").stdout.contains(text));
}

pub(crate) fn await_cluster_time(world: &World, node: &Node) {
    wait_for("the newest cluster version", || {
        let status = world.server(format!("-h {} upgrade status --json", node.address()));
        status.code == 0 && status.json()["cluster_version"] == 7
    });
}

#[test]
fn wrong_leader_affects_no_time() {
    require!(probe("curl --version"));
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let leader = launch(&world, &library, "n1", 0, "start");
    let others = ["n2", "n3"].map(|name| world.join(name, &leader, ""));
    leader.await_voters(3);
    enable_backup(&world, &leader);
    let mut moments = vec![(put(&leader, "first"), "first")];
    wait_for("the history spans a second", || {
        now_us() > moments[0].0 + 1_000_000
    });
    for (shift_s, value, finding) in [
        (2 * YEAR_S, "fast", "ahead of"),
        (-18_000, "slow", "behind"),
    ] {
        shift(&world, shift_s);
        moments.push((put(&leader, value), value));
        let url = format!("http://{}/read/k", leader.address());
        let head = world.run(&mut world.command("curl", &["-si", &url])).ok();
        let date = head.lines().find_map(|it| it.strip_prefix("date: "));
        // A date from the wrong clock would lie outside the history.
        let at_date = leader.cli(&["get", "k", "--rev", date.unwrap()]);
        at_date.stderr_has("selects rev");
        await_finding(&others[0], &format!("{finding} the cluster's time"));
        leader.cli(&["compact", "1h ago"]).failed(1, "compacted");
    }
    await_archived(&world, leader.put("k", "last"));
    for (index, (time_us, value)) in moments.into_iter().enumerate() {
        for node in [&leader, &others[1]] {
            let output = get_at(node, time_us);
            output.stderr_has(&format!("selects rev {}, written at", index + 2));
            assert_eq!(output.ok().trim(), value);
        }
        assert_eq!(restore(&world, value, &to_time(time_us)).get("k"), value);
    }
}

#[test]
fn time_recovers_on_a_single_node_and_doubtful_times_are_refused() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let node = launch(&world, &library, "n1", 0, "start");
    await_cluster_time(&world, &node);
    enable_backup(&world, &node);
    let before = put(&node, "before");
    shift(&world, 2 * YEAR_S);
    let during = put(&node, "during");
    node.cli(&["compact", "1h ago"])
        .failed(2, "the candidates are");
    shift(&world, 0);
    let after = put(&node, "after");
    await_archived(&world, node.put("k", "last"));
    await_finding(&node, "revision 3 may have been dated by a clock that was");
    for (time_us, value) in [(before, "before"), (after, "after")] {
        assert_eq!(get_at(&node, time_us).ok().trim(), value);
        assert_eq!(restore(&world, value, &to_time(time_us)).get("k"), value);
    }
    // Refusing is allowed, but a wrong value is not.
    let output = get_at(&node, during);
    assert!(output.stdout == "during\n" || output.stderr.contains("revisions 2 to 3"));
}

#[test]
fn step_during_downtime_compacts_nothing() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let mut node = launch(&world, &library, "n1", 0, "start");
    await_cluster_time(&world, &node);
    node.put("k", "old");
    node.put("k", "new");
    node.stop();
    let node = launch(&world, &library, "n1", 7200, "start");
    node.cli(&["compact", "1h ago"]).failed(1, "running time");
    assert_eq!(node.cli("get k --rev 2").ok(), "old\n");
}

#[test]
fn backups_of_predecessors_are_reported_followed_and_pruned() {
    let world = World::new();
    let mut first = world.start("n1", "");
    enable_backup(&world, &first);
    await_archived(&world, first.put("k", "first"));
    let first_id = format!("{:016x}", first.etcd_status().header.unwrap().cluster_id);
    let prune = format!("backup prune archive --yes --source-cluster {first_id}");
    world.server(&prune[..]).stderr_has("is still writing");
    first.stop();
    world.server("recover --data data-n1 --yes").ok();
    let mut second = world.start("n1", "");
    second.put("k", "second");
    await_finding(&second, &first_id);
    second.stop();

    let mut third = restore(&world, "n2", "");
    assert_eq!(third.get("k"), "second");
    assert!(!third.cli("config list").ok().contains("restored-from"));
    enable_backup(&world, &third);
    third.put("k", "third");
    let replaced = || {
        world
            .server("backup list archive")
            .stderr
            .matches("was replaced by")
            .count()
    };
    wait_for("both predecessors are listed", || replaced() == 2);
    third.stop();
    world
        .server("backup prune archive")
        .failed(2, "confirmation");
    world.server("backup prune archive --dry-run").ok();
    assert_eq!(replaced(), 2);
    world.server("backup prune archive --yes").ok();
    assert!(
        files_under(&world.path("archive"))
            .iter()
            .all(|it| !it.to_string_lossy().contains(&first_id))
    );
    assert_eq!(restore(&world, "n3", "").get("k"), "third");
}

#[test]
fn copy_of_a_running_cluster_never_becomes_its_successor() {
    let world = World::new();
    let mut original = world.start("n1", "");
    enable_backup(&world, &original);
    let mut copy = restore(&world, "copy", "");
    await_archived(&world, original.put("k", "later"));
    let list = || world.server("backup list archive --json").json();
    let end = list()["clusters"][0]["ranges"][0]["last"]["time"].clone();
    wait_for("the original writes a head", || {
        list()["clusters"][0]["ranges"][0]["last"]["time"] != end
    });
    original.kill();
    enable_backup(&world, &copy);
    let has_marker = || {
        files_under(&world.path("archive"))
            .iter()
            .any(|it| it.ends_with("predecessors"))
    };
    wait_for("the copy has archived", || {
        has_marker()
            && list()["clusters"]
                .as_array()
                .unwrap()
                .iter()
                .all(|it| it["ranges"][0].is_object())
    });
    let only_in_copy = [copy.put("k", "scratch"), copy.put("k", "scratch")][1];
    wait_for("the copy has archived its writes", || {
        let clusters = list()["clusters"].as_array().unwrap().clone();
        clusters
            .iter()
            .any(|it| it["ranges"][0]["last"]["revision"] == only_in_copy)
    });
    copy.stop();
    for point in [String::new(), format!("--to-revision {only_in_copy}")] {
        let output = world.server(format!("restore archive --data data-r {point}"));
        output.stderr_has("several_clusters");
    }
    assert_contains(
        &world.server("backup prune archive --yes").ok(),
        "no backup of a replaced",
    );
}

#[test]
fn backup_of_a_running_cluster_is_not_pruned_while_it_is_off() {
    let world = World::new();
    let original = world.start("n1", "");
    enable_backup(&world, &original);
    await_archived(&world, original.put("k", "first"));
    original.cli("config set backup off").ok();
    let copy = restore(&world, "copy", "");
    enable_backup(&world, &copy);
    wait_for("the copy looks like a successor", || {
        let list = world.server("backup list archive");
        list.stderr.contains("was replaced by")
    });
    let output = world.server("backup prune archive --yes");
    output.failed(4, "is still running");
}

#[test]
fn leader_with_a_wrong_clock_hands_over_if_its_backup_fails() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let leader = launch(&world, &library, "n1", 0, "start");
    let others = ["n2", "n3"].map(|name| world.join(name, &leader, ""));
    leader.await_voters(3);
    let location = world.file("file", b"").join("backup");
    leader.cli(format!("config set backup {}", location.display()));
    await_finding(&leader, "backup_failing");
    assert!(leader.is_leader());
    shift(&world, 7200);
    wait_for("a voter with a right clock leads", || {
        others.iter().any(Node::is_leader)
    });
    assert_contains(&leader.output(), "this host's clock is wrong");
}
