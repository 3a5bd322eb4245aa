//! A backup grants no access: it lacks the signing key, and can be encrypted to age recipients.

use std::fs;

use hstore_core::id::LogIndex;
use hstore_harness::world::*;
use hstore_storage::backup::Backup;
use hstore_storage::store::RecordReader;

use crate::continuous_backup::{await_current, snapshots};

const SECRET: &str = "a value that only the key reveals";

/// Writes an identity to the file `name`, and returns its public key.
fn generate_key(world: &World, name: &str) -> String {
    world
        .run(&mut world.command("age-keygen", format!("-o {name}")))
        .ok();
    world
        .run(&mut world.command("age-keygen", format!("-y {name}")))
        .ok()
        .trim()
        .to_owned()
}

fn contains(file: &std::path::Path, part: &[u8]) -> bool {
    memchr::memmem::find(&fs::read(file).unwrap(), part).is_some()
}

#[test]
fn backup_role_can_only_save_encrypted_snapshots() {
    require!(probe("age-keygen --version"));
    let world = World::new();
    let node = world.start("n1", "");
    let public = generate_key(&world, "key");
    let _other = generate_key(&world, "other");
    node.put("k", SECRET);
    node.cli(format!("config set backup-recipients {public}"))
        .ok();
    node.enable_auth();
    node.cli_as("idle", "snapshot save s")
        .failed(6, "permission_denied");
    node.cli_as("root", "user grant idle hstore:backup").ok();
    node.cli_as("idle", "get k").failed(6, "permission_denied");
    node.cli_as("idle", "snapshot save s --plaintext")
        .failed(6, "root role");
    assert_contains(&node.cli_as("idle", "snapshot save s").ok(), "encrypted");
    assert!(!contains(&world.path("s"), SECRET.as_bytes()));

    world.cli("snapshot status s").failed(6, "--identity");
    world
        .server("restore s --identity other")
        .failed(6, "is not encrypted to");
    world
        .cli("snapshot status s --identity other --identity key")
        .ok();
    world
        .run(&mut world.command("age", "--decrypt -i key -o plain s"))
        .ok();
    world.cli("snapshot status plain").ok();
    world
        .server("restore s --identity key --name r --data data-r")
        .ok();
    assert_eq!(
        world.start("r", "").cli_as("root", "get k").ok().trim(),
        SECRET
    );
}

#[test]
fn encrypted_archive_continues_after_a_leader_change_and_needs_only_the_newest_key() {
    require!(probe("age-keygen --version"));
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let old = generate_key(&world, "old");
    let new = generate_key(&world, "new");
    let backup = world.path("backup");
    nodes[0]
        .cli(format!("config set backup-recipients {old}"))
        .ok();
    nodes[0]
        .cli(format!("config set backup {}", backup.display()))
        .ok();
    nodes[0].put("first", SECRET);
    await_current(&nodes[0]);
    nodes.remove(await_leader(&nodes)).kill();
    let node = &nodes[await_leader(&nodes)];
    node.put("second", SECRET);
    assert!(await_current(node)["gap"].is_null());
    assert_eq!(
        snapshots(&backup, node).len(),
        1,
        "the new leader continues the log"
    );

    node.cli(format!("config set backup-recipients {new}")).ok();
    wait_for("a snapshot has the new key", || {
        snapshots(&backup, node).len() == 2
    });
    node.put("third", SECRET);
    await_current(node);
    drop(nodes);
    assert!(
        !files_under(&backup)
            .iter()
            .any(|file| contains(file, SECRET.as_bytes()))
    );
    world.server("backup list backup").ok();
    world
        .server("backup verify backup --identity new")
        .failed(6, "is not encrypted to");
    world
        .server("backup verify backup --identity old --identity new")
        .ok();
    world.server("restore backup").failed(6, "--identity");
    world
        .server("restore backup --identity new --name r --data data-r")
        .ok();
    assert_eq!(
        world
            .start("r", "")
            .scan(b"")
            .into_values()
            .collect::<Vec<_>>(),
        [SECRET; 3]
    );
}

#[test]
fn backups_lack_the_signing_key() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let backup = world.path("backup");
    node.cli(format!("config set backup {}", backup.display()))
        .ok();
    await_current(&node);
    node.enable_auth();
    node.cli_as("root", "set k v").ok();
    node.cli_as("root", "snapshot save backup/saved").ok();
    let token = authenticate(&node.address(), "root", "root").unwrap();
    wait_for("the log is archived", || {
        world.server("backup list backup").ok().contains("1-2")
    });
    node.stop();

    // The node's own log shows the key.
    let disk = hstore_storage::os::OsDisk::new();
    let wal = hstore_storage::wal::WalReader::open(&disk, &node.data.join("wal")).unwrap();
    let entries = wal
        .read(LogIndex(1)..LogIndex(u64::MAX), usize::MAX)
        .unwrap();
    let pairs = entries.into_iter().map(|entry| {
        (
            hstore_node::without_signing_keys(entry.payload.clone()),
            entry.payload,
        )
    });
    let (hidden, logged) = pairs
        .into_iter()
        .find(|(hidden, logged)| hidden != logged)
        .unwrap();
    let start = (0..logged.len())
        .find(|at| logged[*at] != hidden[*at])
        .unwrap();
    let key = &logged[start..start + 16];
    assert!(!files_under(&backup).iter().any(|file| contains(file, key)));

    world.server("restore backup --name r --data data-r").ok();
    // The backup has a substitute for the key, which the new cluster must not use either.
    let key_in = |file: &std::path::Path| {
        let snapshot = Backup::open(&disk, file).unwrap().read().unwrap();
        RecordReader::open(&snapshot)
            .unwrap()
            .0
            .auth()
            .token_key()
            .unwrap()
    };
    let initial = files_under(&world.data("r").join("snapshots")).remove(0);
    assert!(key_in(&initial) != key_in(&backup.join("saved")));
    let restored = world.start("r", "");
    assert_eq!(
        code_of(&restored.kv().get_as(&token, "k").unwrap_err()).1,
        "invalid_auth_token"
    );
    assert_eq!(restored.cli_as("root", "get k").ok().trim(), "v");
}
