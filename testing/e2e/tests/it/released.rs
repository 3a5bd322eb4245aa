//! Data written by released versions opens with nothing missing.
//!
//! `tests/released/7bff71c.tar.xz` was written by that commit and must not be regenerated. It holds
//! a one-node cluster as a `stopped` and a `killed` data directory and as `backup.snap`, and the
//! expected `export.jsonl`. Its recorded addresses are on loopback, and the harness overrides them.

use serde_json::{Value, json};

use crate::harness::{World, probe, require, server_binary};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/7bff71c.tar.xz");

#[test]
fn a_cleanly_stopped_data_directory_opens() {
    assert_complete(&require!(unpack()), "stopped");
}

#[test]
fn the_data_directory_of_a_killed_node_opens() {
    assert_complete(&require!(unpack()), "killed");
}

#[test]
fn a_backup_restores() {
    let world = require!(unpack());
    world
        .server("restore backup.snap --data restored --name n0")
        .ok();
    assert_complete(&world, "restored");
}

#[test]
fn the_data_directory_of_a_killed_node_is_recovered() {
    // The namespace keeps `recover` from probing the recorded peer address on this host.
    require!(probe("unshare -rn true"));
    let world = require!(unpack());
    let mut recover = world.command("unshare", "-rn");
    recover.arg(server_binary());
    world
        .run(recover.args(["recover", "--data", "killed", "--yes"]))
        .ok();
    let node = world
        .launch_in("n0", &world.path("killed"), "start")
        .ready();
    let expected = std::fs::read_to_string(world.path("export.jsonl")).unwrap();
    let export = node.cli("--user root:pw export").ok();
    assert!(export.lines().eq(expected.lines()), "the export differs");
    let written = node.cli("--user root:pw --json set after recovery").json();
    assert_eq!(written["revision"], 1_000_000_024);
}

fn unpack() -> anyhow::Result<World> {
    probe("tar --version").and(probe("xz --version"))?;
    let world = World::new();
    world
        .run(&mut world.command("tar", &["--no-same-owner", "-xf", ARCHIVE]))
        .ok();
    for directory in ["stopped", "killed"] {
        let path = world.path(directory).join("settings.toml");
        let record: toml::Table = std::fs::read_to_string(path).unwrap().parse().unwrap();
        for key in ["client_address", "peer_address"] {
            assert!(record[key].as_str().unwrap().starts_with("127.0.0.1:"));
        }
    }
    Ok(world)
}

fn assert_complete(world: &World, directory: &str) {
    let node = world
        .launch_in("n0", &world.path(directory), "start")
        .ready();
    let query = |line: &str| node.cli(format!("--user root:pw --json {line}")).json();

    node.cli("get k").failed(6, "user_empty");
    assert_eq!(query("user show root")["roles"], json!(["root"]));

    let expected = std::fs::read_to_string(world.path("export.jsonl")).unwrap();
    let export = node.cli("--user root:pw export").ok();
    assert!(export.lines().eq(expected.lines()), "the export differs");

    let history = |key: &str, field: &str| -> Value {
        let response = query(&format!("history {key}"));
        let records = response["records"].as_array().unwrap().iter();
        records
            .map(|record| json!([record["mod_revision"], record[field]]))
            .collect()
    };
    assert_eq!(
        history("versioned", "value"),
        json!([[20, "second"], [19, "first"]])
    );
    assert_eq!(
        history("app/é7", "deleted"),
        json!([[21, true], [3, false]])
    );

    let lease = query("lease show 3617deb42fd5dea6");
    assert_eq!(lease["keys"], json!([{"key": "leased"}]));
    assert_eq!(lease["ttl"], 32_400_000);

    let setting = json!({"key": "cache-bytes", "origin": "cluster", "value": "32MiB"});
    assert_eq!(query("config get cache-bytes"), setting);
    assert_eq!(query("set after upgrade")["revision"], 24);
}
