//! The time and the author of each revision.

use hstore_harness::clock::compile_shim;
use hstore_harness::world::*;
use serde_json::Value;

use crate::clock::shifted;

/// Returns the changes under `app/`, oldest first.
fn changes(node: &Node) -> Vec<Value> {
    let output = node
        .cli_as("app", "history app/ --prefix --json --timeout 30s")
        .ok();
    output.lines().rev().map(parse_json).collect()
}

#[test]
fn stamps_are_equal_on_all_members_and_survive_restarts_backups_and_compaction() {
    let world = World::new();
    let mut nodes = world.cluster(3, "--snapshot-log-bytes 64KiB");
    nodes[0].put("app/anonymous", "v");
    nodes[0].enable_auth();
    nodes[2].kill();
    nodes[1].cli_as("app", "set app/kept v").ok();
    nodes[0].cli_as("root", "set app/leased v --ttl 1").ok();
    let expected = until("the lease ends", || {
        Some(changes(&nodes[0])).filter(|it| it.len() == 4)
    });
    let field = |name: &str| {
        expected
            .iter()
            .map(|it| it[name].as_str())
            .collect::<Vec<_>>()
    };
    assert_eq!(field("user"), [None, Some("app"), Some("root"), None]);
    assert!(field("time")[0].is_some() && field("time").is_sorted());
    assert!(expected[3]["lease_ended"] == true && expected[2]["lease_ended"].is_null());
    nodes[0]
        .cli_as("idle", "history app/kept")
        .stderr_has("permission_denied");

    nodes[0].cli_as("root", "bench --ops 2000 --reads 0").ok();
    nodes[0].stop();
    nodes[1].kill();
    restart_all(&mut nodes);
    nodes[0].cli_as("root", "snapshot save saved").ok();
    world
        .server("restore saved --data-dir data-r1 --name r1")
        .ok();
    nodes.push(world.start("r1", ""));
    for node in &nodes {
        assert_eq!(changes(node), expected);
    }
    nodes[0].cli_as("root", "compact 100").ok();
    let kept = &nodes[2].cli_as("app", "history app/kept --json").json()["records"][0];
    assert!(kept["time"] == expected[1]["time"] && kept["user"] == "app");
}

#[test]
fn commands_take_a_time_and_name_the_oldest_one() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    let launch = |seconds| {
        world
            .launch_with(
                "n1",
                shifted(
                    &world,
                    &library,
                    world.command(server_binary(), ""),
                    seconds,
                ),
                "start",
            )
            .ready()
    };
    let mut node = launch(-3600);
    node.put("k", "old");
    node.stop();
    let node = launch(0);
    node.put("k", "new");
    let newest = |node: &Node| {
        node.cli("history k --json").json()["records"][0]["time"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let time = newest(&node);
    assert_eq!(node.cli(format!("get k --rev {time}")).ok(), "new\n");
    assert_eq!(
        node.cli(format!("history k --before {time} -o raw")).ok(),
        "2\t1\told\n"
    );
    let since = |past: &str| {
        node.cli(&["history", "k", "--since", past, "-o", "raw"])
            .ok()
    };
    assert_eq!([since(&time), since("3")], ["3\t2\tnew\n"; 2]);
    assert_eq!(since("1w ago").lines().count(), 2);
    let of_prefix = node.cli("history k --prefix --since 3").ok();
    assert!(of_prefix.contains("new") && !of_prefix.contains("old"));

    for [command, flag, output] in [
        ["get", "--rev", "old"],
        ["export", "--rev", "old"],
        ["diff", "--from", "-old"],
        ["revert", "--to", "1 updated"],
    ] {
        assert_contains(&node.cli(&[command, "k", flag, "10m ago"]).ok(), output);
    }
    node.cli("compact 3").ok();
    for outside in ["10m ago", "2100-01-01T00:00:00Z"] {
        node.cli(&["get", "k", "--rev", outside]).failed(1, &time);
    }
}

#[test]
fn date_passes_as_unchanged_only_if_no_write_fell_into_its_second() {
    let world = World::new();
    let node = world.start("n1", "");
    let date_of = |name: &str| {
        let url = format!("http://{}/read/k", node.address());
        let head = world.run(&mut world.command("curl", &["-si", &url])).ok();
        let value = head.lines().find_map(|it| it.strip_prefix(name));
        value.map(str::to_owned)
    };
    let send = |method: &str, path: &str, header: &str, date: &str| {
        let url = format!("http://{}{path}", node.address());
        let header = format!("{header}: {date}");
        let args = [
            "-s",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "-X",
            method,
            "-H",
            &header,
            &url,
        ];
        world.run(&mut world.command("curl", &args)).ok()
    };
    require!(probe("curl --version"));
    let modified = until("revisions have dates", || {
        if node.cli("history k --json").stdout.contains("time") {
            return date_of("last-modified: ");
        }
        node.put("k", "first");
        None
    });
    assert_eq!(
        send("GET", "/read/k", "If-Modified-Since", &modified),
        "304"
    );
    let now = date_of("date: ").unwrap();
    assert_eq!(
        send("PUT", "/write/k", "If-Unmodified-Since", &modified),
        "200"
    );
    for date in [&modified, &now] {
        assert_eq!(send("GET", "/read/k", "If-Modified-Since", date), "200");
        assert_eq!(send("PUT", "/write/k", "If-Unmodified-Since", date), "412");
        assert_eq!(
            send("DELETE", "/delete/k", "If-Unmodified-Since", date),
            "412"
        );
    }
}
