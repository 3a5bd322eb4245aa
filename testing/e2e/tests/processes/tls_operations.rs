//! Issuing credentials, revoking tokens, rotating the CA and moving a running cluster to TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use hstore_client::{AdminClient, Client, Read, Tls};
use hstore_core::key::KeyRange;
use hstore_harness::world::*;
use hstore_proto::hstore::v1::TlsMode;
use hstore_proto::hstore::v1::change_trust_request::Step;
use tokio::runtime::Runtime;

/// Writers that panic at the first failed write.
#[derive(Default)]
struct StrictWriters {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl StrictWriters {
    /// Starts a writer of unique keys under `prefix`.
    fn add(&mut self, prefix: &str, mut put: impl FnMut(String) + Send + 'static) {
        let stop = Arc::clone(&self.stop);
        let acknowledged = Arc::clone(&self.acknowledged);
        let prefix = format!("{prefix}{}", self.threads.len());
        self.threads.push(thread::spawn(move || {
            for n in (0_u64..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                put(format!("{prefix}/{n}"));
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        }));
    }

    /// Starts one writer per node, with the credentials in the directory `name`.
    fn with_credentials(world: &World, nodes: &[Node], name: &str) -> StrictWriters {
        let mut writers = StrictWriters::default();
        for node in nodes {
            let (runtime, client) = connect(world, node, name);
            writers.add(&format!("w/{name}"), move |key| {
                runtime.block_on(client.put(key, "v")).unwrap();
            });
        }
        writers.await_writes();
        writers
    }

    fn await_writes(&self) {
        let acknowledged = || self.acknowledged.load(Ordering::SeqCst);
        let target = acknowledged() + 20;
        wait_for("writes are acknowledged", || acknowledged() >= target);
    }

    /// Stops the writers and returns the number of keys written.
    fn finish(mut self) -> u64 {
        self.await_writes();
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().expect("no write fails");
        }
        self.acknowledged.load(Ordering::SeqCst)
    }
}

impl Drop for StrictWriters {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

/// Creates a client of one node, with the credentials in `dir`.
fn connect(world: &World, node: &Node, dir: &str) -> (Runtime, Client) {
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|it| world.path(dir).join(it));
    let tls = Tls::from_files(Some(&ca), Some((&cert, &key))).unwrap();
    let runtime = runtime();
    let addresses = vec![node.address().parse().unwrap()];
    let client = runtime.block_on(async { Client::with_tls(addresses, tls) });
    (runtime, client.unwrap())
}

/// Returns the ID and the text of a new join token.
fn create_token(world: &World) -> (String, String) {
    let created = world.server("token create --output json").json();
    let field = |name: &str| created[name].as_str().unwrap().to_owned();
    (field("id"), field("token"))
}

/// Runs `hstore-cli` with the credentials in `dir`.
fn cli_with(node: &Node, dir: &str, args: &str) -> CommandOutput {
    node.cli(format!(
        "--cacert {dir}/ca.pem --cert {dir}/cert.pem --key {dir}/key.pem {args}"
    ))
}

#[track_caller]
fn assert_key_count(world: &World, nodes: &[Node], dir: &str, expected: u64) {
    for node in nodes {
        let (runtime, client) = connect(world, node, dir);
        let count = client.count(KeyRange::prefix(&"w/".into()), Read::default());
        assert_eq!(runtime.block_on(count).unwrap().value, expected);
    }
}

#[test]
fn printed_credential_lines_work_for_every_client() {
    require!(probe(ETCDCTL));
    require!(probe("curl --version"));
    let world = World::new();
    let node = world.start("n1", "--tls");
    let dir = "it's mine";
    let args = ["credentials", "app", "--role", "root", "--dir", dir];
    let printed = world.server(&args).ok();
    let mode = world.path(dir).metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    world.server(&args).failed(4, "is not empty");

    let line = |program: &str| {
        let mut lines = printed.lines().map(str::trim);
        lines.find(|line| line.starts_with(program)).unwrap()
    };
    let shell = |line: &str| world.run(&mut world.command("sh", &["-c", line])).ok();
    assert_contains(&shell(line("etcdctl")), "n1");
    assert_contains(&shell(&format!("{} --fail", line("curl"))), "n1");
    let cli = |start| shell(&line(start).replacen("hstore-cli", cli_binary().to_str().unwrap(), 1));
    cli("hstore-cli context add");
    assert_contains(&cli("hstore-cli --context"), "n1");

    // The dashboard signs in with the password.
    let password = fs::read_to_string(world.path(dir).join("password")).unwrap();
    let ca = format!("{dir}/ca.pem");
    let user = format!("app:{password}");
    let put = ["--cacert", &ca, "--user", &user, "put", "key", "value"];
    let endpoint = format!("https://{}", node.address());
    world.etcdctl(&endpoint, &put).ok();

    world.server("credentials guest").stderr_has("has no role");
    cli_with(&node, "guest-credentials", "get key").failed(6, "permission_denied");
}

#[test]
fn revoked_token_is_refused() {
    let world = World::new();
    let _node = world.start("n1", "--tls");
    let (id, token) = create_token(&world);
    let is_listed = || world.server("token list").ok().contains(&id);
    wait_for("the token is listed", is_listed);
    world.server(format!("token revoke {id}")).ok();
    let (code, output) = world
        .launch("n2", format!("join --token {token}"))
        .wait_exit();
    assert_eq!(code, 6, "{output}");
    assert_contains(&output, "revoked");
    wait_for("the token is not listed", || !is_listed());
}

#[test]
fn ca_rotation_waits_for_every_member_and_fails_no_write() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    world.server("credentials app --role root --dir old").ok();
    world.server("credentials forgotten --role root").ok();
    nodes[2].stop();
    for node in &nodes[..2] {
        wait_for("the node serves the new user", || {
            cli_with(node, "old", "put key value").code == 0
        });
    }
    let old_writers = StrictWriters::with_credentials(&world, &nodes[..2], "old");
    for command in ["tls rotate-ca --timeout 500ms", "tls rotate-ca --finish"] {
        world.server(command).failed(5, "member n3");
    }
    nodes[2].restart();
    world.server("tls rotate-ca").ok();
    cli_with(&nodes[2], "old", "put key value").ok();

    world.server("credentials app --dir new").ok();
    let new_writers = StrictWriters::with_credentials(&world, &nodes, "new");
    let written = old_writers.finish();
    let listed = world.server("certificate list --json").json();
    assert_eq!(
        [0, 1].map(|it| &listed["certificates"][it]["ca"]),
        ["previous", "current"]
    );
    let refused = world.server("tls rotate-ca --finish");
    refused.failed(2, "locks out forgotten, until");
    world.server("tls rotate-ca --finish --yes").ok();
    assert_key_count(&world, &nodes, "new", written + new_writers.finish());
    cli_with(&nodes[2], "old", "get key").failed(6, "auth_failed");
    assert_contains(&world.server("token list --output json").ok(), "[]");
}

#[test]
fn plaintext_cluster_moves_to_tls_without_failing_a_write() {
    let world = World::new();
    // An election after a stall of the host would fail the writes in flight.
    let nodes = world.cluster(3, "--heartbeat 500ms --election 5s");
    world
        .server("credentials app")
        .failed(1, "hint: Run hstore-server tls enable");
    // Unlike hstore's client, these never retry.
    let mut writers = StrictWriters::default();
    for node in nodes.iter().chain(&nodes) {
        let mut kv = node.kv();
        writers.add("w/", move |key| {
            kv.put(key, "v").unwrap();
        });
    }
    writers.await_writes();
    // The first step is already taken, as after an interrupted run.
    runtime().block_on(async {
        let admin = AdminClient::connect(
            nodes[1].address().parse().unwrap(),
            &nodes[1].address(),
            None,
            None,
        )
        .await;
        let step = Step::Mode(TlsMode::Accept.into());
        admin.unwrap().change_trust(step).await.unwrap();
    });
    world.server("tls enable").ok();
    let written = writers.finish();

    world.server("credentials app --role root --dir app").ok();
    // Running it again must not replace the CA that has just issued a certificate.
    world.server("tls enable").ok();
    world.server("tls require").ok();
    let status = world.server("tls status --output json").json();
    for (index, node) in nodes.iter().enumerate() {
        assert_eq!(status["members"][index]["mode"], "required");
        assert!(node.kv().get("key").is_err());
    }
    assert_key_count(&world, &nodes, "app", written);
}
