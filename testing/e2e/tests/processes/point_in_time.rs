//! Restoring points from a continuous backup, and listing and verifying its archive.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use hstore_client::Client;
use hstore_core::key::KeyRange;
use hstore_harness::world::{
    Node, TIMEOUT, World, assert_contains, authenticate, await_archived, await_leader,
    closed_address, enable_backup, parse_json, runtime, until,
};
use hstore_proto::etcdserverpb::RangeRequest;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::auth::enable_auth;

const WRITERS: u64 = 8;
const KILLS: usize = 3;
/// Acknowledged writes before and after each kill.
const WRITES_PER_PHASE: usize = 100;

pub(crate) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_micros() as u64
}

pub(crate) fn to_time(time_us: u64) -> String {
    let seconds = time_us / 1_000_000;
    let micros = time_us % 1_000_000;
    format!("--to-time @{seconds}.{micros:06}")
}

/// Restores the archive as the node `name`, and starts it.
pub(crate) fn restore(world: &World, name: &str, flags: &str) -> Node {
    let args = format!("restore archive --name {name} --data data-{name} {flags}");
    world.server(args).ok();
    world.start(name, "")
}

/// Returns the files in a subdirectory of the only cluster's archive, sorted by name.
fn objects(world: &World, kind: &str) -> Vec<PathBuf> {
    let paths = |dir: &Path| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let clusters = paths(&world.path("archive")).filter(|path| path.is_dir());
    let [cluster] = &clusters.collect::<Vec<_>>()[..] else {
        panic!("the archive must hold one cluster");
    };
    let mut files: Vec<_> = paths(&cluster.join(kind)).collect();
    files.sort();
    files
}

/// Keys with their values and modification revisions.
type State = BTreeMap<Bytes, (Bytes, i64)>;

fn read_state(node: &Node) -> (i64, State) {
    let response = node.kv().range(RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    });
    let response = response.unwrap();
    let pairs = response.kvs.into_iter();
    let state = pairs.map(|pair| (pair.key, (pair.value, pair.mod_revision)));
    (response.header.unwrap().revision, state.collect())
}

/// The key and value of each write by revision, as acknowledged to the clients.
#[derive(Default)]
struct History(Mutex<BTreeMap<i64, (Bytes, Option<Bytes>)>>);

impl History {
    fn revision(&self) -> i64 {
        self.0.lock().unwrap().len() as i64 + 1
    }

    fn state_at(&self, last: i64) -> State {
        let mut state = State::new();
        for (revision, (key, value)) in self.0.lock().unwrap().range(..=last) {
            match value {
                Some(value) => state.insert(key.clone(), (value.clone(), *revision)),
                None => state.remove(key),
            };
        }
        state
    }

    /// Writes and deletes random keys. The client retries until it knows each outcome.
    async fn write(&self, addresses: &[String], seed: u64, stop: &AtomicBool) {
        let client = Client::connect(addresses).unwrap();
        let client = client.with_timeout(TIMEOUT).wait_for_ready();
        let mut rng = StdRng::seed_from_u64(seed);
        while !stop.load(Ordering::SeqCst) {
            let key = Bytes::from(format!("key/{:02}", rng.random_range(0..40)));
            let value = Bytes::from(rng.random::<u64>().to_string());
            let (revision, value) = if rng.random_ratio(3, 4) {
                let revision = client.put(key.clone(), value.clone()).await.unwrap();
                (revision, Some(value))
            } else {
                let deleted = client.delete(KeyRange::prefix(&key)).await.unwrap();
                if deleted.value == 0 {
                    continue;
                }
                (deleted.revision, None)
            };
            let earlier = self.0.lock().unwrap().insert(revision.0, (key, value));
            assert_eq!(earlier, None, "revision {revision} was assigned twice");
        }
    }

    /// Kills the leader under load, and restarts it once the writers have stopped.
    fn write_through_kill(&self, nodes: &mut [Node], seed: u64) {
        let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
        let leader = await_leader(nodes);
        let stop = AtomicBool::new(false);
        let await_writes = || {
            let goal = self.revision() + WRITES_PER_PHASE as i64;
            hstore_harness::world::poll("writes succeed", TIMEOUT, || {
                (self.revision() >= goal).then_some(())
            })
        };
        std::thread::scope(|scope| {
            let writers = (0..WRITERS).map(|n| self.write(&addresses, seed ^ n, &stop));
            scope.spawn(|| runtime().block_on(futures::future::join_all(writers)));
            let written = await_writes().and_then(|()| {
                await_archive_status(nodes)?;
                nodes[leader].kill();
                await_writes()
            });
            stop.store(true, Ordering::SeqCst);
            written.unwrap();
        });
        nodes[leader].restart();
        for node in &*nodes {
            until("a read succeeds", || node.kv().count().ok());
        }
    }
}

/// Waits until every node knows that the writes so far are archived. The next leader needs an
/// archived write of this term to date the later ones exactly.
fn await_archive_status(nodes: &[Node]) -> anyhow::Result<()> {
    let applied = |node: &Node| Some(node.status()?.log?.applied_index);
    let goal = nodes.iter().filter_map(applied).max();
    let knows = |node: &Node| {
        let (_code, body) = hstore_harness::world::http(&node.address(), "GET /cluster/backup", "");
        parse_json(&body)["archived_index"].as_u64() >= goal
    };
    hstore_harness::world::poll("every node has the archive's status", TIMEOUT, || {
        nodes.iter().all(knows).then_some(())
    })
}

/// Adds a snapshot of the current state to the archive, as the leader does every few hours.
fn add_snapshot(world: &World, node: &Node) {
    node.cli("snapshot save saved").ok();
    let status = world.cli("snapshot status saved --output json").json();
    let index = status["applied_index"].as_u64().unwrap();
    let revision = &status["revision"];
    let name = format!("{index:020}-r{revision}-t{}.snap", now_us());
    let path = objects(world, "snapshots")[0].with_file_name(name);
    fs::rename(world.path("saved"), path).unwrap();
}

/// `HSTORE_TEST_RESTORE_POINTS` sets the number of points; `cargo xtask soak` restores 100.
#[test]
fn random_points_under_load_and_leader_kills_match_the_history() {
    let points = std::env::var("HSTORE_TEST_RESTORE_POINTS").map_or(5, |it| it.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(now_us());
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    enable_backup(&world, &nodes[0]);
    let history = History::default();
    // The times at which no write was in flight, with their revisions.
    let mut pauses = vec![(now_us(), history.revision())];
    for kill in 0..KILLS {
        history.write_through_kill(&mut nodes, rng.random());
        pauses.push((now_us(), history.revision()));
        if kill == 1 {
            add_snapshot(&world, &nodes[0]);
        }
    }
    let last = history.revision();
    assert_eq!(read_state(&nodes[0]), (last, history.state_at(last)));
    let listing = await_archived(&world, nodes[0].put("end", ""));
    drop(nodes);
    assert_eq!(listing["ranges"].as_array().unwrap().len(), 1, "{listing}");
    let entries = listing["ranges"][0]["last"]["index"].as_i64().unwrap();
    assert!(entries < last, "no entry holds several writes: {listing}");
    world.server("backup verify archive").ok();

    for point in 0..points {
        let pause = rng.random_range(1..pauses.len());
        let (from_us, from) = pauses[pause - 1];
        let (to_us, to) = pauses[pause];
        let revision = rng.random_range(1..=last);
        let (flags, expected) = match point % 5 {
            0 => (to_time(to_us), to..=to),
            1 => (to_time(rng.random_range(from_us..to_us)), from..=to),
            _ => (format!("--to-revision {revision}"), revision..=revision),
        };
        let node = restore(&world, "r1", &format!("{flags} --bump-revision 0"));
        let (revision, state) = read_state(&node);
        assert!(expected.contains(&revision), "{flags} gave {revision}");
        assert_eq!(state, history.state_at(revision), "{flags}");
        drop(node);
        fs::remove_dir_all(world.data("r1")).unwrap();
    }
}

#[test]
fn leases_users_and_functions_are_restored_as_of_the_point() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    node.cli("lease grant 1h --id a").ok();
    node.cli("set app/leased x --lease a").ok();
    let revision = node.put("app/key", "old");
    // None of the following commands creates a revision.
    let before_users = to_time(now_us());
    let module = wat::parse_str(include_str!("../../../../examples/functions/counter.wat"));
    world.file("counter.wasm", &module.unwrap());
    node.cli("function add counter counter.wasm").ok();
    node.cli("lease grant 2h --id b").ok();
    enable_auth(&node);
    let as_root = |node: &Node, args: &str| node.cli(format!("--user root:toor {args}")).ok();
    for args in [
        "lease revoke a",
        "lease revoke b",
        "function remove counter",
        "auth disable",
    ] {
        as_root(&node, args);
    }
    node.cli("user delete worker").ok();
    await_archived(&world, node.put("app/key", "new"));
    node.kill();

    let early = restore(
        &world,
        "r1",
        &format!("{before_users} --users then --bump-revision 0"),
    );
    assert_eq!(read_state(&early).0, revision);
    assert_eq!(early.cli("user list").ok(), "");
    early.cli("lease show a").ok();
    early.cli("lease show b").failed(3, "lease_not_found");
    assert!(!early.cli("function list").ok().contains("counter"));

    let exact = restore(
        &world,
        "r2",
        &format!("--to-revision {revision} --users then"),
    );
    exact.cli("get app/key").failed(6, "user_empty");
    let value = exact.cli("--user worker:secret get app/key");
    assert_eq!(value.ok(), "old\n");
    let lease = parse_json(&as_root(&exact, "lease show a --output json"));
    assert_eq!(lease["keys"][0]["key"], "app/leased");
    let lease = parse_json(&as_root(&exact, "lease show b --output json"));
    assert_eq!(lease["ttl"], 7200);
    assert_eq!(as_root(&exact, "change hits counter"), "1\n");

    let latest = restore(&world, "r3", "");
    assert_eq!(latest.get("app/key"), "new");
    latest.cli("lease show a").failed(3, "lease_not_found");
    assert_eq!(latest.cli("user list").ok(), "root\n");
    authenticate(&latest.address(), "worker", "secret").unwrap_err();
}

#[test]
fn restored_copy_has_the_deleted_keys_and_no_backup() {
    let world = World::new();
    let live = world.start("n1", "");
    enable_backup(&world, &live);
    for n in 0..20 {
        live.put(format!("app/{n}"), vec![n, 0xff]);
    }
    let before = live.scan(b"app/");
    live.cli("delete app/ --prefix --yes").ok();
    await_archived(&world, live.put("other", "kept"));

    let find = "watch app/ --prefix --filter delete --rev 1 --count 1 --output json";
    let deleted = live.cli(find).json()["mod_revision"].as_i64().unwrap();
    let scratch = restore(&world, "scratch", &format!("--to-revision {}", deleted - 1));
    scratch.cli("export app/ --file app.jsonl").ok();
    live.cli("import app.jsonl").ok();
    assert_eq!(live.scan(b"app/"), before);
    assert_eq!(live.get("other"), "kept");

    // Only the live cluster has a backup, and `backup` finds it through the setting.
    let backup = |node: &Node| world.server(format!("backup verify -h {}", node.address()));
    assert_contains(&backup(&live).ok(), "archive is intact");
    backup(&scratch).failed(2, "continuous backup is off");
    let outside = world.server("restore archive --data data-r1 --to-revision 999");
    outside.failed(2, "does not cover revision 999");
    outside.stderr_has("available: revisions 1 to ");
    let early = world.server(&["restore", "archive", "--to-time", "1h ago"]);
    early.failed(2, "available: revisions 1 to ");
    let local = world.server(&["restore", "archive", "--to-time", "2030-05-17 14:30 CST"]);
    local.failed(2, "time zone");
    live.cli("snapshot save saved").ok();
    let file = world.server("restore saved --data data-r1 --to-revision 2");
    file.failed(2, "saved holds a single state: revision ");
    assert!(!world.data("r1").exists());

    let url = format!("s3://bucket?endpoint=http://{}", closed_address());
    let set = format!("config set backup {url} -h {}", scratch.address());
    world.server(set).ok();
    backup(&scratch).failed(2, "pass the URL as SOURCE");
}

#[test]
fn damaged_missing_and_foreign_objects_are_named() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    for value in ["a", "b", "c"] {
        await_archived(&world, node.put("key", value));
    }
    node.kill();
    let snapshot = objects(&world, "snapshots").remove(0);
    let is_last_at_3 = |path: &PathBuf| path.to_string_lossy().contains("-r3-");
    let segment = objects(&world, "log").into_iter().find(is_last_at_3);
    let segment = segment.unwrap();
    // Files that do not belong to the archive are ignored.
    fs::write(segment.with_file_name("notes.txt"), "text").unwrap();
    world.server("backup verify archive").ok();

    let assert_rejected = |object: &Path, bytes: &[u8], exit: i32, code: &str| {
        let name = object.file_name().unwrap().to_str().unwrap();
        let original = fs::read(object).unwrap();
        fs::write(object, bytes).unwrap();
        let restored = world.server("restore archive --data data-r1");
        restored.failed(exit, code).stderr_has(name);
        assert!(!world.data("r1").exists(), "{code} left files behind");
        let verified = world.server("backup verify archive --json");
        let problems = &parse_json(&verified.failed(exit, code).stdout)["problems"];
        assert_contains(problems[0]["message"].as_str().unwrap(), name);
        fs::write(object, original).unwrap();
    };
    for object in [&snapshot, &segment] {
        let mut bytes = fs::read(object).unwrap();
        assert_rejected(object, &bytes[..bytes.len() - 1], 1, "data_corrupt");
        assert_rejected(object, b"<html>Not Found</html>", 1, "file_unusable");
        bytes[60] ^= 1;
        assert_rejected(object, &bytes, 1, "data_corrupt");
    }
    let renamed = fs::read(&objects(&world, "log")[0]).unwrap();
    assert_rejected(&segment, &renamed, 1, "data_corrupt");
    let other = world.start("other", "--cluster other");
    other.cli("snapshot save saved").ok();
    let foreign = fs::read(world.path("saved")).unwrap();
    assert_rejected(&snapshot, &foreign, 4, "cluster_mismatch");

    fs::remove_file(&segment).unwrap();
    let verified = world.server("backup verify archive");
    assert_contains(
        &verified.failed(1, "data_corrupt").stdout,
        "lacks log entries",
    );
    for (flags, exit) in [("", 1), ("--to-revision 3", 2), ("--to-revision 4", 2)] {
        let restored = world.server(format!("restore archive --data data-r1 {flags}"));
        restored.failed(exit, "available: revisions 1 to 2,");
    }
    let before_the_gap = restore(&world, "r1", "--to-revision 2 --users then");
    assert_eq!(before_the_gap.get("key"), "a");
    let empty = world.server("backup list data-n1");
    empty.failed(1, "data-n1 holds no backup");
}
