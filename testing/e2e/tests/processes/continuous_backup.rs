//! Continuous backup on real processes: to a directory across leader changes, and to S3.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use hstore_harness::tools;
use hstore_harness::world::{
    Journal, Node, Process, Signal, World, Writers, assert_contains, await_leader, http, noise,
    parse_json, probe, require, server_binary, until, wait_for,
};
use hstore_links::take_port;
use serde_json::{Value, json};

const KEY_ID: &str = "test-key-id";
const SECRET: &str = "test-secret-key";

fn set(world: &World, node: &Node, key: &str, value: &str) {
    let args = ["config", "set", key, value, "--host", &node.address()];
    world.server(&args).ok();
}

#[track_caller]
fn await_status(node: &Node, condition: impl Fn(&Value) -> bool) -> Value {
    until("the backup has the expected status", || {
        let (_code, body) = http(&node.address(), "GET /cluster/backup", "");
        Some(parse_json(&body)).filter(&condition)
    })
}

/// Waits until `node` reports that the backup has every acknowledged write.
#[track_caller]
pub(crate) fn await_current(node: &Node) -> Value {
    until("a linearizable read", || node.kv().count().ok());
    let applied = node.status().unwrap().log.unwrap().applied_index;
    await_status(node, |status| {
        let is_healthy = status["restorable"] == true && status["error"].is_null();
        is_healthy && status["archived_index"].as_u64() >= Some(applied)
    })
}

pub(crate) fn snapshots(backup: &Path, node: &Node) -> Vec<String> {
    let directory = backup.join(&node.record().cluster_id).join("snapshots");
    let names = fs::read_dir(directory).unwrap().flatten();
    let names = names.map(|file| file.file_name().into_string().unwrap());
    names.filter(|name| !name.contains('#')).collect()
}

/// Verifies a backup, and starts a node from its latest state.
fn restore(world: &World, source: &str) -> Node {
    let restore = format!("restore {source} --name restored --data data-restored");
    for args in [format!("backup verify {source}"), restore] {
        let mut command = world.command(server_binary(), args);
        command.env("AWS_ACCESS_KEY_ID", KEY_ID);
        world.run(command.env("AWS_SECRET_ACCESS_KEY", SECRET)).ok();
    }
    world.launch("restored", "start").ready()
}

#[test]
fn backup_has_no_gap_after_a_paused_and_a_killed_leader() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let backup = world.path("backup");
    set(&world, &nodes[0], "backup", backup.to_str().unwrap());
    for node in &nodes {
        await_current(node);
    }
    let journal = Journal::default();
    let paused = nodes.remove(await_leader(&nodes));
    let addresses: Vec<String> = nodes.iter().map(Node::address).collect();
    let writers = Writers::start(&journal, &addresses, 2);
    writers.await_writes(20);
    paused.pause(true);
    let leader = await_leader(&nodes);
    writers.await_writes(20);
    paused.pause(false);
    await_current(&paused);
    writers.await_writes(20);
    nodes[leader].kill();
    nodes[leader] = paused;
    writers.await_writes(20);
    writers.stop();

    let follower = &nodes[1 - await_leader(&nodes)];
    assert_eq!(await_current(follower)["gap"], Value::Null);
    assert_eq!(snapshots(&backup, follower).len(), 1, "only the log is new");
    let (_code, metrics) = http(&follower.address(), "GET /metrics", "");
    assert_contains(&metrics, "\nhstore_backup_age_seconds ");
    assert_contains(&metrics, "\nhstore_backup_failing 0\n");
    drop(nodes);
    journal.check(&restore(&world, "backup").scan(b""), "the backup");
}

#[test]
fn retention_deletes_only_expired_objects_of_its_own_cluster() {
    let world = World::new();
    let backup = world.path("backup");
    let [other, mut node] = ["other", "own"].map(|name| {
        let node = world.start(name, &format!("--cluster {name}"));
        set(&world, &node, "backup", backup.to_str().unwrap());
        node
    });
    let [others, first] = [&other, &node].map(|node| {
        await_current(node);
        snapshots(&backup, node).remove(0)
    });
    set(&world, &node, "backup-retention", "1s");
    node.put("early", "1");
    wait_for("the first snapshot has expired", || {
        !snapshots(&backup, &node).contains(&first)
    });
    assert_eq!(snapshots(&backup, &other), [others]);

    // A graceful stop archives the writes since the last interval.
    // That step has a time limit, and the node reports when a slow disk exceeds it.
    let last = ["2", "3", "4"].into_iter().find(|value| {
        if node.process.has_exited() {
            node.restart();
            await_current(&node);
        }
        node.put("last", *value);
        node.stop();
        !node.output().contains("stopped archiving before")
    });
    let last = last.expect("a stop finishes archiving");
    fs::remove_dir_all(&node.data).unwrap();
    let cluster = &node.record().cluster_id;
    let data = node.data.display();
    let restore = format!("restore backup --source-cluster {cluster} --name own --data {data}");
    world.server(restore).ok();
    node.restart();
    assert_eq!([node.get("early"), node.get("last")], ["1", last]);
}

#[test]
fn doctor_reports_a_directory_that_is_not_shared() {
    let world = World::new();
    let launch = |name: &str, args: String| {
        let mut command = world.command(server_binary(), "");
        fs::create_dir(world.path(name)).unwrap();
        command.current_dir(world.path(name));
        world.launch_with(name, command, args).ready()
    };
    let first = launch("n1", "start".to_owned());
    let second = launch("n2", format!("join {}", first.address()));
    second.await_voters(2);
    // This path names a different directory in each process.
    set(&world, &first, "backup", "/proc/self/cwd/backup");
    for node in [&first, &second] {
        await_status(node, |status| status["warnings"][0].is_string());
    }
    let report = second.cli("doctor");
    assert_contains(&report.stdout, "backup /proc/self/cwd/backup: ");
    assert_contains(&report.stdout, "problem[backup_standby]");
    assert_contains(&report.stdout, "the location is not shared");
}

/// A SeaweedFS server with the bucket `backups`.
struct Seaweed {
    process: Process,
    endpoint: String,
    /// The Unix sockets that it creates at fixed paths.
    sockets: Vec<String>,
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        for socket in &self.sockets {
            let _absent = fs::remove_file(socket);
        }
    }
}

fn start_seaweedfs(world: &World, weed: &Path) -> Seaweed {
    let config = json!({"identities": [{
        "name": "test",
        "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}],
        "actions": ["Admin", "Read", "Write", "List"],
    }]});
    world.file("s3.json", config.to_string().as_bytes());
    fs::create_dir(world.path("weed")).unwrap();
    let flags = "server -dir=weed -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
                 -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=32 \
                 -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 -s3.config=s3.json \
                 -s3.localSocket=s3.sock -s3.port.iceberg=0";
    let mut command = world.command(weed, flags);
    // One volume is enough. Even so, SeaweedFS delays writes until 15 s after its start.
    command.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
    let mut sockets = Vec::new();
    let [.., s3_port] = ["master", "volume", "filer", "s3"].map(|service| {
        let [port, grpc] = [(); 2].map(|()| take_port(&[Ipv4Addr::LOCALHOST]).unwrap());
        command.arg(format!("-{service}.port={port}"));
        command.arg(format!("-{service}.port.grpc={grpc}"));
        sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
        port
    });
    let process = world.spawn("weed", &mut command);
    let endpoint = format!("http://127.0.0.1:{s3_port}");
    let create = format!(
        "curl -fsS --noproxy * -m 5 -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u {KEY_ID}:{SECRET} \
         {endpoint}/backups"
    );
    // A request that timed out may have created the bucket.
    let exists = create.replace("-X PUT", "-I");
    until("the bucket is created", || {
        probe(&create).or_else(|_| probe(&exists)).ok()
    });
    Seaweed {
        process,
        endpoint,
        sockets,
    }
}

#[test]
fn s3_needs_explicit_credentials_and_never_blocks_writes() {
    let weed = require!(tools::find("seaweedfs", "weed"));
    require!(probe("curl --version"));
    let world = World::new();
    let mut command = world.command(server_binary(), "");
    command.env("AWS_SHARED_CREDENTIALS_FILE", world.path("credentials"));
    command
        .env_remove("AWS_ACCESS_KEY_ID")
        .env_remove("AWS_PROFILE");
    let node = world.launch_with("n1", command, "start").ready();
    // More than one part of an upload.
    for n in 0..9 {
        node.put(format!("large/{n}"), noise(n, 1 << 20));
    }
    let seaweedfs = start_seaweedfs(&world, &weed);
    let url = format!("s3://backups/a/b?endpoint={}", seaweedfs.endpoint);
    set(&world, &node, "backup", &url);
    let await_error = |part: &str| {
        let has_part = |error: &str| error.contains(part);
        await_status(&node, |it| it["error"].as_str().is_some_and(has_part));
    };
    await_error("credentials: No such file");
    let use_secret = |secret: &str| {
        let keys = format!("aws_access_key_id={KEY_ID}\naws_secret_access_key={secret}");
        world.file("credentials", format!("[default]\n{keys}").as_bytes());
    };
    use_secret("wrong");
    await_error("403");
    assert_contains(&node.cli("doctor").stdout, "problem[backup_failing]");
    use_secret(SECRET);
    await_current(&node);

    seaweedfs.process.signal(Signal::STOP).unwrap();
    until("the backup falls behind", || {
        let revision = node.put("during", "outage");
        let status = await_status(&node, |_| true);
        (status["age_ms"].as_u64() > Some(2000)).then_some(revision)
    });
    seaweedfs.process.signal(Signal::CONT).unwrap();
    assert_eq!(await_current(&node)["gap"], Value::Null);
    assert_eq!(restore(&world, &url).scan(b""), node.scan(b""));
    let log = node.output();
    assert!(!log.contains(SECRET) && !log.contains(KEY_ID), "{log}");
}
