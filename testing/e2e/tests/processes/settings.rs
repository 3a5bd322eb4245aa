//! Runtime settings apply on every node and survive restarts and snapshots. Invalid values are
//! rejected.

use hstore_harness::world::{
    CommandOutput, Node, World, assert_code, noise, parse_json, restart_all, server_binary, until,
    wait_for,
};
use tonic::Code;

use crate::catch_up::{SMALL_LOG, purge_beyond};

fn config(world: &World, line: &str) -> CommandOutput {
    world.server(format!("--output json config {line}"))
}

/// Returns the effective value and origin of a setting on `node`.
fn effective(world: &World, key: &str, node: &str) -> (String, String) {
    let out = config(world, &format!("get {key} --node {node}")).ok();
    let setting = parse_json(&out);
    let field = |name: &str| setting[name].as_str().expect("a string").to_owned();
    (field("value"), field("origin"))
}

#[track_caller]
fn await_setting(world: &World, key: &str, value: &str, origin: &str) {
    for node in ["n1", "n2", "n3"] {
        wait_for(&format!("{key} is {value} at {node}"), || {
            let actual = effective(world, key, node);
            actual == (value.to_owned(), origin.to_owned())
        });
    }
}

/// Returns the name and voter status of each member, as seen by `node`.
fn members(node: &Node) -> Option<Vec<(String, bool)>> {
    let rows = node.members()?.into_iter();
    let rows = rows.map(|row| Some((row.member?.name, row.voter)));
    let mut rows: Vec<_> = rows.collect::<Option<_>>()?;
    rows.sort();
    Some(rows)
}

#[track_caller]
fn await_members(nodes: &[Node], expected: &[(&str, bool)]) {
    let mut expected: Vec<_> = expected
        .iter()
        .map(|(name, voter)| ((*name).to_owned(), *voter))
        .collect();
    expected.sort();
    for node in nodes {
        until(&format!("{} sees {expected:?}", node.name), || {
            (members(node)? == expected).then_some(())
        });
    }
}

#[test]
fn settings_apply_on_all_nodes_without_restart() {
    let world = World::new();
    let nodes = world.cluster(3, "");

    // Enable debug logging for the cluster, with an override for one node.
    assert!(nodes.iter().all(|node| !node.output().contains("DEBUG")));
    config(&world, "set log-level debug").ok();
    config(&world, "set log-level warn --node n2").ok();
    for node in [&nodes[0], &nodes[2]] {
        until(&format!("{} logs at debug level", node.name), || {
            nodes[0].kv().put("a", "1").ok()?;
            node.output().contains("DEBUG").then_some(())
        });
    }
    assert_eq!(
        effective(&world, "log-level", "n2").1,
        "cluster, for this node"
    );
    config(&world, "unset log-level").ok();
    config(&world, "unset log-level --node n2").ok();
    await_setting(&world, "log-level", "info", "default");

    config(&world, "set cache-bytes 3MiB").ok();
    for node in &nodes {
        until("the cache is resized", || {
            let capacity = node.status()?.store?.cache_capacity_bytes;
            (capacity == 3 << 20).then_some(())
        });
    }

    // Auto-compaction removes old history on every node.
    let mut kv = nodes[1].kv();
    for n in 0..100 {
        kv.put("counted", n.to_string()).unwrap();
    }
    config(&world, "set auto-compaction").failed(2, "error");
    world
        .server(&["config", "set", "auto-compaction", "10 revisions"])
        .ok();
    for node in &nodes {
        until("old history is gone", || {
            (node.status()?.store?.compacted_revision > 50).then_some(())
        });
    }

    config(&world, "set heartbeat 50ms").ok();
    await_setting(&world, "heartbeat", "50ms", "cluster");
    nodes[0].await_voters(3);
}

#[test]
fn setting_a_quota_stops_writes_and_disabling_it_resumes_them() {
    let world = World::new();
    let nodes = world.cluster(3, "");
    config(&world, "set quota-bytes 2MiB").ok();
    let mut kv = nodes[0].kv();
    // Compressible values would take almost no space once they are flushed.
    for n in 0..3 {
        if let Err(error) = kv.put(format!("big/{n}"), noise(n, 1 << 20)) {
            assert_code(&error, Code::ResourceExhausted, "no_space");
        }
    }
    let error = until("writes are rejected", || kv.put("small", "1").err());
    assert_code(&error, Code::ResourceExhausted, "no_space");
    // Settings can change while other writes are rejected.
    config(&world, "set quota-bytes 1MiB").failed(2, "invalid_config");
    config(&world, "set quota-bytes off").ok();
    until("writes resume", || kv.put("after", "1").ok().map(|_| ()));
}

#[test]
fn name_and_type_changes_survive_restart_with_old_flags() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    config(&world, "set name alpha --node n2").ok();
    await_members(&nodes, &[("n1", true), ("alpha", true), ("n3", true)]);
    // Commands accept the new name.
    assert_eq!(effective(&world, "name", "alpha").0, "alpha");
    config(&world, "set name n1 --node alpha").failed(2, "invalid_argument");

    config(&world, "set type learner --node n3").ok();
    await_members(&nodes, &[("n1", true), ("alpha", true), ("n3", false)]);
    // The leader can be demoted too.
    let leader = if nodes[0].is_leader() { "n1" } else { "alpha" };
    let one = leader == "alpha";
    let other = leader == "n1";
    config(&world, &format!("set type learner --node {leader}")).ok();
    await_members(&nodes, &[("n1", one), ("alpha", other), ("n3", false)]);
    let last = if one { "n1" } else { "alpha" };
    config(&world, &format!("set type learner --node {last}"))
        .failed(4, "too_few_started")
        .stderr_has("last voter");
    config(&world, &format!("set type voter --node {leader}")).ok();
    await_members(&nodes, &[("n1", true), ("alpha", true), ("n3", false)]);

    // Restart with the original flags. The cluster settings take precedence.
    for node in &mut nodes {
        node.stop();
        node.restart();
    }
    await_members(&nodes, &[("n1", true), ("alpha", true), ("n3", false)]);
    config(&world, "set type voter --node n3").ok();
    await_members(&nodes, &[("n1", true), ("alpha", true), ("n3", true)]);
    // Removing a member removes its settings.
    world.server("remove n3 --yes").ok();
    until("the settings of n3 are removed", || {
        let out = config(&world, "get").ok();
        let all: serde_json::Value = serde_json::from_str(&out).ok()?;
        let mut nodes = all["settings"].as_array()?.iter().map(|row| &row["node"]);
        nodes
            .all(|node| *node == "n1" || *node == "alpha")
            .then_some(())
    });
}

#[test]
fn settings_survive_snapshot_install_and_cluster_crash() {
    let world = World::new();
    let mut nodes = world.cluster(3, SMALL_LOG);
    let mut lagging = nodes.pop().expect("three nodes");
    let before = lagging.status().and_then(|status| status.log);
    let before = before.expect("the node responds").last_index;
    lagging.kill();
    config(&world, "set cache-bytes 5MiB").ok();
    config(&world, "set log-level debug --node n3").ok();
    purge_beyond(&nodes, before);
    lagging.restart();
    nodes.push(lagging);
    nodes[0].await_voters(3);
    await_setting(&world, "cache-bytes", "5MiB", "cluster");
    nodes[2].process.await_output("DEBUG");
    nodes.iter_mut().for_each(Node::kill);
    restart_all(&mut nodes);
    nodes[0].await_voters(3);
    await_setting(&world, "cache-bytes", "5MiB", "cluster");
    assert_eq!(effective(&world, "log-level", "n3").0, "debug");
}

#[test]
fn invalid_and_conflicting_changes_are_rejected() {
    let world = World::new();
    let _node = world.start("n1", "--cache-bytes 8MiB");
    for (line, reason) in [
        ("set colour red", "there is no setting"),
        ("set listen 1.2.3.4", "a different --listen"),
        ("set cache-bytes 1TiB", "memory"),
        ("set heartbeat 300ms", "election timeout"),
        ("set name n1", "specify a node"),
    ] {
        let rejected = config(&world, line);
        rejected.failed(2, "invalid_config").stderr_has(reason);
    }
    config(&world, "set name x --node nobody")
        .failed(3, "node_not_found")
        .stderr_has("n1");
    config(&world, "set type learner --node n1").failed(4, "too_few_started");
    config(&world, "set log-level info --if-version 0").ok();
    config(&world, "set log-level warn --if-version 0")
        .failed(4, "conflict")
        .stderr_has("version 1");
    assert_eq!(effective(&world, "log-level", "n1").0, "info");
    // `config print` shows a running node's settings and their origins as a settings file.
    let printed = world.server("config print --origin --node n1").ok();
    for (line, origin) in [
        ("cache-bytes = \"8MiB\"", "# flag"),
        ("log-level = \"info\"", "# cluster"),
        ("election = \"400ms\"", "# default"),
    ] {
        let found = printed.lines().find(|printed| printed.starts_with(line));
        assert!(
            found.is_some_and(|found| found.ends_with(origin)),
            "{line}: {printed}"
        );
    }
    let table = world.server("config get").ok();
    assert!(
        table.contains("log-level") && table.contains("version 1"),
        "{table}"
    );
}

#[test]
fn default_timing_is_printed_as_comments() {
    let world = World::new();
    let mut command = world.command(server_binary(), "");
    command.env_remove("HSTORE_HEARTBEAT");
    let _node = world.launch_with("n1", command, "start").ready();
    let printed = world.server("config print --node n1").ok();
    for line in ["\n# heartbeat = ", "\n# election = "] {
        assert!(printed.contains(line), "{printed}");
    }
}
