//! Nodes that return after falling behind the purged log, losing their data or an interrupted join.

use std::time::Duration;

use bytes::Bytes;
use hstore_harness::world::{Node, World, assert_contains, members, poll, until, wait_for};
use hstore_links::{Addresses, LinkFault, Proxy, between};
use tokio::runtime::Runtime;

/// Flags that trigger frequent snapshots.
pub(crate) const SMALL_LOG: &str = "--snapshot-log-bytes 1MiB";

/// Writes until all `nodes` have purged their logs beyond `index`.
pub(crate) fn purge_beyond(nodes: &[Node], index: u64) {
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    let mut kv = nodes[0].kv();
    // Few enough keys to fit in one range response.
    let mut keys = (0..40).cycle();
    let purged = poll("the logs are purged", Duration::from_mins(2), || {
        for n in keys.by_ref().take(20) {
            kv.put(format!("big/{n:03}"), value.clone()).unwrap();
        }
        let purged = |node: &Node| Some(node.status()?.log?.purged_index);
        nodes
            .iter()
            .all(|node| purged(node) > Some(index))
            .then_some(())
    });
    purged.unwrap();
}

#[test]
fn follower_behind_the_purged_log_catches_up_by_snapshot() {
    let world = World::new();
    let mut nodes = world.cluster(3, SMALL_LOG);
    let mut lagging = nodes.pop().expect("three nodes");
    let before = lagging.status().unwrap().log.unwrap().last_index;
    lagging.kill();
    purge_beyond(&nodes, before);
    nodes[0].put("last", "word");
    let restarted = world.start("n3", "");
    until("the follower has caught up", || {
        (restarted.kv().get_serializable("last").ok()? == Some(Bytes::from_static(b"word")))
            .then_some(())
    });
    nodes[0].await_voters(3);
    assert_eq!(restarted.scan(b""), nodes[0].scan(b""));
    assert_same_state(&[&nodes[0], &nodes[1], &restarted]);
}

/// Waits until all nodes have the same applied index, then compares their state hashes.
fn assert_same_state(nodes: &[&Node]) {
    let hashes = until("all nodes have the same applied index", || {
        let states: Option<Vec<_>> = nodes
            .iter()
            .map(|node| {
                let status = node.status()?;
                Some((status.log?.applied_index, status.store?.state_hash))
            })
            .collect();
        let states = states?;
        states
            .iter()
            .all(|(index, _)| *index == states[0].0)
            .then_some(states)
    });
    assert!(
        hashes.iter().all(|(_, hash)| *hash == hashes[0].1),
        "{hashes:?}"
    );
}

#[test]
fn wiped_node_rejoins_with_a_new_id() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].put("a", "1");
    let old = nodes[2].record().node_id;
    let mut wiped = nodes.pop().expect("three nodes");
    wiped.kill();
    std::fs::remove_dir_all(&wiped.data).unwrap();
    let first = nodes[0].address();
    world.server(format!("remove n3 --host {first} --yes")).ok();
    let restarted = world.join("n3", &nodes[0], "");
    nodes[0].await_voters(3);
    assert_ne!(restarted.record().node_id, old, "IDs are never reused");
    assert_eq!(restarted.get("a"), "1");
    // The new node counts toward the quorum.
    nodes[1].kill();
    until("writes with the new node and one other", || {
        restarted.kv().put("b", "2").ok()
    });
}

#[test]
fn removed_node_cannot_restart() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let mut removed = nodes.pop().expect("three nodes");
    removed.kill();
    let first = nodes[0].address();
    world.server(format!("remove n3 --host {first} --yes")).ok();
    let mut restarted = world.launch("n3", "start");
    let (code, output) = restarted.wait_exit();
    assert_eq!(code, 4, "{output}");
    assert_contains(&output, "node_removed");
    nodes[0].put("a", "1");
}

#[test]
fn an_interrupted_join_resumes() {
    let world = World::new();
    let first = world.start("n1", "");
    let mut kv = first.kv();
    for n in 0..50 {
        kv.put(format!("k{n}"), vec![b'v'; 256 << 10]).unwrap();
    }
    let address = first.address();
    // Interrupt the join at several points, then let it complete.
    for pause_ms in [5, 40, 120, 300, 700] {
        let mut joining = world.launch("n2", format!("join {address}"));
        std::thread::sleep(Duration::from_millis(pause_ms));
        joining.kill();
    }
    let second = world.join("n2", &first, "");
    first.await_voters(2);
    assert_eq!(
        first.members().map(|rows| rows.len()),
        Some(2),
        "repeated attempts add only one member"
    );
    assert_eq!(second.scan(b""), first.scan(b""));
}

#[test]
fn a_member_whose_join_was_interrupted_starts_without_the_join_host() {
    let world = World::new();
    let mut first = world.start("n1", "");
    let mut second = world.join("n2", &first, "");
    first.await_voters(2);
    second.kill();
    // Simulate a crash after promotion to voter, but before the join is recorded as complete.
    let file = second.data.join("settings.toml");
    let recorded = std::fs::read_to_string(&file).expect("the settings are readable");
    let joining = format!("joining = [\"{}\"]\n{recorded}", first.address());
    std::fs::write(&file, joining).expect("the settings are writable");
    first.kill();
    let second = world.start("n2", "");
    let first = world.start("n1", "");
    first.await_voters(2);
    second.await_voters(2);
}

#[test]
fn promoted_node_serves_although_its_join_host_never_confirms_it() {
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let addresses = world.reserve("n1", || Addresses::take(1, true).unwrap());
    let added = runtime.block_on(async { proxy.add_node(1, &addresses) });
    added.unwrap();
    // Only the client port is behind the proxy. The delay keeps the confirmation back until the cut.
    let _founder = world.start("n1", &format!("--advertise-peer {}", addresses.peer));
    let delay = LinkFault::Delay(Duration::from_millis(100));
    proxy.links().add_rule(between(&[1], &[0]), delay);
    let joiner = world.launch("n2", format!("join {}", addresses.client_told));
    wait_for("the node is a learner", || {
        members(&addresses.client.to_string()).is_some_and(|it| it.len() == 2)
    });
    proxy.links().add_rule(between(&[1], &[0]), LinkFault::Cut);
    joiner.ready().put("key", "value");
}
