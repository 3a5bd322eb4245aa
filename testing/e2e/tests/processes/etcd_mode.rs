//! Runs nodes from etcd's flags, variables and configuration file.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use hstore_harness::world::{
    ETCD, ETCDCTL, Etcd, Kv, Process, World, assert_contains, closed_address, http, members, probe,
    require, runtime, server_binary, until, wait_for,
};

use crate::import_tls::Authority;

const TLS: &str = "--cert-file server.pem --key-file server.key --trusted-ca-file ca.pem \
    --client-cert-auth=true --peer-trusted-ca-file ca.pem --peer-client-cert-auth \
    --peer-cert-allowed-cn peer";

/// Returns a command that runs the server as `etcd`, with the directory and URLs of node `name`.
pub(crate) fn etcd(world: &World, name: &str, scheme: &str, flags: &str) -> Command {
    let link = world.path("etcd");
    if !link.exists() {
        std::os::unix::fs::symlink(server_binary(), &link).unwrap();
    }
    let addresses = world.addresses(name);
    let client = addresses.client;
    let peer = addresses.peer;
    let flags = format!(
        "--data-dir data-{name} --listen-peer-urls {scheme}://{peer} {flags} \
         --listen-client-urls {scheme}://{client} --advertise-client-urls {scheme}://{client}"
    );
    world.command(link, flags)
}

pub(crate) fn client(world: &World, name: &str) -> String {
    world.addresses(name).client.to_string()
}

/// Starts the member `name` of a new cluster of a, b and c, without waiting for it.
fn launch_member(world: &World, name: &str) -> Process {
    launch_member_with(world, name, "")
}

pub(crate) fn launch_member_with(world: &World, name: &str, flags: &str) -> Process {
    let url = |name| format!("http://{}", world.addresses(name).peer);
    let cluster = ["a", "b", "c"].map(|name| format!("{name}={}", url(name)));
    let flags = format!(
        "--name {name} --initial-advertise-peer-urls {} --initial-cluster {} \
         --initial-cluster-token t1 --initial-cluster-state new {flags}",
        url(name),
        cluster.join(",")
    );
    world.spawn(name, &mut etcd(world, name, "http", &flags))
}

pub(crate) fn await_value(world: &World, name: &str, key: &str) {
    let mut kv = Kv::connect(&client(world, name));
    until("the node has the key", || kv.get(key).ok().flatten());
}

/// Creates the CA `ca` and certificates for the nodes and for root.
pub(crate) fn certificates(world: &World) -> Authority {
    let ca = Authority::new(world, "ca");
    ca.sign(world, "server", &["127.0.0.1"], false);
    ca.sign(world, "peer", &["127.0.0.1"], false);
    ca.sign(world, "root", &[], false);
    ca
}

pub(crate) fn peer_flags(certificate: &str) -> String {
    format!("{TLS} --peer-cert-file {certificate}.pem --peer-key-file {certificate}.key")
}

pub(crate) fn as_user(name: &str) -> String {
    format!("--cacert ca.pem --cert {name}.pem --key {name}.key")
}

/// Starts node a as a cluster of its own, and returns its process and client URL.
fn start_alone(world: &World, scheme: &str, flags: &str) -> (Process, String) {
    let flags = format!("--name a {flags}");
    let mut process = world.spawn("a", &mut etcd(world, "a", scheme, &flags));
    process.await_output("cluster id");
    (process, format!("{scheme}://{}", client(world, "a")))
}

pub(crate) fn enable_auth(world: &World, url: &str) {
    for step in [
        "user add root:secret",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        world
            .etcdctl(url, format!("{} {step}", as_user("root")))
            .ok();
    }
}

/// Runs `member add` for node b, and returns the variables that it prints.
fn add_member(world: &World, url: &str, credentials: &str) -> Vec<(String, String)> {
    let (scheme, _) = url.split_once(':').unwrap();
    let peer = world.addresses("b").peer;
    let add = format!("{credentials} member add b --peer-urls {scheme}://{peer}");
    let printed = world.etcdctl(url, add).ok();
    let variables = printed.lines().filter_map(|line| line.split_once('='));
    variables
        .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

#[test]
fn force_new_cluster_recovers_once_even_if_the_flag_stays() {
    let world = World::new();
    let await_voters = |count| {
        wait_for("all members vote", || {
            let members = members(&client(&world, "a")).unwrap_or_default();
            members.len() == count && members.iter().all(|member| member.voter)
        });
    };
    let put = |key: &'static str| {
        let mut kv = Kv::connect(&client(&world, "a"));
        until("a write succeeds", || kv.put(key, "1").ok())
    };
    let force = || launch_member_with(&world, "a", "--force-new-cluster");
    let nodes = ["a", "b", "c"].map(|name| launch_member(&world, name));
    await_voters(3);
    put("old");
    drop(nodes);

    let survivor = force();
    await_voters(1);
    await_value(&world, "a", "old");
    // The unchanged command line of a member joins the recovered cluster.
    fs::remove_dir_all(world.data("b")).unwrap();
    let joined = launch_member(&world, "b");
    await_voters(2);
    let recovered = put("new");
    assert!(recovered > 1_000_000_000);
    drop((survivor, joined));

    // As after a power failure, the cluster has no quorum when the node starts.
    let mut survivor = force();
    survivor.await_output("--force-new-cluster is ignored");
    let _joined = launch_member(&world, "b");
    await_voters(2);
    assert!(put("newer") - recovered < 100);
}

#[test]
fn static_members_form_one_cluster_and_resume_with_a_majority() {
    let world = World::new();
    let nodes = ["c", "a", "b"].map(|name| launch_member(&world, name));
    wait_for("all members vote", || {
        let members = members(&client(&world, "a")).unwrap_or_default();
        members.iter().filter(|member| member.voter).count() == 3
    });
    // The key is longer than hstore's own default allows.
    let key = "k".repeat(20_000);
    let mut kv = Kv::connect(&client(&world, "b"));
    until("a write succeeds", || kv.put(key.clone(), "v").ok());
    for name in ["a", "b", "c"] {
        await_value(&world, name, &key);
    }
    drop(nodes);
    let _nodes = ["b", "c"].map(|name| launch_member(&world, name));
    await_value(&world, "c", &key);
}

#[test]
fn added_member_starts_from_the_printed_variables() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let (_a, url) = start_alone(&world, "http", "");
    world.etcdctl(&url, "put k v").ok();
    let variables = add_member(&world, &url, "");
    let ids = || -> BTreeSet<String> {
        let list = world.etcdctl(&url, "member list").ok();
        let ids = list.lines().filter_map(|line| line.split(',').next());
        ids.map(str::to_owned).collect()
    };
    let reserved = ids();
    for _start in ["join", "resume"] {
        let _b = world.spawn("b", etcd(&world, "b", "http", "").envs(variables.clone()));
        await_value(&world, "b", "k");
        assert_eq!(ids(), reserved);
    }
}

#[test]
fn added_member_needs_an_allowed_peer_certificate_but_no_password() {
    require!(probe(ETCDCTL));
    let world = World::new();
    certificates(&world);
    let (mut a, url) = start_alone(&world, "https", &peer_flags("peer"));
    enable_auth(&world, &url);
    let root = as_user("root");
    world.etcdctl(&url, format!("{root} put k v")).ok();
    let variables = add_member(&world, &url, &root);
    let launch = |certificate| {
        let mut command = etcd(&world, "b", "https", &peer_flags(certificate));
        world.spawn("b", command.envs(variables.clone()))
    };
    let list = || world.etcdctl(&url, format!("{root} member list")).ok();

    // The same CA signed this certificate, but its common name is not allowed.
    let rejected = launch("server");
    a.await_output("--peer-cert-allowed-cn");
    assert_contains(&list(), "unstarted");
    drop(rejected);

    let mut b = launch("peer");
    b.await_output("cluster id");
    let b_url = format!("https://{}", client(&world, "b"));
    wait_for("the new member serves reads", || {
        world.etcdctl(&b_url, format!("{root} get k")).stdout == "k\nv\n"
    });
    let list = list();
    assert!(list.contains(&b_url) && !list.contains("http://"), "{list}");
    assert_eq!(list.lines().count(), 2, "{list}");
}

#[test]
fn client_certificate_is_verified_and_names_the_user() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let ca = certificates(&world);
    ca.sign(&world, "alice", &[], false);
    ca.sign(&world, "expired", &[], true);
    let other = Authority::new(&world, "other");
    other.sign(&world, "stranger", &[], false);
    let (_a, url) = start_alone(&world, "https", &peer_flags("peer"));
    let put = |credentials: &str, key| world.etcdctl(&url, format!("{credentials} put {key} v"));

    std::thread::scope(|scope| {
        for credentials in [
            "--cacert ca.pem".to_owned(),
            as_user("expired"),
            as_user("stranger"),
        ] {
            // etcdctl retries until its timeout.
            scope.spawn(move || assert_ne!(put(&credentials, "rejected").code, 0));
        }
    });
    let plaintext = Kv::connect(&client(&world, "a")).put("rejected", "v");
    assert!(plaintext.is_err());
    let root = |line| world.etcdctl(&url, format!("{} {line}", as_user("root")));
    assert_eq!(root("get rejected").ok(), "");

    root("user add alice:secret").ok();
    root("role add own").ok();
    root("role grant-permission own write mine").ok();
    root("user grant-role alice own").ok();
    enable_auth(&world, &url);
    put(&as_user("alice"), "mine").ok();
    put(&as_user("alice"), "other").stderr_has("permission denied");

    other.sign(&world, "server", &["127.0.0.1"], false);
    wait_for("the replaced certificate is served", || {
        put("--cacert other.pem --cert root.pem --key root.key", "k").code == 0
    });
}

#[test]
fn configuration_file_sets_listeners_and_watch_progress() {
    require!(probe(ETCDCTL));
    // etcdctl 3.4 cannot request progress notifications.
    let etcdctl = require!(hstore_harness::tools::find("etcd", "etcdctl"));
    let world = World::new();
    let [first, second, peer, metrics] = [(); 4].map(|()| closed_address());
    let config = format!(
        "name: a\n\
         listen-client-urls: http://{first},http://{second}\n\
         advertise-client-urls: http://{second}\n\
         listen-peer-urls: http://{peer}\n\
         listen-metrics-urls: http://{metrics}\n\
         snapshot-count: 10000\n\
         experimental-watch-progress-notify-interval: 200000000\n"
    );
    world.file("etcd.yml", config.as_bytes());
    let mut command = world.command(server_binary(), "--config-file etcd.yml");
    let mut node = world.spawn("a", command.env("HSTORE_QUOTA_BYTES", "3GiB"));
    node.await_output("cluster id");
    assert_contains(&node.output(), "snapshot-count in etcd.yml:6 is ignored");
    assert!(world.path("a.etcd").is_dir());

    let check = || {
        world.etcdctl(&first, "put k v").ok();
        assert_contains(&world.etcdctl(&second, "member list").ok(), &second);
        for path in ["/metrics", "/health", "/livez", "/readyz"] {
            assert_eq!(http(&metrics, &format!("GET {path}"), "").0, 200, "{path}");
        }
        let range = http(&metrics, "POST /v3/kv/range", r#"{"key":"aw=="}"#);
        assert_eq!(range.0, 404);
        let host = [("host", "any.example")];
        let fetch = hstore_harness::http::fetch(&first, "GET /k", &host, "");
        assert_ne!(runtime().block_on(fetch).unwrap().status(), 421);
        let watch = format!("--endpoints {first} watch idle --progress-notify");
        let mut watch = world.command(&etcdctl, watch);
        world
            .spawn("watch", &mut watch)
            .await_output("progress notify");
        let settings = world.server("config print --node a").ok();
        assert_contains(&settings, "auto-compaction = \"off\"");
        assert_contains(&settings, "quota-bytes = \"3GiB\"");
    };
    check();
    world.server("restart a").ok();
    check();
}

#[test]
fn native_commands_refuse_etcd_data_until_it_is_imported() {
    require!(probe(ETCD));
    let world = World::new();
    let source = Etcd::start(&world, "a");
    Kv::connect(&source.address).put("k", "v").unwrap();
    let import = format!("import-etcd {} --once --name a", source.address);
    let addresses = world.addresses("b");
    let ports = format!(
        "--listen {} --peer-listen {}",
        addresses.client, addresses.peer
    );
    for output in [
        world.server(format!("start --data data-a {ports}")),
        world.server(format!("join {} --data data-a {ports}", closed_address())),
        world.server(format!("{import} --data data-a")),
    ] {
        output
            .failed(1, "data_unusable")
            .stderr_has("with etcd's flags");
    }
    assert_eq!(fs::read_dir(world.data("a")).unwrap().count(), 1);

    world
        .server(format!("{import} --cluster t1 --data imported"))
        .ok();
    drop(source);
    fs::rename(world.data("a"), world.path("old")).unwrap();
    fs::rename(world.path("imported"), world.data("a")).unwrap();
    let _nodes = ["b", "c", "a"].map(|name| launch_member(&world, name));
    for name in ["a", "b", "c"] {
        await_value(&world, name, "k");
    }
}

#[test]
fn limits_out_of_range_are_replaced_with_a_warning() {
    let world = World::new();
    let flags = "--max-request-bytes=1 --max-txn-ops=18446744073709551615 \
                 --auth-token-ttl=99999999999 --auto-compaction-retention=2000000 \
                 --grpc-keepalive-interval=99h --watch-progress-notify-interval=99h";
    let node = world.spawn("a", &mut etcd(&world, "a", "http", flags));
    let address = client(&world, "a");
    wait_for("the node serves", || {
        Kv::connect(&address).put("k", "v").is_ok()
    });
    assert_contains(&node.output(), "--max-request-bytes is raised to 1024");
    assert_contains(&node.output(), "--max-txn-ops is lowered to 65536");
}

#[test]
fn messages_name_the_etcd_option() {
    let world = World::new();
    let run = |flags| world.run(&mut etcd(&world, "a", "http", flags));
    let version = run("--version").ok();
    assert!(version.starts_with("etcd Version: 3.6.0\n") && version.contains("hstore"));
    run("--bcrypt-cost 31")
        .failed(2, "invalid_config")
        .stderr_has("--bcrypt-cost");
    run("--seeds a")
        .failed(2, "invalid_argument")
        .stderr_has("hstore-server start --seeds");
    assert!(!world.data("a").exists());
    let _taken = std::net::TcpListener::bind(world.addresses("a").peer).unwrap();
    run("").stderr_has("--listen-peer-urls");

    let mut native = world.command(server_binary(), "start --max-txn-ops 0");
    native.envs([("ETCD_CERT_FILE", "a"), ("ETCD_SERVICE_HOST", "b")]);
    world
        .run(&mut native)
        .failed(2, "ETCD_CERT_FILE would be ignored");
    native.env_remove("ETCD_CERT_FILE").env("ETCD_NAME", "a");
    world
        .run(&mut native)
        .stderr_has("warning: ignoring ETCD_NAME;");
}

#[test]
fn every_flag_of_the_reference_etcd_is_known() {
    let reference = require!(hstore_harness::tools::find("etcd", "etcd"));
    let world = World::new();
    let help = world.server("-help").ok();
    let help = ["", "experimental-"].map(|prefix| help.replace("[experimental-]", prefix));
    let help = help.concat();
    let known: BTreeSet<&str> = help.split([' ', '=', '\n']).collect();
    let output = world.run(&mut world.command(reference, "--help"));
    let usage = output.stdout + &output.stderr;
    let flags = usage.lines().filter(|line| line.starts_with("  --"));
    let flags: BTreeSet<&str> = flags.filter_map(|l| l.split_whitespace().next()).collect();
    let unknown: Vec<_> = flags.difference(&known).collect();
    assert!(flags.len() > 100 && unknown.is_empty(), "{unknown:?}");
}
