//! Runs `migrate --check` against a running etcd.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use hstore_harness::tools;
use hstore_harness::world::*;
use hstore_links::{Addresses, Proxy};
use serde_json::{Value, json};

use crate::etcd_mode::{as_user, certificates, client, enable_auth, peer_flags};

/// Returns the flags of member `name` of the cluster `names`.
fn flags(world: &World, scheme: &str, names: &[&str], name: &str) -> String {
    let peer = |name| format!("{scheme}://{}", world.addresses(name).peer);
    let cluster: Vec<_> = names
        .iter()
        .map(|it| format!("{it}={}", peer(it)))
        .collect();
    let peer = peer(name);
    let url = format!("{scheme}://{}", client(world, name));
    format!(
        "--name={name} --data-dir=data-{name} --listen-peer-urls={peer} \
         --initial-advertise-peer-urls={peer} --listen-client-urls={url} \
         --advertise-client-urls={url} --initial-cluster={}",
        cluster.join(",")
    )
}

fn start(world: &World, program: &Path, name: &str, flags: &str) -> Process {
    let flags = format!("{flags} --strict-reconfig-check=false --bcrypt-cost=4");
    world.spawn(name, &mut world.command(program, flags))
}

fn put(world: &World, name: &str, key: &'static str) -> i64 {
    let mut kv = Kv::connect(&client(world, name));
    until("a write succeeds", || kv.put(key, key.to_uppercase()).ok())
}

/// Returns the report, after checking the exit code and that no temporary file is left.
fn check(world: &World, args: &str) -> Value {
    let temp = world.path("temp");
    fs::create_dir_all(&temp).unwrap();
    let mut command = world.command(server_binary(), format!("migrate --check --json {args}"));
    let output = world.run(command.env("TMPDIR", &temp));
    let report = parse_json(&output.stdout);
    assert_eq!(output.code, i32::from(report["result"] != "ready"));
    assert_eq!(fs::read_dir(temp).unwrap().count(), 0);
    report
}

fn ready(world: &World, args: &str) -> Value {
    let report = check(world, args);
    assert_eq!(report["result"], "ready", "{report:#}");
    report
}

#[track_caller]
fn assert_reports(report: &Value, status: &str, name: &str, text: &str) {
    let is_it =
        |it: &Value| it["status"] == status && it["name"] == name && it.to_string().contains(text);
    assert!(
        report["checks"].as_array().unwrap().iter().any(is_it),
        "{text}: {report:#}"
    );
    assert!(status != "failed" || report["result"] == "not_ready");
}

fn step_sizes(report: &Value) -> Vec<usize> {
    let steps = report["order"].as_array().unwrap().iter();
    steps
        .map(|it| it["members"].as_array().unwrap().len())
        .collect()
}

#[test]
fn cluster_is_ready_until_a_member_is_down_or_diverges() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let names = ["a", "b", "c", "d"];
    let flags = |name| flags(&world, "http", &names, name);
    let [_a, _b, _c, d] = names.map(|name| start(&world, &program, name, &flags(name)));
    let [.., revision] = ["d", "c", "b", "a"].map(|name| put(&world, name, "original"));
    let url = client(&world, "a");
    let own = format!("-- {}", flags("a"));
    let learner = world.addresses("e").peer;
    world
        .etcdctl(
            &url,
            format!("member add e --learner --peer-urls http://{learner}"),
        )
        .ok();
    Kv::connect(&url).compact(revision).unwrap();
    let status = |name: &str| {
        world
            .etcdctl(&client(&world, name), "endpoint status -w json")
            .json()[0]["Status"]
            .take()
    };

    let before = status("a");
    let report = ready(&world, &own);
    let after = status("a");
    assert_reports(&report, "ok", "hashes", "4 voters agree");
    assert_reports(&report, "unchecked", "hashes", "learner");
    assert_eq!(report["rehearsal"]["revision"], revision);
    assert_eq!(step_sizes(&report), [1, 1, 2, 1]);
    if before["raftTerm"] == after["raftTerm"] {
        assert_eq!(before["raftIndex"], after["raftIndex"]);
        let last = status(report["order"][3]["members"][0].as_str().unwrap());
        assert_eq!(last["header"]["member_id"], after["leader"]);
    }

    // Defragmenting commits the database, so the restart does not replay the value.
    world.etcdctl(&client(&world, "d"), "defrag").ok();
    // A write to a killed leader would take 7 s to time out.
    let id = after["header"]["member_id"].as_u64().unwrap();
    world.etcdctl(&client(&world, "d"), format!("move-leader {id:x}"));
    drop(d);
    put(&world, "a", "later");
    let report = check(&world, &format!("{own} --force-new-cluster"));
    assert_reports(&report, "failed", "health", &client(&world, "d"));
    assert_reports(
        &report,
        "failed",
        "links",
        &world.addresses("d").peer.to_string(),
    );
    assert_reports(&report, "failed", "flags", "would split");

    let file = world.data("d").join("member/snap/db");
    let mut bytes = fs::read(&file).unwrap();
    while let Some(offset) = bytes.windows(8).position(|it| it == b"ORIGINAL") {
        bytes[offset] = b'X';
    }
    fs::write(file, bytes).unwrap();
    let _d = start(&world, &program, "d", &flags("d"));
    put(&world, "d", "later");
    assert_reports(&check(&world, &own), "failed", "hashes", "diverged: hash");

    // Only the receiving member rejects a transaction that reads a compacted revision.
    let txn = r#"{"success":[{"request_put":{"key":"eA=="}},{"request_range":{"key":"eA==","revision":2}}]}"#;
    http(&url, "POST /v3/kv/txn", txn);
    assert_reports(
        &check(&world, &own),
        "failed",
        "hashes",
        "diverged: revision",
    );
}

#[test]
fn distant_member_is_replaced_last_and_slow_links_lengthen_the_estimate() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let names = ["a", "b", "c"];
    let _members =
        names.map(|name| start(&world, &program, name, &flags(&world, "http", &names, name)));
    for name in names {
        put(&world, name, "small");
    }
    let mut kv = Kv::connect(&client(&world, "a"));
    until("a write succeeds", || {
        kv.put("big", vec![1; 1_000_000]).ok()
    });
    let member = |report: &Value, step: usize| report["order"][step]["members"][0].clone();
    let report = ready(&world, &format!("--endpoints {}", client(&world, "a")));
    assert!(!report.to_string().contains("is slow"), "{report:#}");

    // The check runs beside the member that would be first, and reaches the others over slow links.
    let local = member(&report, 0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let _runtime = runtime.enter();
    // The proxy calls its clients node 0.
    proxy.links().limit(0, 300_000);
    let mut urls = Vec::new();
    for (number, name) in (1..).zip(names) {
        let mut addresses: Addresses = world.addresses(name);
        if local != name {
            addresses.client_told = world.addresses(&format!("{name}-proxy")).client;
            proxy.add_node(number, &addresses).unwrap();
            until("the proxy listens", || {
                std::net::TcpStream::connect(addresses.client_told).ok()
            });
        }
        urls.push(addresses.client_told.to_string());
    }
    let report = ready(&world, &format!("--endpoints {}", urls.join(",")));
    assert_eq!(member(&report, 2), local, "{report:#}");
    assert_reports(&report, "warning", "links", "is slow");
    let rehearsal_ms = report["rehearsal"]["duration_ms"].as_u64().unwrap();
    let estimate_ms = report["expected_pause_ms"].as_u64().unwrap();
    assert!(estimate_ms > 3500 + rehearsal_ms * 3 / 2, "{report:#}");
}

#[test]
fn static_pod_is_checked_with_its_own_certificates() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    certificates(&world).sign(&world, "old", &["127.0.0.1"], true);
    let names = ["a", "b", "c"];
    let flags = |name| {
        format!(
            "{} {}",
            flags(&world, "https", &names, name),
            peer_flags("peer")
        )
    };
    let _members = names.map(|name| start(&world, &program, name, &flags(name)));
    let url = |name| format!("https://{}", client(&world, name));
    for name in ["c", "b", "a"] {
        let put = format!("{} put k v", as_user("root"));
        wait_for("a write succeeds", || {
            world.etcdctl(&url(name), put.as_str()).code == 0
        });
    }
    let command = format!(
        "etcd {} --data-dir=/pod/$(DIR) --key-file /pod/server.key",
        flags("a")
    );
    let pod = json!({"spec": {
        "containers": [{"name": "sidecar"}, {
            "name": "etcd",
            "command": command.split_whitespace().collect::<Vec<_>>(),
            "env": [{"name": "DIR", "value": "data"}],
            "volumeMounts": [{"name": "v", "mountPath": "/pod"}, {"name": "v", "mountPath": "/pod/data", "subPath": "data-a"}],
        }],
        "volumes": [{"name": "v", "hostPath": {"path": world.dir()}}],
    }});
    world.file("pod.json", pod.to_string().as_bytes());
    assert_eq!(step_sizes(&ready(&world, "--pod pod.json")), [1, 1, 1]);

    enable_auth(&world, &url("a"));
    assert_reports(
        &check(&world, "--pod pod.json"),
        "failed",
        "health",
        "root role",
    );
    world.file("password", b"secret");
    let report = ready(
        &world,
        "--pod pod.json --user root --password-file password",
    );
    assert_eq!(report["rehearsal"]["auth_enabled"], true);
    let mut command = world.command(
        server_binary(),
        "migrate --check --temp-dir temp --pod pod.json",
    );
    world.run(command.env("HSTORE_USER", "root:secret")).ok();

    let changed = "--cert-file old.pem --key-file old.key --peer-cert-allowed-cn other";
    let report = check(
        &world,
        &format!("--cert root.pem --key root.key -- {} {changed}", flags("a")),
    );
    assert_reports(&report, "ok", "rehearsal", "1 key");
    assert_reports(&report, "failed", "certificates", "expired");
    assert_reports(&report, "failed", "links", "cannot connect");
    assert_reports(&report, "warning", "links", "cannot forward");
}

#[test]
fn problems_of_the_local_member_fail_the_check() {
    require!(probe(ETCD));
    let world = World::new();
    let flags = flags(&world, "http", &["a"], "a");
    let url = client(&world, "a");
    let etcd = start(&world, Path::new("etcd"), "a", &flags);
    put(&world, "a", "v");
    let lines = flags
        .split(' ')
        .map(|flag| flag[2..].replacen('=', ": ", 1));
    world.file("etcd.yaml", lines.collect::<Vec<_>>().join("\n").as_bytes());
    let text = world
        .server("migrate --check --temp-dir . --config-file etcd.yaml")
        .ok();
    assert_contains(&text, "1. a: writes pause");

    // A killed check left this behind.
    fs::create_dir_all(world.path("temp/hstore-rehearsal-0/data")).unwrap();
    let endpoints = format!("--endpoints {url}");
    assert_reports(&ready(&world, &endpoints), "unchecked", "members", "of a");
    for (flag, name, text) in [
        ("--nmae=a", "flags", "no flag"),
        ("--name=b", "flags", "no member named b"),
        (
            "--peer-cert-file=none --peer-key-file=none",
            "flags",
            "No such file",
        ),
        ("--data-dir=none", "disk", "running etcd"),
        ("--quota-backend-bytes=1", "limits", "exceeds the quota"),
    ] {
        assert_reports(
            &check(&world, &format!("-- {flags} {flag}")),
            "failed",
            name,
            text,
        );
    }
    http(
        &url,
        "POST /v3/maintenance/alarm",
        r#"{"action":1,"alarm":1,"memberID":1}"#,
    );
    assert_reports(&check(&world, &endpoints), "failed", "health", "NOSPACE");

    drop(etcd);
    assert_eq!(
        world.server("migrate --check --json -- data-a").json()["result"],
        "convertible"
    );
    let _hstore = world.spawn("hstore", &mut world.command(server_binary(), flags));
    put(&world, "a", "v");
    assert_reports(
        &check(&world, &endpoints),
        "failed",
        "health",
        "already replaced",
    );
}

#[test]
fn rehearsal_detects_a_database_that_differs_from_what_etcd_serves() {
    require!(probe(ETCD));
    let world = World::new();
    let flags = flags(&world, "http", &["a"], "a");
    let _etcd = start(&world, Path::new("etcd"), "a", &flags);
    put(&world, "a", "twice");
    put(&world, "a", "twice");
    ready(&world, &format!("-- {flags}"));

    // Renaming the record of revision 2 adds a key that etcd's index in memory lacks.
    let path = world.data("a").join("member/snap/db");
    let record = b"twice\x10\x02\x18\x02";
    let file = fs::File::options().write(true).open(&path).unwrap();
    for (offset, bytes) in (0..).zip(fs::read(path).unwrap().windows(record.len())) {
        if bytes == record {
            file.write_all_at(b"extra", offset).unwrap();
        }
    }
    let report = check(&world, &format!("-- {flags}"));
    assert_reports(&report, "failed", "rehearsal", "extra is missing in etcd");
}

#[test]
fn rehearsal_does_not_fill_a_small_disk() {
    require!(probe(ETCD));
    let world = World::new();
    let disk = require!(Disk::tmpfs(world.dir(), "small", "size=200m"));
    let dir = disk.path().display();
    let flags = format!("{} --data-dir={dir}/a", flags(&world, "http", &["a"], "a"));
    let _etcd = start(&world, Path::new("etcd"), "a", &flags);
    put(&world, "a", "v");
    let report = check(&world, &format!("--temp-dir {dir} -- {flags}"));
    assert_reports(&report, "failed", "disk", "the conversion needs");
    assert_reports(&report, "failed", "rehearsal", "--temp-dir");
    assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 1);
}

#[test]
fn unusable_arguments_and_manifests_are_refused() {
    let world = World::new();
    for args in [
        "",
        "--endpoints ,",
        "--pod a --config-file b",
        "--pod a --wal-dir b",
    ] {
        world
            .server(format!("migrate --check {args}"))
            .failed(2, "invalid_argument");
    }
    let doubling = "{name: ETCD_NAME, value: x$(ETCD_NAME)$(ETCD_NAME)},".repeat(20);
    let endpoint = closed_address();
    for (containers, text) in [
        ("", "not a Pod"),
        ("{command: [sh, -c, etcd]}", "its command is sh"),
        (
            "{args: [--name=$(A)], env: [{name: A, valueFrom: {}}]}",
            "value of A",
        ),
        (&format!("{{env: [{doubling}]}}"), "more than 1 MiB"),
    ] {
        world.file(
            "pod.yaml",
            format!("spec:\n  containers: [{containers}]").as_bytes(),
        );
        let report = check(&world, &format!("--pod pod.yaml --endpoints {endpoint}"));
        assert_reports(&report, "failed", "flags", text);
    }
}
