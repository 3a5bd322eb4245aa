//! Simulates simultaneous power loss on all nodes. The file system is shut down without flushing
//! its journal and the processes are killed. After journal replay, every acknowledged write must be
//! present.
//!
//! The three data directories share one ext4 image on a loop device, so one shutdown affects all.

use hstore_harness::disk::{cut_power, probe_images};
use hstore_harness::world::{
    Disk, Journal, Node, World, Writers, probe, require, restart_all, server_binary, until,
};

/// Number of power losses. CI runs many more with `cargo xtask chaos`.
const ROUNDS: usize = 3;
const WRITERS: usize = 4;
/// Acknowledged writes before each power loss.
const WRITES_PER_ROUND: u64 = 60;
/// The image is sparse, so only written blocks use disk space.
const IMAGE_MIB: u64 = 3_000;

#[test]
fn power_loss_on_all_nodes_at_once_loses_no_acknowledged_write() {
    require!(probe_images());
    let world = World::new();
    let mut disk = Disk::image(world.dir(), "disk", IMAGE_MIB).unwrap();
    let start =
        |name: &str, line: &str| world.launch_in(name, &disk.path().join(name), line).ready();
    let first = start("n1", "start");
    let join = format!("join {}", first.address());
    let mut nodes = [first, start("n2", &join), start("n3", &join)];
    nodes[0].await_voters(3);
    let clients = nodes.each_ref().map(Node::address);
    let journal = Journal::default();
    for round in 0..=ROUNDS {
        for node in &nodes {
            let pairs = until("a read succeeds", || node.kv().scan(b"").ok());
            journal.check(&pairs, &format!("{} after {round} power losses", node.name));
        }
        if round == ROUNDS {
            break;
        }
        let writers = Writers::start(&journal, &clients, WRITERS);
        writers.await_writes(WRITES_PER_ROUND);
        cut_power(&[&disk]).unwrap();
        nodes.iter_mut().for_each(Node::kill);
        writers.stop();
        disk.unmount().unwrap();
        disk.mount().unwrap();
        restart_all(&mut nodes);
    }
    assert!(journal.len() as u64 >= WRITES_PER_ROUND * ROUNDS as u64);
}

#[test]
fn a_cleared_disk_full_fault_does_not_return_with_a_power_loss() {
    require!(probe_images());
    let world = World::new();
    let mut disk = Disk::image(world.dir(), "disk", 64).unwrap();
    let write = |disk: &Disk| std::fs::write(disk.path().join("file"), vec![1; 1 << 20]);
    disk.fill().unwrap();
    write(&disk).unwrap_err();
    std::fs::File::open(disk.path())
        .unwrap()
        .sync_all()
        .unwrap();
    disk.free_space().unwrap();
    cut_power(&[&disk]).unwrap();
    disk.unmount().unwrap();
    disk.mount().unwrap();
    write(&disk).unwrap();
}

#[test]
fn the_store_is_reused_after_a_crash_in_a_container_but_not_after_a_remount() {
    require!(probe("unshare -m true"));
    let world = World::new();
    let mut disk = require!(Disk::image(world.dir(), "disk", IMAGE_MIB));
    let data = disk.path().join("n1");
    // Starts the node in a new mount namespace, writes a key and kills it.
    let reuses_store = |run: i64| {
        let mut command = world.command("unshare", "");
        command.arg("-m").arg(server_binary());
        let node = Node::start(&world, "n1", command.arg("start"), &data).ready();
        node.put(run.to_string(), "v");
        assert_eq!(node.kv().count().unwrap(), run);
        node.output()
            .rsplit_once("reused=")
            .unwrap()
            .1
            .starts_with("true")
    };
    assert!(!reuses_store(1));
    assert!(reuses_store(2));
    disk.unmount().unwrap();
    disk.mount().unwrap();
    assert!(!reuses_store(3));
}
