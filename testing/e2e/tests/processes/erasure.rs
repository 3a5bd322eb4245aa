//! `compact --erase`, checked by a search of every file.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use hstore_harness::world::*;
use rand::distr::{Alphanumeric, SampleString as _};

use crate::etcd_mode::{await_value, client};
use crate::formation::{Members, put};

/// Returns a value that compression leaves as it is.
fn random_text(len: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), len)
}

/// Returns the files with the start or the end of `value`.
fn files_with(node: &Node, value: &str) -> String {
    let start = &value[..16];
    let end = &value[value.len() - 16..];
    // The node may remove a file meanwhile, so errors are ignored.
    let mut grep = Command::new("grep");
    grep.args(["-rlsFa", "-e", start, "-e", end])
        .arg(&node.data);
    String::from_utf8(grep.env("LC_ALL", "C").output().unwrap().stdout).unwrap()
}

#[test]
fn erased_values_are_in_no_file_while_writes_continue() {
    let world = World::new();
    let mut nodes = world.cluster(3, "--snapshot-log-bytes 1MiB");
    let address = nodes[0].address();
    let values = [24, 24, 24, 24, 20_000].map(random_text);
    let [sealed, returned, repeated, recent, large] = &values;
    let kept = random_text(24);
    nodes[0].put("sealed", sealed.clone());
    nodes[0].put("large", large.clone());
    nodes[0].put("kept", kept.clone());
    // With so little garbage, only an erasure rewrites the segment.
    for n in 0..8 {
        nodes[0].put(format!("filler{n}"), random_text(300_000));
    }
    // The results of these requests are kept for retries.
    nodes[0].put("returned", returned.clone());
    assert_contains(
        &nodes[0].cli("append returned ! --query old").ok(),
        returned,
    );
    nodes[0].put("repeated", repeated.clone());
    let append = || {
        let headers = ["idempotency-key: 1", "content-type: application/json"];
        let body = r#"{"function": "append", "argument": "!", "query": "old"}"#;
        http_with(&address, "POST /change/repeated", &headers, body)
    };
    assert_contains(&append().1, repeated);
    nodes[0].put("recent", recent.clone());
    for key in ["sealed", "large", "returned", "repeated"] {
        nodes[0].cli(format!("delete {key}")).ok();
    }
    nodes[0].put("recent", "replaced");
    nodes[0].cli("compact --wait --yes").ok();
    for value in &values {
        assert!(!files_with(&nodes[0], value).is_empty());
    }

    let is_done = AtomicBool::new(false);
    let (output, writes) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut kv = Kv::connect(&address);
            let mut writes = 0;
            while !is_done.load(Ordering::Relaxed) {
                kv.put(format!("load{writes}"), "value").unwrap();
                writes += 1;
            }
            writes
        });
        let output = nodes[1].cli("compact --erase");
        is_done.store(true, Ordering::Relaxed);
        (output, writer.join().unwrap())
    });
    assert_eq!(output.ok().matches("  erased\n").count(), 3);
    for node in &nodes {
        for (index, value) in values.iter().enumerate() {
            assert_eq!(files_with(node, value), "", "value {index}");
        }
        assert!(!files_with(node, &kept).is_empty());
    }
    let (status, body) = append();
    assert!(status != 200 && !body.contains(repeated), "{body}");

    nodes.iter_mut().for_each(Node::kill);
    restart_all(&mut nodes);
    assert_eq!(nodes[2].get("kept"), kept);
    assert_eq!(nodes[2].kv().get("repeated").unwrap(), None);
    assert_eq!(nodes[2].scan(b"load").len(), writes);
    nodes[2].cli("hash").ok();
}

#[test]
fn erasure_names_what_it_cannot_cover_and_can_be_repeated() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let backup = world.path("backup");
    nodes[0]
        .cli(format!("config set backup {}", backup.display()))
        .ok();
    let value = random_text(24);
    nodes[0].put("secret", value.clone());
    until("the third member has the value", || {
        nodes[2].kv().get_serializable("secret").ok()?
    });
    nodes[2].kill();
    let kept = nodes[1].data.join("replaced-9");
    fs::create_dir(&kept).unwrap();
    fs::write(kept.join("file"), &value).unwrap();
    nodes[0].cli("delete secret").ok();

    let output = nodes[0].cli("--timeout 2s compact --erase");
    output
        .failed(8, "compact 3 --erase")
        .stderr_has(backup.to_str().unwrap());
    assert_contains(&output.stdout, "n1  erased");
    assert_contains(
        &output.stdout,
        &format!("n2  not erased: {} was set aside", kept.display()),
    );
    assert_contains(&output.stdout, "n3  not erased: all files");

    fs::remove_dir_all(kept).unwrap();
    nodes[2].restart();
    nodes[0].cli("compact 3 --erase").ok();
    for node in &nodes {
        assert_eq!(files_with(node, &value), "");
    }
    let verified = world.server(format!("backup verify {}", backup.display()));
    verified.ok();
}

#[test]
fn erasure_continues_after_a_member_that_dies_meanwhile() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    // A backup that cannot be written holds the log, so the erasure of the leader takes a while.
    let location = world.file("file", b"").join("backup");
    nodes[0].cli(format!("config set backup {}", location.display()));
    nodes[0].put("secret", "value");
    let leader = await_leader(&nodes);
    let mut command = nodes[(leader + 1) % 3].cli_command("compact --erase");
    let mut erase = world.spawn("erase", &mut command);
    let wal = nodes[leader].data.join("wal");
    wait_for("the leader has begun a new WAL file", || {
        let files = files_under(&wal).into_iter();
        files
            .filter(|it| it.extension().is_some_and(|it| it == "wal"))
            .count()
            > 1
    });
    nodes[leader].kill();
    until("the command ends", || {
        // Otherwise the other members would wait for the backup too.
        nodes[(leader + 1) % 3].cli("config set backup off");
        erase.has_exited().then_some(())
    });
    assert_eq!(erase.await_exit(), 8);
    let output = erase.output();
    assert_contains(
        &output,
        &format!("{}  not erased: all files", nodes[leader].name),
    );
    assert_eq!(output.matches("  erased").count(), 2, "{output}");
}

#[test]
fn member_that_joins_meanwhile_is_erased_too() {
    let world = World::new();
    let first = world.start("n1", "");
    // A backup that cannot be written holds the log, and so delays the erasure.
    let location = world.file("file", b"").join("backup");
    first.cli(format!("config set backup {}", location.display()));
    let value = random_text(24);
    first.put("secret", value.clone());
    first.cli("delete secret").ok();
    let mut erase = world.spawn("erase", &mut first.cli_command("compact --erase"));
    wait_for("the first member has begun a new WAL file", || {
        let files = files_under(&first.data.join("wal")).into_iter();
        let logs = files.filter(|it| it.extension().is_some_and(|it| it == "wal"));
        logs.count() > 1
    });
    let second = world.join("n2", &first, "");
    first.cli("config set backup off").ok();
    assert_eq!(erase.await_exit(), 0, "{}", erase.output());
    assert_contains(&erase.output(), "n2  erased");
    assert_eq!(files_with(&second, &value), "");
}

#[test]
fn wal_dir_of_etcd_is_named_until_its_log_is_gone() {
    require!(probe(ETCD));
    let world = World::new();
    let mut members = Members {
        flags: "--wal-dir etcd-log".to_owned(),
        ..Members::of_kubeadm(&world)
    };
    let etcd = members.start_etcd(Path::new("etcd"), "a");
    put(&world, "a", "k");
    drop(etcd);
    let log = world.path("etcd-log");
    let files = files_under(&log);
    let erase = || world.cli(format!("-h {} compact --erase", client(&world, "a")));

    let node = members.start("a");
    await_value(&world, "a", "k");
    fs::remove_dir_all(world.data("a").join("before-hstore")).unwrap();
    let first = erase();
    drop(node);
    members.flags.clear();
    let _node = members.start("a");
    await_value(&world, "a", "k");
    for output in [first, erase()] {
        output.failed(8, "partial");
        assert_contains(&output.stdout, "etcd-log is etcd's --wal-dir");
        assert!(!output.stdout.contains("delete it"), "{}", output.stdout);
    }
    assert_eq!(files_under(&log), files);
    let record = fs::read_to_string(world.data("a").join("etcd-wal-dirs")).unwrap();
    assert_eq!(
        record,
        format!("{}\n", log.canonicalize().unwrap().display())
    );

    for file in files {
        fs::remove_file(file).unwrap();
    }
    erase().ok();
}

#[test]
fn erasure_advises_deleting_only_what_hstore_set_aside() {
    let world = World::new();
    let node = world.start("n1", "");
    let backup = node.data.join("backup");
    node.cli(format!("config set backup {}", backup.display()))
        .ok();
    wait_for("the backup has begun", || {
        fs::read_dir(&backup).is_ok_and(|mut it| it.next().is_some())
    });
    let create = |file: &str| {
        let path = node.data.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "text").unwrap();
    };
    create("certs/peer/node.pem");
    node.put("k", "v");
    let output = node.cli("compact --erase");
    output.stderr_has(backup.to_str().unwrap());
    output.ok();

    let table = [
        ("before-reset-00ff", "was set aside"),
        ("damaged", "was set aside"),
        ("before-upgrade", "has unknown files"),
        ("certs", "has unknown files"),
        ("member/snap", "has unknown files"),
    ];
    for (dir, _) in table {
        create(&format!("{dir}/db"));
    }
    let output = node.cli("compact --erase");
    output.failed(8, "partial");
    for (dir, text) in table {
        assert_contains(&output.stdout, &format!("/{dir} {text}"));
    }
    assert_eq!(output.stdout.matches("not erased").count(), table.len());
    assert_eq!(output.stdout.matches("delete it").count(), 2);
}
