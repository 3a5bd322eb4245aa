//! A backup, encryption or audit that was asked for is present, or its absence fails. A snapshot
//! holds every acknowledged write.

use std::fs;
use std::process::Command;

use hstore_harness::world::*;
use hstore_links::{LinkFault, Proxy, between};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::continuous_backup::await_current;
use crate::formation::{Members, NAMES, put};

/// An age public key. No test decrypts.
const RECIPIENT: &str = "age1qtf8n77jl2vnnjhg05g9065k0wlpgqhrw95tmnxcy6zkh53mednqlc5pjt";
const AGE_HEADER: &[u8] = b"age-encryption.org/";
const SECRET: &str = "a value that only the key reveals";

fn server_with(world: &World, variables: &[(&str, &str)]) -> Command {
    let mut command = world.command(server_binary(), "");
    command.envs(variables.iter().copied());
    command
}

fn start_with(world: &World, name: &str, args: &str, variables: &[(&str, &str)]) -> Node {
    let command = server_with(world, variables);
    world.launch_with(name, command, args).ready()
}

/// Returns the settings that are set for the cluster.
fn settings(address: &str) -> Value {
    parse_json(&http(address, "GET /cluster/config", "").1)["cluster"].take()
}

/// Asserts which settings `doctor` reports as missing, and that the node's metric counts them.
#[track_caller]
fn assert_missing(node: &Node, expected: &[&str]) {
    let output = node.cli("doctor --json");
    let report = parse_json(&output.stdout);
    let all = report["findings"].as_array().unwrap().iter();
    let is_missing =
        |it: &&Value| it["code"] == "backup_stopped" || it["code"] == "setting_missing";
    let findings: Vec<&Value> = all.filter(is_missing).collect();
    assert_eq!(findings.len(), expected.len(), "{report}");
    for (finding, part) in findings.iter().zip(expected) {
        assert_contains(finding["message"].as_str().unwrap(), part);
        assert_eq!(finding["severity"], "problem");
        assert_eq!(output.code, 1);
    }
    let sample = format!("\nhstore_settings_missing {}\n", expected.len());
    assert_contains(&http(&node.address(), "GET /metrics", "").1, &sample);
}

fn restore(world: &World, source: &str, name: &str) {
    let line = format!("restore {source} --name {name} --data data-{name}");
    world.server(line).ok();
}

fn holds(file: &std::path::Path, part: &str) -> bool {
    memchr::memmem::find(&fs::read(file).unwrap_or_default(), part.as_bytes()).is_some()
}

#[test]
fn restored_cluster_lacks_its_backup_until_someone_decides() {
    let world = World::new();
    let location = world.path("backup").display().to_string();
    let mut old = world.start("old", "");
    old.cli(format!("config set backup {location}")).ok();
    await_current(&old);
    old.stop();

    restore(&world, "backup", "a");
    let mut first = world.start("a", "");
    assert_missing(&first, &[&location]);
    assert_eq!(settings(&first.address()), json!({}));
    first.kill();
    first.restart();
    let joined = world.join("b", &first, "");
    assert_missing(&joined, &[&location]);
    joined.cli("snapshot save undecided").ok();
    first.cli("config set backup off").ok();
    assert_missing(&joined, &[]);
    joined.cli("snapshot save decided").ok();
    drop((first, joined));

    restore(&world, "undecided", "c");
    let second = world.start("c", "");
    assert_missing(&second, &[&location]);
    second.cli("config unset backup").ok();
    assert_missing(&second, &[]);
    restore(&world, "decided", "d");
    assert_missing(&world.start("d", ""), &[]);
}

#[test]
fn recovered_cluster_continues_its_backup() {
    let world = World::new();
    let location = world.path("archive").display().to_string();
    let mut nodes = world.cluster(2, "");
    enable_backup(&world, &nodes[0]);
    nodes.iter_mut().for_each(Node::kill);
    world
        .server("recover --data data-n1 --yes --assume-down")
        .ok();
    let node = world.start("n1", "");
    assert_eq!(await_current(&node)["target"], location.as_str());
}

#[test]
fn variables_protect_the_first_request_and_yield_to_later_changes() {
    let world = World::new();
    let location = world.path("backup").display().to_string();
    let variables = [
        ("HSTORE_BACKUP", location.as_str()),
        ("HSTORE_BACKUP_RECIPIENTS", RECIPIENT),
        ("HSTORE_AUDIT_READ_PREFIXES", "secret/"),
        ("HSTORE_LEADER_PRIORITY", "n1=5,n2=3"),
        ("HSTORE_SCRUB_INTERVAL", "30m"),
    ];
    let node = world.launch_with("n1", server_with(&world, &variables), "start");
    let address = world.addresses("n1").client.to_string();
    let mut kv = Kv::connect(&address);
    until("the first write", || kv.put("secret/k", SECRET).ok());
    kv.get("secret/k").unwrap();
    let mut node = node.ready();
    for (variable, value) in variables {
        let name = variable["HSTORE_".len()..].to_lowercase().replace('_', "-");
        assert_eq!(settings(&address)[&name], value);
    }
    wait_for("the first read is audited", || {
        let files = files_under(&node.data.join("audit"));
        files.iter().any(|file| holds(file, "secret/k"))
    });
    await_current(&node);
    let archive = files_under(&world.path("backup"));
    assert!(!archive.iter().any(|file| holds(file, SECRET)));
    world.server("restore backup").failed(6, "--identity");
    assert_missing(&node, &[]);

    node.cli("config set scrub-interval 45m").ok();
    node.cli("config unset backup").ok();
    node.kill();
    let node = start_with(&world, "n1", "start", &variables);
    let join = format!("join {}", node.address());
    let joined = start_with(&world, "n2", &join, &variables);
    let expected = json!({
        "audit-read-prefixes": "secret/",
        "backup-recipients": RECIPIENT,
        "leader-priority": "n1=5,n2=3",
        "scrub-interval": "45m",
    });
    assert_eq!(settings(&joined.address()), expected);
    assert_missing(&joined, &[]);
}

#[test]
fn variable_that_an_existing_cluster_never_had_fails_doctor() {
    let world = World::new();
    world.start("n1", "").stop();
    let recipients = [("HSTORE_BACKUP_RECIPIENTS", RECIPIENT)];
    let first = start_with(&world, "n1", "start", &recipients);
    assert_eq!(settings(&first.address()), json!({}));
    assert_missing(&first, &["HSTORE_BACKUP_RECIPIENTS"]);
    first.cli("config unset backup-recipients").ok();
    assert_missing(&first, &[]);

    let join = format!("join {}", first.address());
    let joined = start_with(&world, "n2", &join, &[("HSTORE_AUDIT_PREFIXES", "*")]);
    assert_eq!(settings(&joined.address()), json!({}));
    assert_missing(&joined, &["HSTORE_AUDIT_PREFIXES"]);
    first.cli("config set audit-prefixes a/").ok();
    assert_missing(&joined, &[]);
}

#[test]
fn variables_complete_the_settings_of_a_restored_cluster() {
    let world = World::new();
    let [before, after] = ["before", "after"].map(|name| world.path(name).display().to_string());
    let mut old = world.start("old", "");
    old.cli(format!("config set backup {before}")).ok();
    old.cli("config set scrub-interval 45m").ok();
    old.cli("config set backup-recipients off").ok();
    old.cli("snapshot save saved").ok();
    old.stop();

    restore(&world, "saved", "r");
    let variables = [
        ("HSTORE_BACKUP", after.as_str()),
        ("HSTORE_BACKUP_RECIPIENTS", RECIPIENT),
        ("HSTORE_SCRUB_INTERVAL", "30m"),
    ];
    let node = start_with(&world, "r", "start", &variables);
    assert_eq!(await_current(&node)["target"], after.as_str());
    let expected =
        json!({"backup": after, "backup-recipients": RECIPIENT, "scrub-interval": "45m"});
    assert_eq!(settings(&node.address()), expected);
    assert_missing(&node, &[]);
}

#[test]
fn interrupted_founder_keeps_its_initial_settings() {
    require!(probe(STRACE));
    let world = World::new();
    // The process dies as it creates the store, when it has an identity but has committed nothing.
    let mut command = world.command("strace", "-f -o /dev/null -einject=/^mkdir:signal=KILL -P");
    command.arg(world.data("n1").join("store"));
    command.arg(server_binary());
    command.env("HSTORE_BACKUP_RECIPIENTS", RECIPIENT);
    world.launch_with("n1", command, "start").wait_exit();
    assert!(world.data("n1").join("identity").exists());

    let mut node = world.start("n1", "");
    assert_eq!(settings(&node.address())["backup-recipients"], RECIPIENT);
    node.cli("config unset backup-recipients").ok();
    node.kill();
    node.restart();
    assert_eq!(settings(&node.address()), json!({}));
}

#[test]
fn variables_apply_to_a_formation_with_etcds_flags() {
    let world = World::new();
    let members = Members::new(&world);
    let _processes = NAMES.map(|name| {
        let mut command = members.command(name);
        world.spawn(name, command.env("HSTORE_AUDIT_READ_PREFIXES", "secret/"))
    });
    for name in NAMES {
        put(&world, name, "k");
        let address = world.addresses(name).client.to_string();
        assert_eq!(settings(&address)["audit-read-prefixes"], "secret/");
    }
}

#[test]
fn invalid_variables_are_refused_without_their_values() {
    let world = World::new();
    let private_key = "AGE-SECRET-KEY-1MISPLACED";
    for (variables, part) in [
        (&[("HSTORE_BACKUP", "relative")][..], "absolute path"),
        (&[("HSTORE_BACKUP_RECIPIENTS", "")], "is empty"),
        (&[("HSTORE_BACKUP_RECIPIENTS", private_key)], "RECIPIENTS"),
        (&[("HSTORE_BACKUPS", "/a")], "did you mean HSTORE_BACKUP?"),
        (
            &[
                ("HSTORE_AUDIT_PREFIXES", "*"),
                ("HSTORE_AUDIT_LOG_BYTES", "off"),
            ],
            "audit-log-bytes is off",
        ),
    ] {
        let checked = world.run(server_with(&world, variables).args(["config", "check"]));
        checked.failed(2, "invalid_config").stderr_has(part);
        assert!(!checked.stderr.contains(private_key));
        let mut node = world.launch_with("n1", server_with(&world, variables), "start");
        let (code, output) = node.wait_exit();
        assert!(code == 2 && output.contains(part), "{output}");
    }
}

#[test]
fn no_route_returns_a_plaintext_snapshot_unasked() {
    require!(probe("curl --version"));
    require!(probe("etcdctl version"));
    let world = World::new();
    let node = world.start("n1", "");
    let address = node.address();
    node.cli(format!("config set backup-recipients {RECIPIENT}"))
        .ok();
    let is_encrypted = |name: &str| fs::read(world.path(name)).unwrap().starts_with(AGE_HEADER);

    let refused = world.etcdctl(&address, "snapshot save etcdctl");
    assert_ne!(refused.code, 0);
    refused.stderr_has("use hstore-cli snapshot save");
    assert!(!world.path("etcdctl").exists());

    let gateway = |header| http_with(&address, "POST /v3/maintenance/snapshot", &[header], "{}").1;
    assert_contains(&gateway("hstore-snapshot-format: hstore"), "hstore-cli");
    assert_contains(
        &gateway("hstore-snapshot-plaintext: false"),
        "invalid request",
    );
    assert_contains(&gateway("hstore-snapshot-plaintext: true"), "\"blob\"");

    for (query, expected) in [("", true), ("?encryption=off", false)] {
        let line = format!("-sSf --noproxy * -o rest http://{address}/cluster/snapshot{query}");
        world.run(&mut world.command("curl", line)).ok();
        assert_eq!(is_encrypted("rest"), expected, "{query}");
    }

    node.cli("snapshot save etcd --format etcd")
        .failed(2, "--plaintext");
    assert!(!world.path("etcd").exists());
    for (flags, expected) in [
        ("", true),
        ("--serializable", true),
        ("--plaintext", false),
        ("--plaintext --format etcd", false),
    ] {
        node.cli(format!("snapshot save cli --force {flags}")).ok();
        assert_eq!(is_encrypted("cli"), expected, "{flags}");
    }
}

#[test]
fn cut_off_node_gives_its_older_snapshot_only_on_request() {
    require!(probe("etcdctl version"));
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let mut nodes = world.proxied_cluster(&runtime, &mut proxy, "");
    let cut_off = (await_leader(&nodes) + 1) % 3;
    let old = nodes[cut_off].put("k", "old");
    nodes[cut_off].get("k");
    let links = between(&[cut_off as u32 + 1], &[1, 2, 3]);
    proxy.links().add_rule(links, LinkFault::Cut);
    nodes.swap(0, cut_off);
    let new = until("a write", || nodes[1].kv().put("k", "new").ok());
    let stale = &nodes[0];
    let address = nodes[0].address();

    let hosts = host_list(&nodes);
    let saved = world.cli(format!("-h {hosts} --json snapshot save current"));
    assert!(saved.json()["revision"].as_i64() >= Some(new));

    let refused = stale.cli("--timeout 2s snapshot save stale");
    assert_ne!(refused.code, 0);
    refused.stderr_has("--serializable");
    assert!(!world.path("stale").exists());
    let (status, problem) = http(&address, "POST /cluster/snapshot?timeout_ms=2000", "");
    assert!(status >= 500, "{status}");
    assert_contains(&problem, "consistency=serializable");

    let saved = stale.cli("--json snapshot save stale --serializable");
    assert_eq!(saved.json()["revision"], old);
    world.etcdctl(&address, "snapshot save etcdctl").ok();
}
