//! Backups on small volumes, hard links to a node's files, and damage below the page cache.

use std::fs;
use std::os::unix::fs::FileExt as _;

use crate::continuous_backup::await_current;
use crate::harness::{
    Disk, Host, World, files_under, noise, probe, require, server_binary, until, wait_for,
};

#[test]
fn backups_work_on_small_volumes_and_name_a_full_disk() {
    let world = World::new();
    let data = require!(Disk::tmpfs(world.dir(), "mount", "size=150m"));
    let backup = require!(Disk::tmpfs(world.dir(), "backup", "size=20m"));
    let node = world
        .launch_in("n1", &data.path().join("data"), "start")
        .ready();
    for n in 0..4 {
        node.put(format!("k{n}"), noise(n, 1 << 20));
    }
    node.cli("snapshot save saved").ok();
    node.cli(format!("config set backup {}", backup.path().display()))
        .ok();
    await_current(&node);

    // The WAL takes 64 MiB.
    data.remount("size=82m").unwrap();
    let refused = node.cli("snapshot save refused");
    refused
        .stderr_has("disk_full")
        .stderr_has("mount/data/snapshots");
    assert!(!refused.stderr.contains("restart"), "{}", refused.stderr);
    node.put("still", "serving");
}

/// An overlay shares the space of its upper directory under another device number, as a btrfs
/// subvolume or a ZFS dataset does.
#[test]
fn backup_keeps_the_reserve_on_another_device_that_shares_the_space() {
    require!(probe("grep -qw overlay /proc/filesystems"));
    let host = require!(Host::isolated());
    host.shell(
        "mount -t tmpfs -o size=300m tmpfs /mnt; cd /mnt; mkdir lower upper work merged
         mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged",
    );
    let mut command = host.command(server_binary(), "start --data /mnt/data");
    let mut node = host.world.spawn("n1", &mut command);
    node.await_output("cluster id");
    host.server("config set backup /mnt/merged").ok();
    node.await_output("would remain free");
}

#[test]
fn link_to_a_deleted_snapshot_still_restores() {
    let world = World::new();
    let mut node = world.start("n1", "--snapshot-log-bytes 2MiB");
    let write = || {
        node.kv()
            .compact(node.put("key", noise(1, 1200 << 10)))
            .unwrap();
    };
    let snapshot = until("a snapshot is linked", || {
        write();
        let mut files = files_under(&world.data("n1").join("snapshots")).into_iter();
        let file = files.rfind(|it| it.extension().is_some_and(|it| it == "snap"))?;
        fs::hard_link(&file, world.path("link")).ok().map(|()| file)
    });
    wait_for("the snapshot is deleted", || {
        write();
        !snapshot.exists()
    });
    node.stop();
    world.server("restore link --name r --data data-r").ok();
}

#[test]
fn scrub_finds_damage_on_the_device_at_the_end_of_the_log() {
    let world = World::new();
    let disk = require!(Disk::image(world.dir(), "disk", 1024));
    let node = world
        .launch_in("n1", &disk.path().join("data"), "start")
        .ready();
    node.put("key", "the last value");
    node.put("key", "");
    let wal = files_under(&node.data.join("wal")).remove(0);
    let mut start = [0; 4096];
    fs::File::open(&wal)
        .unwrap()
        .read_exact_at(&mut start, 0)
        .unwrap();
    let offset = memchr::memmem::find(&start, b"the last value").unwrap() as u64;
    // The first extent is listed as `0: 0.. LAST: BLOCK.. LAST:`.
    let extents = world
        .run(world.command("filefrag", "-v -b4096").arg(&wal))
        .ok();
    let first = extents.lines().find(|it| it.trim().starts_with("0:"));
    let block = first.unwrap().split([':', '.']).nth(4).unwrap().trim();
    let image = fs::File::options().write(true).open(world.path("disk.img"));
    let (image, position) = (
        image.unwrap(),
        block.parse::<u64>().unwrap() * 4096 + offset,
    );
    // A later write to the same page would undo the damage.
    wait_for("a scrub finds the damage", || {
        image.write_all_at(b"x", position).unwrap();
        node.cli("scrub --json").stdout.contains(".wal is damaged")
    });
}
