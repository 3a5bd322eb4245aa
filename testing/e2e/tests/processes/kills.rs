//! Kills and stops nodes under load, and verifies every acknowledged write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hstore_client::{Client, ErrorCode, Expect, Read, Swap};
use hstore_core::id::Revision;
use hstore_harness::world::{
    Journal, Kv, Node, TIMEOUT, World, Writers, await_leader, runtime, server_binary,
};

const WRITERS: usize = 4;
/// Acknowledged writes that a round waits for, before and after the kill.
const WRITES_PER_ROUND: u64 = 60;

#[test]
fn node_with_lost_disk_rejoins_under_the_same_name() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[1].kill();
    std::fs::remove_dir_all(world.data("n2")).unwrap();
    nodes[1] = world.join("n2", &nodes[0], "");
    nodes[0].await_voters(3);
    let listed = nodes[0].cli("nodes -o json");
    assert_eq!(listed.ok().matches("\"n2\"").count(), 1);
}

#[test]
fn killed_single_node_loses_no_acknowledged_write() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let journal = Journal::default();
    for _ in 0..3 {
        let writers = Writers::start(&journal, &[node.address()], WRITERS);
        writers.await_writes(WRITES_PER_ROUND);
        node.kill();
        writers.stop();
        node.restart();
        journal.check(&node.scan(b""), "n1");
    }
}

/// Each restart after a crash creates a WAL segment, and the node keeps all segments open.
#[test]
fn node_raises_its_soft_open_file_limit() {
    let world = World::new();
    let mut command = world.command("sh", "");
    let limited = "ulimit -Sn 64 && exec \"$0\" \"$@\"";
    command.args(["-c", limited]).arg(server_binary());
    let node = world.launch_with("n1", command, "start").ready();
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.record().pid)).unwrap();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let columns: Vec<_> = line.unwrap().split_whitespace().collect();
    assert_eq!(
        columns[3], columns[4],
        "soft limit below hard limit: {limits}"
    );
}

#[test]
fn writes_continue_after_graceful_leader_stop() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let leader = await_leader(&nodes);
    let others: Vec<_> = (0..3)
        .filter(|n| *n != leader)
        .map(|n| nodes[n].address())
        .collect();
    let journal = Journal::default();
    let writers = Writers::start(&journal, &others, WRITERS);
    writers.await_writes(WRITES_PER_ROUND);
    nodes[leader].stop();
    writers.await_writes(WRITES_PER_ROUND);
    writers.stop();
    for address in &others {
        journal.check(&Kv::connect(address).scan(b"").unwrap(), address);
    }
}

#[test]
fn write_retried_during_failover_is_applied_once() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let counters: Vec<_> = (0..3)
        .map(|n| {
            let addresses = addresses.clone();
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || increment_loop(n, &addresses, &stop))
        })
        .collect();
    for _ in 0..4 {
        let leader = await_leader(&nodes);
        nodes[leader].kill();
        nodes[leader].restart();
        nodes[0].await_voters(3);
    }
    stop.store(true, Ordering::SeqCst);
    let mut succeeded = 0;
    let mut unknown = 0;
    for counter in counters {
        let (swaps, uncertain) = counter.join().expect("a counter does not panic");
        succeeded += swaps;
        unknown += uncertain;
    }
    let actual = nodes[0]
        .kv()
        .get("counter")
        .unwrap()
        .expect("the counter exists");
    let actual: u64 = std::str::from_utf8(&actual).unwrap().parse().unwrap();
    assert!(
        (succeeded..=succeeded + unknown).contains(&actual),
        "{succeeded} swaps succeeded and {unknown} are unknown, but the counter is {actual}"
    );
}

/// Increments a shared counter with compare-and-swap through `hstore-client` until `stop` is set.
/// Returns the number of successful swaps and the number with an unknown outcome.
fn increment_loop(number: usize, addresses: &[String], stop: &AtomicBool) -> (u64, u64) {
    runtime().block_on(async {
        let client = Client::connect(addresses)
            .unwrap()
            .with_timeout(TIMEOUT)
            .wait_for_ready();
        client.start_at(number);
        let mut succeeded = 0;
        let mut unknown = 0;
        while !stop.load(Ordering::SeqCst) {
            let current = match client.get("counter", Read::default()).await {
                Ok(response) => response.value,
                Err(_) => continue,
            };
            let (revision, value) = current.map_or((Revision(0), 0), |pair| {
                let text = std::str::from_utf8(&pair.value).unwrap().to_owned();
                (pair.mod_revision, text.parse::<u64>().unwrap())
            });
            let expect = Expect::Revision(revision);
            let new = (value + 1).to_string();
            match client.swap("counter", expect, new).await {
                Ok(response) if response.value == Swap::Done => succeeded += 1,
                Ok(_lost) => {}
                Err(error) if error.code() == ErrorCode::OutcomeUnknown => unknown += 1,
                Err(_rejected) => {}
            }
        }
        (succeeded, unknown)
    })
}
