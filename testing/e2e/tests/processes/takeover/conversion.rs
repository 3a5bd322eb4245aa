//! Each member converts etcd's data before the founder is known.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use super::*;

/// Returns the command of member `a`, with a fault in the `calls` on one file of its data directory.
fn with_fault(cluster: &Members, file: &str, calls: &str, fault: &str) -> Command {
    let world = cluster.world;
    let path = format!("data-a/{file}");
    let flags = format!(
        "-f --seccomp-bpf -o /dev/null -etrace={calls} -einject={calls}:{fault} -P {path} -P"
    );
    let mut command = world.command("strace", flags);
    let plain = cluster.command("a");
    command
        .arg(world.path(&path))
        .arg(plain.get_program())
        .args(plain.get_args());
    command
}

#[test]
fn first_member_converts_before_the_pause_and_leaves_no_copy() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let cluster = Members::new(&world);
    let [a, b, _c] = NAMES.map(|name| cluster.start_etcd(&program, name));
    await_published(|name| put(&world, name, "ready"));
    // These values do not compress, and fill more than one segment.
    let value: String = std::iter::repeat_with(|| rand::random_range('0'..='z'))
        .take(1 << 20)
        .collect();
    for key in 0..34 {
        Kv::connect(&client(&world, "a"))
            .put(format!("large/{key}"), value.clone())
            .unwrap();
    }
    drop(a);
    let converted = |name| world.data(name).join("segments.tmp");
    let first_inode = |dir: PathBuf| {
        dir.join("segments/0000000001.seg")
            .metadata()
            .unwrap()
            .ino()
    };
    let a = cluster.start("a");
    put(&world, "a", "k");
    assert!(converted("a").exists());
    drop(a);
    world.server("migrate --abort data-a").ok();
    assert!(!converted("a").exists());

    let _a = cluster.start("a");
    put(&world, "a", "forwarded");
    let inode = first_inode(converted("a"));
    drop(b);
    let _b = cluster.start("b");
    await_value(&world, "a", "forwarded");
    put(&world, "a", "after");
    assert_eq!(first_inode(world.data("a").join("snapshots")), inode);
    for key in [0, 33] {
        assert!(
            world
                .cli(format!("-h {} get large/{key}", client(&world, "a")))
                .ok()
                .trim()
                == value
        );
    }
    wait_for("the unused segments are removed", || {
        !converted("a").exists() && !converted("b").exists()
    });
}

#[test]
fn damage_to_the_converted_copy_of_a_waiting_member_is_harmless() {
    let program = require!(tools::find("etcd", "etcd"));
    for (first, second, deletes) in [("a", "b", false), ("a", "b", true), ("b", "a", true)] {
        let world = World::new();
        let (cluster, [a, b, _c]) = start_with_marker(&world, &program);
        // Of the two, only `a` has this write, so it becomes the founder.
        drop(b);
        put(&world, "a", "k");
        await_value(&world, "c", "k");
        drop(a);
        let mut waiting = cluster.start(first);
        waiting.await_output("by forwarding them");
        let dir = world.data(first).join("segments.tmp");
        let converted_at = Instant::now();
        if deletes {
            fs::remove_dir_all(dir).unwrap();
        } else {
            let path = dir.join("segments/0000000001.seg");
            let mut bytes = fs::read(&path).unwrap();
            bytes[40] ^= 1;
            fs::write(path, bytes).unwrap();
            wait_for("the copy is no longer fresh", || {
                converted_at.elapsed() > Duration::from_secs(2)
            });
        }
        let _second = cluster.start(second);
        waiting.await_output(if first == "a" {
            "converting etcd's data again"
        } else {
            "all data will be copied"
        });
        await_value(&world, "b", "k");
    }
}

#[test]
fn full_disk_leaves_no_copy_and_etcd_can_return() {
    require!(probe(STRACE));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, _b, _c]) = start_with_marker(&world, &program);
    drop(a);
    let mut command = with_fault(
        &cluster,
        "segments.tmp/segments/0000000001.seg",
        "/write",
        "error=ENOSPC",
    );
    world.run(&mut command).stderr_has("etcdctl defrag");
    assert!(!world.data("a").join("segments.tmp").exists());
    let _a = cluster.start_etcd(&program, "a");
    await_value(&world, "a", "marker");
}

#[test]
fn status_names_the_remedy_if_the_founder_is_lost_during_the_transfer() {
    require!(probe(STRACE));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, c]) = start_with_marker(&world, &program);
    drop(a);
    // The transfer stalls at its first write.
    let segment = "snapshots/segments/0000000001.seg";
    let mut command = with_fault(&cluster, segment, "/write", "delay_enter=600s");
    // Killing only strace would leave the node running.
    let mut a = Process::start_detached(&mut command, &world.path("a.log")).unwrap();
    put(&world, "a", "k");
    drop(b);
    let b = cluster.start("b");
    a.await_output("wait for this member to receive the data");
    drop(b);
    let status = world.cli(format!("-h {} status", client(&world, "a")));
    assert_contains(&status.stdout, "--force-new-cluster");

    drop((a, c));
    let _c = world.spawn("c", cluster.command("c").arg("--force-new-cluster"));
    await_value(&world, "c", "marker");
    let _others = ["a", "b"].map(|name| {
        fs::remove_dir_all(world.data(name)).unwrap();
        cluster.start(name)
    });
    assert_one_cluster_with(&world, "marker");
}
