//! A time is refused or marked where it is in doubt, and only there.

use std::path::Path;

use hstore_harness::clock::compile_shim;
use hstore_harness::world::*;

use crate::clock::shift;
use crate::cluster_time::{await_cluster_time, get_at, launch, put};
use crate::point_in_time::{now_us, restore, to_time};

const SECOND_US: u64 = 1_000_000;

fn await_time(time_us: u64) {
    wait_for("the time has passed", || now_us() > time_us);
}

/// Returns whether each record of `k` is marked, newest first. All interfaces must agree.
fn marks(node: &Node) -> Vec<bool> {
    let of_list = |list: &serde_json::Value| -> Vec<bool> {
        let records = list.as_array().unwrap().iter();
        records.map(|it| it["time_doubtful"] == true).collect()
    };
    let marks = of_list(&node.cli("history k --json").json()["records"]);
    for (route, field) in [("GET /history/k", "records"), ("GET /changes", "changes")] {
        let (_, body) = http(&node.address(), route, "");
        assert_eq!(of_list(&parse_json(&body)[field]), marks, "{route}");
    }
    for line in ["history k", "history k --prefix"] {
        let table = node.cli(line).ok();
        let rows = table.lines().filter(|it| !it.starts_with("REV"));
        let in_table: Vec<bool> = rows.map(|it| it.contains("Z (doubtful)")).collect();
        assert_eq!(in_table, marks, "{table}");
    }
    marks
}

#[test]
fn small_step_and_a_restart_leave_the_times_between_writes_selectable() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let mut node = launch(&world, &library, "n1", -2, "start");
    await_cluster_time(&world, &node);
    enable_backup(&world, &node);
    shift(&world, 0);
    let far = put(&node, "good") + 4 * SECOND_US;
    await_time(far + 4 * SECOND_US);
    let near_write = now_us() - 1000;
    node.put("k", "bad");
    node.stop();
    await_time(now_us() + 2 * SECOND_US);
    let node = launch(&world, &library, "n1", 0, "start");
    await_archived(&world, node.put("k", "last"));

    assert_eq!(get_at(&node, far).ok(), "good\n");
    assert_eq!(restore(&world, "r", &to_time(far)).get("k"), "good");
    assert_eq!(marks(&node), [false, true, true]);
    get_at(&node, near_write).failed(2, "the candidates are revisions 2 to 3");
}

#[test]
fn restart_without_a_step_leaves_no_doubt() {
    let world = World::new();
    let mut node = world.start("n1", "");
    await_cluster_time(&world, &node);
    let old = put(&node, "old");
    node.stop();
    await_time(now_us() + 2 * SECOND_US);
    node.restart();
    node.put("k", "new");
    assert_eq!(get_at(&node, old).ok(), "old\n");
    assert_eq!(marks(&node), [false, false]);
}

#[test]
fn local_time_needs_a_known_zone() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", "v");
    let get = |zone: &str, time: &str| {
        let mut command = node.cli_command(&["get", "k", "--rev", time]);
        world.run(command.env("TZ", zone))
    };
    let unknown = "the time zone of TZ=Asia/Tokio is unknown";
    get("Asia/Tokio", "2100-01-01 09:00").failed(2, unknown);
    get("Asia/Tokio", "09:00").failed(2, unknown);
    for zone in [
        "Asia",
        "zone.tab",
        "/dev/zero",
        "CEST",
        "+02:00",
        "CET-1CEST,M3.5.0",
    ] {
        get(zone, "09:00").failed(2, "is unknown on this host");
    }
    assert_eq!(get("Asia/Tokio", "0s ago").ok(), "v\n");
    let mut command = world.command(server_binary(), "restore archive --to-time 09:00");
    world
        .run(command.env("TZ", "Asia/Tokio"))
        .failed(2, unknown);

    // The error for a future time shows how it was read.
    let mut cases = vec![
        ("Asia/Tokio", "2100-01-01 09:00 +09:00"),
        ("UTC", "2100-01-01 00:00"),
        (":", "2100-01-01 00:00"),
        (":Etc/UTC", "2100-01-01 00:00"),
        ("<+0530>-5:30", "2100-01-01 05:30"),
        ("JST-9", "2100-01-01 09:00"),
        ("CET-1CEST,M3.5.0,M10.5.0/3", "2100-01-01 01:00"),
    ];
    if Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists() {
        cases.push(("Asia/Tokyo", "2100-01-01 09:00"));
        cases.push(("posix/Asia/Tokyo", "2100-01-01 09:00"));
    }
    for (zone, time) in cases {
        get(zone, time).stderr_has("2100-01-01T00:00:00.000Z is in the future");
    }
}
