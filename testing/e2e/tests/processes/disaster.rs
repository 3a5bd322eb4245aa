//! `recover`: a survivor becomes a one-node cluster after a majority is lost.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hstore_harness::world::*;
use hstore_proto::etcdserverpb::{Compare, compare};
use serde_json::Value;

use crate::volumes::snapshot_file;

const BUMP_MIN: i64 = 1_000_000_000;

fn dry_run(world: &World, name: &str) -> Value {
    let command = format!("recover --data data-{name} --dry-run --json");
    world.server(command).json()
}

fn recover(world: &World, name: &str) -> CommandOutput {
    world.server(format!("recover --data data-{name} --yes --json"))
}

/// Returns the size and modification time of every file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    let describe = |path: PathBuf| {
        let metadata = fs::metadata(&path).unwrap();
        let facts = (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
        (path.strip_prefix(dir).unwrap().to_owned(), facts)
    };
    files_under(dir).into_iter().map(describe).collect()
}

/// Writes `key` on the condition that `compared` has `value`, which must hold.
fn put_if(node: &Node, key: &str, compared: &'static str, value: Bytes) {
    let mut request = txn(vec![put_op(key.to_owned(), "1")]);
    request.compare.push(Compare {
        key: compared.into(),
        target: compare::CompareTarget::Value.into(),
        target_union: Some(compare::TargetUnion::Value(value)),
        ..Compare::default()
    });
    assert!(node.kv().txn(request).unwrap().succeeded);
}

/// Damages the first occurrence of `text` in a file.
fn damage(path: &Path, text: &[u8]) {
    let offset = memchr::memmem::find(&fs::read(path).unwrap(), text).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[!text[0]], offset as u64).unwrap();
}

/// Asserts that an old member stops by itself, and erases it.
fn assert_fenced(world: &World, name: &str, args: &str) {
    let (_code, output) = world.launch(name, args).wait_exit();
    assert_contains(&output, "was removed");
    fs::remove_dir_all(world.data(name)).unwrap();
}

#[test]
fn crashed_survivor_keeps_its_log_fences_old_members_and_grows_again() {
    let world = World::new();
    let flags = "--cluster prod --snapshot-log-bytes 1MiB";
    let mut nodes = world.cluster(3, flags);
    nodes[2].put("blob", noise(1, 1 << 20));
    nodes[2].put("blob", noise(2, 1 << 20));
    nodes[2].put("blob", noise(3, 1 << 20));
    wait_for("the survivor has a snapshot", || {
        snapshot_file(&world.data("n3")).is_some()
    });
    nodes[1].stop();
    // Without n2, every acknowledged write is in the log of n3.
    let leased = nodes[2]
        .cli("--timeout 40s --json set leased 1 --ttl 1h")
        .json();
    let revision = (0..20)
        .map(|n| nodes[2].put(format!("k{n}"), "v"))
        .max()
        .unwrap();
    let expected = nodes[2].scan(b"");
    nodes.iter_mut().for_each(Node::kill);
    fs::remove_dir_all(world.data("n3").join("store")).unwrap();

    let before = files(&world.data("n3"));
    let behind = dry_run(&world, "n2");
    let ahead = dry_run(&world, "n3");
    assert!(behind["last_index"].as_u64() < ahead["last_index"].as_u64());
    assert!(ahead["last_term"].as_u64() > Some(0));
    assert_eq!(ahead["last_revision"], revision);
    assert_eq!(ahead["refusal"], Value::Null);
    assert_contains(&ahead["warnings"].to_string(), "may be lost");
    assert_eq!(files(&world.data("n3")), before);
    let unconfirmed = world.server("recover --data data-n3");
    unconfirmed.failed(2, "--yes");

    let result = recover(&world, "n3").json();
    let raised = result["revision"].as_i64().unwrap();
    assert!(raised > revision + BUMP_MIN);
    assert_ne!(result["cluster_id"], result["former_cluster_id"]);
    let kept = Path::new(result["old_files"].as_str().unwrap());
    for dir in ["wal", "snapshots"] {
        let old = before.iter().filter(|(path, _)| path.starts_with(dir));
        assert!(old.eq(files(kept).iter().filter(|(path, _)| path.starts_with(dir))));
    }
    assert_eq!(recover(&world, "n3").json()["revision"], raised);

    // The survivor's original command line names a host that is gone.
    let survivor = world.join("n3", &nodes[0], flags);
    survivor.await_voters(1);
    assert_eq!(survivor.scan(b""), expected);
    assert!(survivor.put("after", "1") > raised + 1);
    let lease = leased["lease"].as_str().unwrap();
    assert_contains(&survivor.cli(format!("lease show {lease}")).ok(), "leased");
    let stale = survivor.cli(format!("watch k0 --rev {}", revision + 1));
    stale.stderr_has("compacted");

    recover(&world, "n2").failed(4, "already recovered");
    assert_fenced(&world, "n1", "start");
    assert_fenced(
        &world,
        "n2",
        &format!("start --seeds {}", survivor.address()),
    );
    let joined = ["n1", "n2"].map(|name| world.join(name, &survivor, flags));
    joined[0].await_voters(3);
    drop(survivor);
    joined[0].cli("--timeout 40s set grown 1").ok();
    assert_eq!(joined[0].get("blob"), noise(3, 1 << 20));
}

#[test]
fn survivor_yields_to_a_running_member_that_would_lose_less() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[2].stop();
    nodes[0].cli("--timeout 40s set k v").ok();
    nodes[1].cli("get k").ok();
    nodes[0].kill();
    wait_for("n2 has noticed the loss", || {
        let refusal = dry_run(&world, "n3")["refusal"].to_string();
        !refusal.contains("still has a quorum")
    });
    recover(&world, "n3").failed(4, "restores a quorum with n2");
    // Without its log, n3 could not vote.
    let damaged = "recover --data data-n3 --yes --discard-damaged";
    let log = files_under(&world.data("n3").join("wal"));
    let log = log
        .iter()
        .filter(|it| it.extension().is_some_and(|it| it == "wal"));
    log.for_each(|it| fs::remove_file(it).unwrap());
    world
        .server(damaged)
        .failed(4, "n2 has acknowledged writes");
    let accepted = world.server(format!("{damaged} --accept-loss"));
    accepted.stderr_has("n2 has acknowledged writes");
    accepted.ok();
}

#[test]
fn survivor_yields_to_a_newer_backup_and_a_restore_names_the_lost_deletion() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    enable_backup(&world, &nodes[0]);
    nodes[0].cli_with_input("user add leaver", "pw\n").ok();
    let good = nodes[2].put("k", "good");
    let last = nodes[2].put("k", "bad");
    nodes[2].stop();
    await_archived(&world, last);
    nodes[0].cli("--timeout 40s user delete leaver").ok();
    // The deletion makes no revision.
    let restore = format!("restore archive --name r1 --data data-r1 --to-revision {good}");
    wait_for("the deletion is archived", || {
        let output = world.server(&restore[..]);
        let _absent = fs::remove_dir_all(world.data("r1"));
        output.stderr.contains("user leaver was deleted")
    });
    nodes.iter_mut().for_each(Node::kill);
    recover(&world, "n3").failed(4, "the backup is newer than this node");
    fs::rename(world.path("archive"), world.path("unmounted")).unwrap();
    recover(&world, "n3").failed(1, "cannot tell whether the backup is newer");
    fs::rename(world.path("unmounted"), world.path("archive")).unwrap();

    world
        .server("recover --data data-n3 --yes --accept-loss")
        .ok();
    nodes[2].restart();
    wait_for("the successor has replaced the cluster", || {
        let listed = world.server("backup list archive --json").json();
        let mut clusters = listed["clusters"].as_array().unwrap().iter();
        clusters.any(|it| it["replaced_by"].is_string())
    });
    nodes[2].kill();
    let refused = world.server(&restore[..]);
    refused.failed(2, "user leaver was deleted, but not in the successor");
    world.server(format!("{restore} --users then")).ok();
}

#[test]
fn second_survivor_yields_to_the_backup_of_the_first() {
    let world = World::new();
    let mut nodes = world.cluster(2, "");
    enable_backup(&world, &nodes[0]);
    nodes[0].cli_with_input("user add leaver", "pw\n").ok();
    let good = nodes[1].put("k", "good");
    await_archived(&world, nodes[1].put("k", "bad"));
    nodes.iter_mut().for_each(Node::kill);
    let restore = |flags: &str| {
        let output = world.server(format!("restore archive --name r1 --data data-r1 {flags}"));
        let _absent = fs::remove_dir_all(world.data("r1"));
        output
    };
    let earlier = format!("--to-revision {good}");

    recover(&world, "n1").ok();
    nodes[0].restart();
    nodes[0].cli("user delete leaver").ok();
    wait_for("the deletion is archived", || {
        restore(&earlier).stderr.contains("user leaver was deleted")
    });
    nodes[0].kill();
    recover(&world, "n2").failed(4, "which has replaced this one");

    world
        .server("recover --data data-n2 --yes --accept-loss")
        .ok();
    nodes[1].restart();
    wait_for("the second successor hides no deletion", || {
        let refusal = restore(&earlier).stderr;
        refusal.contains("user leaver was deleted, but not in the successor")
    });
}

#[test]
fn snapshot_log_and_store_replace_each_other() {
    let world = World::new();
    let mut node = world.start("n1", "--snapshot-log-bytes 1MiB");
    let dir = world.data("n1").join("snapshots");
    // The first value is applied before a snapshot is due.
    let revision = (0..3).map(|n| node.put("k", noise(n, 700 << 10))).max();
    wait_for("the node has a snapshot", || {
        snapshot_file(&node.data).is_some()
    });
    node.stop();
    let wal = world.data("n1").join("wal");
    let aside = world.path("wal");
    let without_log = || {
        fs::rename(&wal, &aside).unwrap();
        fs::create_dir(&wal).unwrap();
        let before = files(&node.data);
        let output = world.server("recover --data data-n1 --dry-run --json");
        assert_eq!(files(&node.data), before);
        fs::rename(&aside, &wal).unwrap();
        output
    };
    assert_eq!(without_log().json()["last_revision"], revision.unwrap());
    fs::remove_dir_all(node.data.join("store")).unwrap();
    without_log().failed(1, "any log entries from");
    for suffix in [".seg", ".snap"] {
        let paths = files_under(&dir).into_iter();
        for path in paths.filter(|path| path.to_string_lossy().ends_with(suffix)) {
            let file = fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&[0xff; 8], file.metadata().unwrap().len() / 2)
                .unwrap();
        }
        assert_eq!(dry_run(&world, "n1")["last_revision"], revision.unwrap());
        without_log().stderr_has("data_corrupt").stderr_has(suffix);
    }
}

#[test]
fn secure_cluster_is_recovered_only_without_quorum_and_keeps_its_credentials() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    world.server("credentials root --dir root").ok();
    nodes[0].cli("set a 1").ok();
    recover(&world, "n1").stderr_has("data_in_use");
    nodes[0].stop();
    recover(&world, "n1").failed(4, "still has a quorum");
    assert_contains(&dry_run(&world, "n1")["refusal"].to_string(), "quorum");
    nodes[2].kill();
    nodes[1].kill();

    recover(&world, "n1").ok();
    nodes[0].restart();
    let as_root = "--cacert root/ca.pem --cert root/cert.pem --key root/key.pem";
    assert_eq!(nodes[0].cli(format!("{as_root} get a")).ok().trim(), "1");
    assert_fenced(&world, "n2", "start");
    let joined = world.launch("n2", "join --token-file token").ready();
    assert_eq!(joined.cli("get a").ok().trim(), "1");
}

#[test]
fn node_with_a_secret_identifies_a_member_that_joined_with_a_token() {
    let world = World::new();
    world.file("secret", &[b's'; 32]);
    let mut first = world.start("n1", "--secret-file secret");
    let token = world.server("token create --json").json()["token"].clone();
    world.file("token", token.as_str().unwrap().as_bytes());
    let mut second = world.launch("n2", "join --token-file token").ready();
    first.cli("set a 1").ok();
    first.kill();
    assert_eq!(dry_run(&world, "n1")["members"][1]["state"], "running");
    second.kill();
    recover(&world, "n2").ok();
    second.restart();
    recover(&world, "n1").failed(4, "already recovered");
}

#[test]
fn second_of_two_recovered_survivors_serves_no_client_while_the_first_runs() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes.iter_mut().for_each(Node::kill);
    for name in ["n1", "n2"] {
        recover(&world, name).ok();
    }
    let mut first = world.start("n1", "");
    first.put("k", "first");
    let second = world.start("n2", "");
    assert_contains(&second.output(), "a former member was recovered too");
    second.kv().put("k", "second").unwrap_err();
    wait_for("the first one reports the second", || {
        first.cli("doctor").stdout.contains("several_clusters")
    });
    first.put("k", "still served");
    first.stop();
    wait_for("the second one serves", || {
        second.kv().put("k", "second").is_ok()
    });
}

#[test]
fn recovery_that_is_killed_at_any_rename_can_be_rerun() {
    require!(probe(STRACE));
    let world = World::new();
    let mut node = world.start("n1", "");
    let revision = node.put("a", "1");
    node.kill();
    let data = world.data("n1");
    let ready = world.data("n1").join("recover.ready");
    let wal = files(&data.join("wal"));
    let kill_at = |rename: u32| {
        // With --seccomp-bpf, strace does not deliver the signal.
        let options = format!("-f -o /dev/null -einject=/^rename:signal=KILL:when={rename}");
        let mut command = world.command("strace", options);
        command.arg(server_binary());
        command.args(["recover", "--data", "data-n1", "--yes"]);
        world.run(&mut command).code
    };
    for rename in (1..).take_while(|_| !ready.exists()) {
        assert_eq!(files(&data.join("wal")), wal);
        assert_ne!(kill_at(rename), 0);
    }
    // Each run now completes one more rename.
    while kill_at(2) != 0 {
        let (_code, output) = world.launch("n1", "start").wait_exit();
        assert_contains(&output, "finish it with hstore-server recover");
    }
    node.restart();
    assert_eq!(node.get("a"), "1");
    assert!(node.put("b", "2") > revision + BUMP_MIN);
}

#[test]
fn missing_damaged_or_possibly_running_node_is_left_alone() {
    let world = World::new();
    recover(&world, "typo").stderr_has("data-typo is not the data directory");
    assert!(!world.data("typo").exists());

    let mut node = world.start("n1", "");
    node.put("a", "1");
    node.stop();
    // Like a node of an older release, this listener does not identify itself.
    let silent = TcpListener::bind(world.addresses("n1").peer).unwrap();
    std::thread::spawn(move || silent.incoming().for_each(drop));
    let overflow = format!("recover --data data-n1 --yes --bump-revision {}", i64::MAX);
    world
        .server(&*overflow)
        .failed(4, "may still have a quorum")
        .stderr_has("data-n1 --assume-down");
    let assuming = world.server(format!("{overflow} --assume-down"));
    assuming.failed(2, "cannot be raised");
    let wal = world.data("n1").join("wal");
    fs::remove_dir_all(node.data.join("store")).unwrap();
    let segment = crate::faults::last_segment(&node.data);
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(&[0xff; 8], 200).unwrap();
    let before = files(&wal);
    let refused = recover(&world, "n1");
    refused.stderr_has("data_corrupt").stderr_has("data-n1/wal");
    assert_eq!(files(&wal), before);
    assert!(!world.data("n1").join("recover.tmp").exists());
}

#[test]
fn only_member_gives_up_its_damaged_keys_on_request() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let names = ["lost\x1b", "rewritten", "compared", "intact"];
    let values = [1, 2, 3, 4].map(|seed| noise(seed, 600 << 10));
    for (name, value) in names.into_iter().zip(&values) {
        node.put(name, value.clone());
    }
    // A recovered node has no log from which it could rebuild these values.
    node.stop();
    recover(&world, "n1").ok();
    node.restart();
    wait_for("the snapshot is a manifest", || {
        let file = snapshot_file(&node.data).and_then(|it| fs::metadata(it).ok());
        file.is_some_and(|it| it.len() < 4096)
    });
    node.put("rewritten", "new");
    put_if(&node, "dependent", "compared", values[2].clone());
    node.stop();
    let path = files_under(&node.data.join("snapshots/segments")).remove(0);
    let file = fs::File::options().write(true).open(path).unwrap();
    for offset in [300 << 10, 900 << 10, 1500 << 10] {
        file.write_all_at(&[0xff; 8], offset).unwrap();
    }

    recover(&world, "n1").stderr_has("--discard-damaged");
    let recovered = world.server("recover --data data-n1 --yes --discard-damaged");
    recovered
        .stderr_has("lost key: \"lost\\x1b\"")
        .stderr_has("check it: \"dependent\"");
    assert!(!recovered.stderr.contains("rewritten"), "{recovered:?}");
    recovered.ok();
    assert_eq!(dry_run(&world, "n1")["keys"], 2);
    node.restart();
    assert!(node.get("rewritten") == "new" && node.get("intact") == values[3]);
}

#[test]
fn entries_after_a_lost_one_are_saved_and_dependent_writes_are_named() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let revision = node.put("k", "old");
    node.put("k", "MARKER");
    put_if(&node, "dependent", "k", "MARKER".into());
    node.put("later", "1");
    node.stop();
    damage(&crate::faults::last_segment(&node.data), b"MARKER");
    assert_eq!(dry_run(&world, "n1")["last_revision"], revision + 3);

    fs::remove_dir_all(node.data.join("store")).unwrap();
    recover(&world, "n1").failed(1, "--discard-damaged");
    let recovered = world.server("recover --data data-n1 --yes --discard-damaged");
    recovered
        .stderr_has(&format!("are lost, after revision {revision}"))
        .stderr_has("older values")
        .stderr_has("keys to check: 1")
        .stderr_has("check it: \"dependent\"");
    node.restart();
    assert!(node.get("k") == "old" && node.get("later") == "1");
}

#[test]
fn segments_restore_the_writes_of_a_lost_log_tail() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.put("deleted", "1");
    node.put("k", "MARKER");
    node.cli("delete deleted").ok();
    node.put("later", "2");
    // Records reach a segment once they fill a block.
    for n in 0..4 {
        node.put("large", noise(n, 1 << 20));
    }
    node.stop();
    let wal = crate::faults::last_segment(&node.data);
    let mut bytes = fs::read(&wal).unwrap();
    let start = bytes.windows(6).position(|it| it == b"MARKER").unwrap();
    bytes[start..].fill(0);
    fs::write(wal, bytes).unwrap();
    fs::remove_dir_all(node.data.join("store")).unwrap();

    recover(&world, "n1").failed(1, "has lost data");
    world
        .server("recover --data data-n1 --yes --discard-damaged")
        .stderr_has("restored from the segments");
    node.restart();
    assert!(node.get("k") == "MARKER" && node.get("later") == "2");
    assert_eq!(node.kv().count().unwrap(), 3);
}

#[test]
fn segment_without_an_outline_keeps_its_intact_blocks_and_the_log_names_the_rest() {
    let world = World::new();
    let mut node = world.start("n1", "--snapshot-log-bytes 1MiB");
    node.put("first", "MARKER");
    let value = |n| noise(n, 100 << 10);
    for n in 0..15 {
        node.put(format!("k{n}"), value(n));
    }
    until("the node has a snapshot", || snapshot_file(&node.data));
    node.stop();
    damage(&crate::faults::last_segment(&node.data), b"MARKER");
    let segment = files_under(&node.data.join("snapshots/segments")).remove(0);
    damage(&segment, &value(3)[..32]);
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.set_len(file.metadata().unwrap().len() - 1).unwrap();

    recover(&world, "n1").failed(1, "revisions 5 to 6 are lost");
    let recovered = world.server("recover --data data-n1 --yes --discard-damaged --json");
    recovered.stderr_has("check it: \"k3\"");
    let report = recovered.json();
    assert!(
        report["keys"] == 15 && report["lost"]["keys_to_check"] == 1,
        "{report}"
    );
}

#[test]
fn node_without_an_identity_never_starts_empty_and_is_recovered() {
    // The first case has a snapshot, the second only the store, and the third only the log.
    let world = World::new();
    for (name, lost) in [("n1", "store"), ("n2", "wal"), ("n3", "store")] {
        let mut node = world.start(name, "--cluster prod");
        node.put("k", "v");
        node.stop();
        if name == "n1" {
            recover(&world, name).ok();
        }
        for file in ["identity", "wal/identity"] {
            fs::remove_file(node.data.join(file)).ok();
        }
        fs::remove_dir_all(node.data.join(lost)).unwrap();
        let (_code, output) = world.launch(name, "start").wait_exit();
        assert_contains(&output, "has lost its `identity` file");
        assert_eq!(recover(&world, name).json()["cluster"], "prod");
        node.restart();
        assert_eq!(node.get("k"), "v");
        node.stop();
    }
}
