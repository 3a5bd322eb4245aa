//! Imports from a live etcd preserve all keys and revisions, under load and across interruptions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use hstore_harness::world::{
    CommandOutput, ETCD, ETCDCTL, Etcd, Kv, Signal, World, assert_contains, probe, put_op, require,
    server_binary, txn, until,
};
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RangeResponse, RequestOp};

fn delete(key: &str, end: &str) -> RequestOp {
    RequestOp {
        request: Some(Op::RequestDeleteRange(DeleteRangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(end.as_bytes()),
            prev_kv: false,
        })),
    }
}

/// Applies one kind of change, selected by `n`: a put, a multi-key transaction, a range deletion,
/// or a deletion combined with a put.
fn mutate(kv: &mut Kv, n: u64) {
    let key = |n: u64| format!("load/{:03}", n % 97);
    let ops = match n % 5 {
        0 => vec![
            put_op(key(n), "a"),
            put_op(format!("other/{n}"), "b"),
            put_op(key(n + 1), "c"),
        ],
        1 => vec![delete("other/", "other0")],
        2 => vec![delete(&key(n), ""), put_op(key(n + 2), "d")],
        _ => vec![put_op(key(n), format!("value {n}"))],
    };
    kv.txn(txn(ops)).unwrap();
}

/// Spawns a thread that writes until the returned flag is set.
fn spawn_writer(etcd: &Etcd) -> (Arc<AtomicBool>, JoinHandle<u64>) {
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let address = etcd.address.clone();
    let thread = std::thread::spawn(move || {
        let mut kv = Kv::connect(&address);
        let mut n = 0;
        while !stopped.load(Ordering::Relaxed) {
            mutate(&mut kv, n);
            n += 1;
        }
        n
    });
    (stop, thread)
}

fn get_all(kv: &mut Kv) -> RangeResponse {
    let all = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        ..RangeRequest::default()
    };
    kv.range(all).unwrap()
}

/// Imports the current contents of etcd into the data directory of n1.
pub(crate) fn import_once(world: &World, endpoint: &str, flags: &str) -> CommandOutput {
    world.server(format!(
        "import-etcd {endpoint} --once --name n1 --data data-n1 {flags}"
    ))
}

fn grant_lease(world: &World, etcd: &Etcd, ttl: &str) -> String {
    let granted = world
        .etcdctl(&etcd.address, format!("lease grant {ttl}"))
        .ok();
    granted.split_whitespace().nth(1).unwrap().to_owned()
}

#[test]
fn import_under_load_survives_a_kill_and_preserves_revisions() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let etcd = Etcd::start(&world, "source");
    let mut kv = etcd.kv();
    for n in 0..300 {
        mutate(&mut kv, n);
    }
    kv.put("large", vec![b'l'; 1_000_000]).unwrap();
    let early = grant_lease(&world, &etcd, "3000");
    world
        .etcdctl(&etcd.address, format!("put leased x --lease={early}"))
        .ok();
    let (stop, thread) = spawn_writer(&etcd);
    let line = format!(
        "import-etcd http://{} --data data-n1 --name n1",
        etcd.address
    );
    let mut command = world.command(server_binary(), line);
    let mut import = world.spawn("import", &mut command);
    import.await_output("following");
    // No node can start in the directory during the import, or after the import is killed.
    let started = world.server("start --data data-n1");
    assert_ne!(started.code, 0, "{started:?}");
    let before = etcd.kv().put("before", "the kill").unwrap();
    drop(import);
    world
        .server("start --data data-n1")
        .failed(1, "data_unusable")
        .stderr_has("is incomplete");
    // While the import is down, add a leased key, and another whose lease is then revoked.
    let late = grant_lease(&world, &etcd, "2000");
    world
        .etcdctl(&etcd.address, format!("put late x --lease={late}"))
        .ok();
    let short = grant_lease(&world, &etcd, "600");
    world
        .etcdctl(&etcd.address, format!("put short x --lease={short}"))
        .ok();
    world
        .etcdctl(&etcd.address, format!("lease revoke {short}"))
        .ok();
    let idle = grant_lease(&world, &etcd, "500");
    let mut import = world.spawn("import", &mut command);
    import.await_output("resuming the import");
    until("etcd has advanced by 500 revisions", || {
        let latest = etcd.kv().put("far", "on").ok()?;
        (latest > before + 500).then_some(())
    });
    stop.store(true, Ordering::Relaxed);
    let written = thread.join().unwrap();
    assert!(written > 300, "{written}");
    // Ctrl-C triggers the cutover.
    import.signal(Signal::INT).unwrap();
    assert_eq!(import.await_exit(), 0);

    let theirs = get_all(&mut etcd.kv());
    let node = world.start("n1", "");
    let ours = get_all(&mut node.kv());
    assert_eq!(ours.kvs, theirs.kvs);
    let revision = |response: &RangeResponse| response.header.unwrap().revision;
    assert_eq!(revision(&ours), revision(&theirs));
    assert_eq!(node.put("next", "one"), revision(&theirs) + 1);
    let listed = node.cli("lease list").ok();
    let mut listed: Vec<&str> = listed.lines().collect();
    listed.sort_unstable();
    let mut expected = [&early, &late, &idle].map(|id| id.trim_start_matches('0'));
    expected.sort_unstable();
    assert_eq!(listed, expected);
    for (id, ttl, key) in [
        (&early, 3000, Some("leased")),
        (&late, 2000, Some("late")),
        (&idle, 500, None),
    ] {
        let shown = node.cli(format!("lease show {id} --output json")).json();
        assert_eq!(shown["ttl"], ttl);
        assert_eq!(shown["keys"][0]["key"].as_str(), key);
        let remaining = shown["remaining"].as_i64().unwrap();
        assert!(remaining > ttl - 200 && remaining <= ttl, "{shown}");
    }
    let other = world.join("n2", &node, "");
    node.await_voters(2);
    assert_eq!(get_all(&mut other.kv()).kvs.len(), theirs.kvs.len() + 1);
}

#[test]
fn import_finishes_once_or_when_idle_and_reports_errors() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let etcd = Etcd::start(&world, "source");
    let mut kv = etcd.kv();
    for n in 0..50 {
        mutate(&mut kv, n);
    }
    let command = |etcd: &Etcd, flags: &str| format!("import-etcd {} {flags}", etcd.address);
    let once = command(&etcd, "--once --output json --data data-n1");
    let report = world.server(once.as_str()).json();
    let theirs = get_all(&mut etcd.kv());
    assert_eq!(report["keys"], theirs.kvs.len());
    assert_eq!(report["revision"], theirs.header.unwrap().revision);
    world
        .server(once.as_str())
        .failed(4, "conflict")
        .stderr_has("is not empty");
    let idle = command(&etcd, "--until-idle=1s --data data-n2");
    let output = world.server(idle).ok();
    assert_contains(&output, "etcd and hstore agree at revision");
    for endpoint in ["https://", "127.0.0.1:x", "", "a b"] {
        let rejected = world.server(&["import-etcd", endpoint, "--data", "data-n3"]);
        rejected.failed(2, "invalid_argument");
    }

    // Resuming fails if etcd has compacted the revisions written since the interruption.
    let follow = command(&etcd, "--data data-n4 --name n4");
    let mut import = world.spawn("import", &mut world.command(server_binary(), follow));
    import.await_output("following");
    drop(import);
    for n in 0..10 {
        mutate(&mut kv, n + 2);
    }
    let end = kv.put("end", "x").unwrap();
    kv.compact(end).unwrap();
    let resume = |etcd| world.server(command(etcd, "--once --data data-n4 --name n4"));
    resume(&etcd)
        .failed(1, "compacted")
        .stderr_has("start over");
    // Resuming from a different etcd fails.
    let other = Etcd::start(&world, "other");
    resume(&other)
        .failed(1, "data_unusable")
        .stderr_has("another source");
}

#[test]
fn import_with_authentication_requires_full_read_permission() {
    require!(probe(ETCD).and(probe(ETCDCTL)));
    let world = World::new();
    let etcd = Etcd::start(&world, "source");
    let mut kv = etcd.kv();
    for n in 0..50 {
        mutate(&mut kv, n);
    }
    let theirs = get_all(&mut kv);
    for args in [
        &["user", "add", "root:toor"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "plain:secret"],
        &["auth", "enable"],
    ] {
        world.etcdctl(&etcd.address, args).ok();
    }
    world.file("toor", b"toor\n");
    world.file("secret", b"secret\n");
    let import = |flags: &str| import_once(&world, &etcd.address, flags);
    import("")
        .failed(6, "user name is empty")
        .stderr_has("--user NAME");
    import("--user root --password-file secret").failed(6, "authentication failed");
    import("--user plain --password-file secret").failed(6, "permission denied");
    import("--user root --password-file toor")
        .failed(2, "invalid_argument")
        .stderr_has("--disable-auth");
    assert!(!world.data("n1").exists());
    import("--user root --password-file toor --disable-auth").ok();
    let node = world.start("n1", "");
    assert_eq!(get_all(&mut node.kv()).kvs, theirs.kvs);
}
