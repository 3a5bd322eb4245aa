//! A cluster forms, stops, resumes, survives kills, and is restored from a backup.

use hstore_harness::world::*;

/// Collects the node rows from any depth of the `list` output.
fn rows(list: &serde_json::Value) -> Vec<serde_json::Value> {
    match list {
        serde_json::Value::Array(items) => items.iter().flat_map(rows).collect(),
        serde_json::Value::Object(fields) if fields.contains_key("health") => vec![list.clone()],
        serde_json::Value::Object(fields) => fields.values().flat_map(rows).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn start_and_two_joins_form_three_voters() {
    let world = World::new();
    let first = world.start("n1", "");
    // Without a host, `join` discovers the local cluster.
    let second = world.launch("n2", "join").ready();
    let third = world.launch("n3", "join").ready();
    first.await_voters(3);
    for node in [&first, &second, &third] {
        let key = format!("by {}", node.name);
        node.kv()
            .put(key.clone(), "1")
            .expect("every node accepts writes");
        for other in [&first, &second, &third] {
            assert_eq!(other.get(&key), "1");
        }
    }
    let banner = first.output();
    for expected in ["(new)", "hstore-cli", "hstore-server join", "cluster id"] {
        assert!(banner.contains(expected), "missing {expected}: {banner}");
    }
    let table = world.server("list").ok();
    for expected in ["n1", "n2", "n3", "leader", "follower"] {
        assert_contains(&table, expected);
    }
    let address = third.address();
    let listed = rows(
        &world
            .server(format!("--output json list --host {address}"))
            .json(),
    );
    assert_eq!(listed.len(), 3, "{listed:?}");
}

#[test]
fn cluster_resumes_after_stop_all() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let mut kv = nodes[1].kv();
    for n in 0..100 {
        kv.put(format!("k{n}"), format!("{n}")).unwrap();
    }
    let before = nodes[1].scan(b"");
    let addresses = |node: &Node| (node.address(), node.record().peer_address.clone());
    let previous: Vec<_> = nodes.iter().map(addresses).collect();
    world.server("stop --all").ok();
    for node in &mut nodes {
        assert_eq!(node.wait_exit().0, 0);
    }
    restart_all(&mut nodes);
    nodes[0].await_voters(3);
    for (node, previous) in nodes.iter().zip(previous) {
        assert_eq!(addresses(node), previous);
        assert_eq!(node.scan(b""), before);
    }
}

#[test]
fn killed_leaders_and_killed_clusters_lose_no_acknowledged_write() {
    const WRITERS: usize = 4;
    /// Acknowledged writes that a round waits for, before and after the kill.
    const WRITES_PER_ROUND: u64 = 60;
    /// Each kind of kill happens twice, so that it also meets a recovered cluster. CI repeats them many
    /// more times with `cargo xtask chaos`.
    const ROUNDS: usize = 4;

    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    let journal = Journal::default();
    for round in 0..ROUNDS {
        let writers = Writers::start(&journal, &addresses, WRITERS);
        writers.await_writes(WRITES_PER_ROUND);
        if round % 2 == 0 {
            let leader = await_leader(&nodes);
            nodes[leader].kill();
            // The remaining nodes continue under the same load.
            writers.await_writes(WRITES_PER_ROUND);
            writers.stop();
            nodes[leader].restart();
        } else {
            nodes.iter_mut().for_each(Node::kill);
            writers.stop();
            restart_all(&mut nodes);
        }
        nodes[0].await_voters(3);
        for node in &nodes {
            let context = format!("{} in round {round}", node.name);
            // The first read may fail right after an election.
            let pairs = until("a read succeeds", || node.kv().scan(b"").ok());
            journal.check(&pairs, &context);
        }
    }
    assert!(journal.len() as u64 >= WRITES_PER_ROUND * ROUNDS as u64);
}

#[test]
fn restored_backup_forms_a_cluster_that_nodes_can_join() {
    let world = World::new();
    let nodes = world.cluster(3, "");
    let mut kv = nodes[0].kv();
    for n in 0..200 {
        kv.put(format!("key/{:02}", n % 50), noise(n, 300)).unwrap();
    }
    nodes[1].cli("delete key/07 --yes").ok();
    nodes[1].cli("lease grant 1h --id abc").ok();
    nodes[1].cli("set leased x --lease abc").ok();
    kv.compact(150).unwrap();
    nodes[1].cli("snapshot save saved").ok();
    let status = world.cli("snapshot status saved --output json").json();
    assert_eq!(status["keys"], 50);
    assert_eq!(status["leases"], 1);
    assert_eq!(status["compacted_revision"], 150);
    let before = nodes[1].dump();
    assert_eq!(before.len(), 50);
    drop(nodes);

    let output = world.server("restore saved --data-dir data-r1 --name r1 --output json");
    let output = output.json();
    assert_eq!(output["source_revision"], status["revision"]);
    let one = world.start("r1", "");
    let two = world.join("r2", &one, "");
    one.await_voters(2);
    for node in [&one, &two] {
        assert_eq!(node.dump(), before, "{}", node.name);
    }
    let lease = two.cli("lease show abc --output json").json();
    assert_eq!(lease["ttl"], 3600);
    assert_eq!(lease["keys"][0]["key"], "leased");
    assert!(lease["remaining"].as_u64().unwrap() > 3400, "{lease}");
    // Revisions continue after the gap, and history since the compaction is preserved.
    let next = two.put("next", "one");
    assert!(next > output["revision"].as_i64().unwrap());
    let old = one.cli("get key/00 --rev 152 --output json").json();
    assert_eq!(old["mod_revision"], 152);
    one.cli("get key/00 --rev 149").failed(1, "compacted");
}

#[test]
fn removed_member_is_refused_although_its_certificate_is_valid() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    nodes[2].stop();
    world.server("remove n3 --yes").ok();
    let (code, output) = world.launch("n3", "start").wait_exit();
    assert_ne!(code, 0, "{output}");
    assert_contains(&output, "node_removed");
}
