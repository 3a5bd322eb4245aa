//! Restarts after crashes, and data directories that were rolled back, cloned or damaged.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use hstore_harness::world::{Node, World, concurrently, http};

fn copy(from: &Path, to: &Path) {
    hstore_harness::shell::run(Command::new("cp").arg("-a").args([from, to])).unwrap();
}

#[test]
fn crashed_members_restart_without_credentials_and_serve_nothing_stale() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[1].cli("set secret old").ok();
    nodes[1].stop();
    nodes[1] = world.join("n2", &nodes[0], "");
    nodes[1].cli("set secret new").ok();
    crate::auth::enable_auth(&nodes[0]);
    nodes[1].cli("--user root:toor get secret").ok();
    nodes.iter_mut().for_each(Node::kill);
    // As after a power loss, whenever the store was last flushed.
    fs::remove_dir_all(world.data("n2").join("store")).unwrap();

    // The join host is down.
    let alone = world.join("n2", &nodes[0], "");
    let lines = [
        "get secret --serializable",
        "get secret",
        "snapshot save stale.snap",
        "status",
    ];
    concurrently(&lines, |line| {
        let rejected = alone.cli(format!("--timeout 1s {line}"));
        assert_ne!(rejected.code, 0, "{line}");
        assert!(!rejected.stderr.contains("--serializable"), "{line}");
        rejected.stderr_has("no_quorum");
    });
    assert!(!world.path("stale.snap").exists());
    assert_eq!(
        ["GET /livez", "GET /readyz"].map(|request| http(&alone.address(), request, "").0),
        [200, 503]
    );

    // The join host runs, but cannot authenticate without a quorum.
    let mut third = world.join("n3", &alone, "");
    assert_eq!(
        alone.cli("--user root:toor get secret --serializable").ok(),
        "new\n"
    );
    alone
        .cli("get secret --serializable")
        .failed(6, "user_empty");

    // The join host requires credentials.
    third.kill();
    let third = world.join("n3", &alone, "");
    third.cli("--user root:toor set k v").ok();
}

#[test]
fn request_that_waits_for_recovery_is_authorized_afterwards() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[2].kill();
    crate::auth::enable_auth(&nodes[0]);
    let pause = |pause| nodes[..2].iter().for_each(|node| node.pause(pause));
    pause(true);
    // Its log has no authentication change, so it serves diagnostics.
    let behind = world.start("n3", "");
    let status = || assert!(behind.status().is_some());
    let address = behind.address();
    let backup = std::thread::spawn(move || http(&address, "POST /v3/maintenance/snapshot", "{}"));
    // Gives the backup request time to arrive. If it is late, it is rejected all the same.
    (0..20).for_each(|_| status());
    pause(false);
    let (_status, body) = backup.join().unwrap();
    assert!(
        body.contains("user name is empty") || body.contains("no leader"),
        "{body}"
    );
}

#[test]
fn join_without_a_name_resumes_the_member_that_it_created() {
    let world = World::new();
    let _cleanup = hstore_harness::world::DetachedGuard { world: &world };
    let first = world.start("first", "");
    let hstore_links::Addresses { client, peer, .. } = world.addresses("unnamed");
    let host = first.address();
    let join = || {
        world
            .server(format!(
                "join {host} --detach --listen {client} --peer-listen {peer}"
            ))
            .ok();
        world
            .running()
            .into_iter()
            .find(|node| node.name != "first")
            .unwrap()
    };
    let before = join();
    world.server(&["kill", &before.name]).ok();
    assert_eq!(join().node_id, before.node_id);
    first.await_voters(2);
}

#[test]
fn rolled_back_follower_replaces_itself_without_credentials() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let data = world.data("n3");
    let old_id = nodes[2].record().node_id;
    nodes[2].stop();
    copy(&data, &world.path("old"));
    nodes[2] = world.start("n3", "");
    crate::auth::enable_auth(&nodes[0]);
    nodes[2].cli("--user root:toor set k v").ok();
    nodes[2].cli("--user root:toor get k").ok();
    nodes[2].stop();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(world.path("old"), &data).unwrap();

    let mut replaced = world.launch("n3", &["join", &nodes[0].address()]);
    replaced.process.await_output("replacement complete");
    assert!(data.join(format!("replaced-{old_id}/wal")).is_dir());
    nodes[1].kill();
    nodes[0].cli("--user root:toor set other v").ok();
    assert_eq!(nodes[2].cli("--user root:toor get k").ok(), "v\n");

    drop(replaced);
    for event in [
        "leader established",
        "membership changed",
        "peer is unreachable",
        "lost the leader",
        "stepping down",
    ] {
        nodes[0].process.await_output(event);
    }
}

#[test]
fn copy_of_a_running_members_directory_is_rejected() {
    let world = World::new();
    let mut nodes = world.cluster(2, "");
    nodes[1].stop();
    copy(&world.data("n2"), &world.data("copy"));
    // Without its recorded addresses, the copy gets ports of its own.
    for name in ["settings.toml", "settings.toml.copy"] {
        fs::remove_file(world.data("copy").join(name)).unwrap();
    }
    nodes[1] = world.start("n2", "");
    let (code, output) = world.launch("copy", "start").wait_exit();
    assert!(
        code != 0 && output.contains("error[data_in_use]"),
        "{output}"
    );
    nodes[1].cli("set k v").ok();
}

#[test]
fn damage_to_the_last_acknowledged_write_is_not_taken_for_a_torn_write() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.cli("set k MARKER").ok();
    node.kill();
    // As after a power loss. Otherwise the store might replace the entry.
    fs::remove_dir_all(node.data.join("store")).unwrap();
    let wal = world.data("n1").join("wal");
    let path = wal.join("00000000000000000001.wal");
    let find = |path: &Path, text: &[u8]| {
        fs::read(path)
            .unwrap()
            .windows(text.len())
            .position(|window| window == text)
            .unwrap() as u64
    };
    let offset = find(&path, b"MARKER");
    let segment = fs::File::options().write(true).open(&path).unwrap();
    segment.write_all_at(b"L", offset).unwrap();
    let (code, output) = world.launch("n1", "start").wait_exit();
    assert!(
        code != 0 && output.contains("error[data_corrupt]"),
        "{output}"
    );

    // With nothing after it, the record is a torn write: it is truncated, logged and saved.
    segment.write_all_at(&[0; 4096], offset + 6).unwrap();
    assert!(
        world
            .start("n1", "")
            .output()
            .contains("cutting an incomplete write")
    );
    let mut files = fs::read_dir(&wal).unwrap().map(|file| file.unwrap().path());
    let saved = files
        .find(|path| path.extension().is_some_and(|it| it == "torn"))
        .unwrap();
    assert!(find(&saved, b"LARKER") > 0);
}

#[test]
fn directory_stays_locked_without_its_lock_file() {
    let world = World::new();
    let node = world.start("n1", "");
    fs::remove_file(node.data.join("LOCK")).unwrap();
    world
        .server("recover --data data-n1 --yes")
        .stderr_has("data_in_use");
}

#[test]
fn node_without_any_trust_document_stays_down_until_it_is_recovered() {
    let world = World::new();
    let mut node = world.start("n1", "--tls");
    node.cli("set k v").ok();
    node.stop();
    let mut remove = world.command("rm", "-f trust.json trust.json.copy");
    world.run(remove.current_dir(node.data.join("tls"))).ok();
    let (_code, output) = world.launch("n1", "start").wait_exit();
    assert!(
        output.contains("trust.json: the file is missing"),
        "{output}"
    );
    world.server("recover --data data-n1 --yes").ok();
    node.restart();
    assert_eq!(node.cli("get k").ok(), "v\n");
}
