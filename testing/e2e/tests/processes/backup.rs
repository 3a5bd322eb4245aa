//! Saving backups with `hstore-cli` and `etcdctl`, restoring them, and handling invalid backup
//! files and data directories.

use std::fs;

use hstore_harness::world::{ETCDCTL, Node, World, noise, probe, require, wait_for};

#[test]
fn etcdctl_backup_restores_with_bumped_revision() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let node = world.start("n1", "");
    for n in 0..20 {
        node.put(format!("k{n}"), noise(n, 5000));
    }
    world.etcdctl(&node.address(), "snapshot save saved").ok();
    let before = node.dump();
    let args = "restore saved --data data-r1 --name r1 --bump-revision 1000 --mark-compacted";
    world.server(args).ok();
    let again = world.server("restore saved --data data-r1");
    again.failed(4, "conflict").stderr_has("is not empty");
    let mut r1 = world.start("r1", "");
    assert_eq!(r1.dump(), before);
    assert_eq!(r1.put("next", "one"), 21 + 1000 + 1);
    let old = r1.cli("get k1 --rev 1000");
    old.failed(1, "compacted");
    let in_use = world.server("restore saved --data data-r1");
    in_use.failed(4, "conflict");
    r1.stop();
}

#[test]
fn invalid_backup_is_rejected_before_anything_is_written() {
    let world = World::new();
    let node = world.start("n1", "");
    for n in 0..50 {
        node.put(format!("k{n}"), noise(n, 2000));
    }
    node.cli("snapshot save saved").ok();
    let exists = node.cli("snapshot save saved");
    exists.failed(1, "file_unusable").stderr_has("--force");
    let original = fs::read(world.path("saved")).unwrap();
    let data = world.data("r1");
    let assert_rejected = |name: &str, bytes: &[u8], code: &str| {
        world.file("damaged", bytes);
        let status = world.cli("snapshot status damaged");
        assert_eq!(status.code, 1, "{name}: {status:?}");
        status.failed(1, code);
        let restored = world.server("restore damaged --data data-r1");
        restored.failed(1, code);
        assert!(!data.exists(), "{name}");
    };
    let flipped = |offset: usize| {
        let mut bytes = original.clone();
        bytes[offset] ^= 1;
        bytes
    };
    assert_rejected("torn", &original[..original.len() / 2], "data_corrupt");
    assert_rejected("cut", &original[..original.len() - 1], "data_corrupt");
    assert_rejected("header", &flipped(20), "data_corrupt");
    assert_rejected("middle", &flipped(original.len() / 2), "data_corrupt");
    assert_rejected("trailer", &flipped(original.len() - 5), "data_corrupt");
    assert_rejected("padding", &flipped(original.len() - 34), "data_corrupt");
    let mut newer = original.clone();
    newer[7] = 200;
    assert_rejected("newer", &newer, "format_too_new");
    assert_rejected("foreign", b"SQLite format 3\0 and more", "file_unusable");
    let missing = world.server("restore nowhere --data data-r1");
    missing.failed(1, "file_unusable");
}

#[test]
fn incomplete_restore_blocks_start_and_can_be_repeated() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", "v");
    node.cli("snapshot save saved").ok();
    let data = world.data("r1");
    fs::create_dir_all(data.join("snapshots")).unwrap();
    fs::write(data.join("snapshots/half.snap.tmp"), "half").unwrap();
    fs::write(data.join("UNFINISHED"), "hstore-server restore saved").unwrap();
    let start = world.server("start --data data-r1 --cluster c");
    start.failed(1, "data_unusable").stderr_has("is incomplete");
    world.server("restore saved --data data-r1 --name r1").ok();
    assert!(!data.join("UNFINISHED").exists());
    let mut restored = world.start("r1", "");
    assert_eq!(restored.get("k"), "v");
    restored.stop();
}

#[test]
fn interrupted_save_preserves_the_existing_file() {
    let world = World::new();
    let mut node = world.start("n1", "");
    for n in 0..40 {
        node.put(format!("k{n}"), noise(n, 400_000));
    }
    node.cli("snapshot save saved").ok();
    let before = fs::read(world.path("saved")).unwrap();
    let part = world.path("saved.part");
    let start_save = |node: &Node| {
        let mut save = world.spawn("save", &mut node.cli_command("snapshot save saved --force"));
        wait_for("the save has started", || {
            fs::metadata(&part).is_ok_and(|file| file.len() > 100_000) || save.has_exited()
        });
        save
    };
    // Killing the CLI during the save leaves the old file intact.
    let mut child = start_save(&node);
    child.kill();
    assert_eq!(fs::read(world.path("saved")).unwrap().len(), before.len());
    world.cli("snapshot status saved").ok();
    drop(fs::remove_file(&part));
    // Killing the node during the save leaves either the old file or a complete new one.
    let mut child = start_save(&node);
    node.kill();
    let code = child.await_exit();
    world.cli("snapshot status saved").ok();
    if code != 0 {
        assert!(!part.exists(), "the partial file is removed");
    }
    // The next save succeeds.
    let restarted = world.start("n1", "");
    restarted.cli("snapshot save saved --force").ok();
    world.cli("snapshot status saved").ok();
}
