//! Tests how the binary selects its cluster and credentials: TLS options, local nodes and contexts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use hstore_client::NODE_NAME;
use hstore_client::local::{Details, Registry, RunningNode};
use hstore_fake_node::{Ca, FakeNode};
use tempfile::TempDir;
use tokio::process::Command;

/// A user's home directory with the credentials in `issued/`, and the node that they are for.
struct Home {
    dir: TempDir,
    ca: Ca,
    remote: FakeNode,
}

impl Home {
    fn new() -> Home {
        let dir = TempDir::new().unwrap();
        let ca = Ca::new("remote");
        let remote = FakeNode::start(&[]).with_tls(&ca.issue("127.0.0.1"), &ca);
        let home = Home { dir, ca, remote };
        let identity = home.ca.issue("alice");
        let (cert, key) = identity.split_at(identity.find("-----BEGIN PRIVATE").unwrap());
        home.write("both.pem", &identity);
        home.write("issued/ca.pem", &home.ca.pem());
        home.write("issued/cert.pem", cert);
        home.write("issued/key.pem", key);
        home.write(
            "issued/hosts",
            &format!("https://{}\n", home.remote.address),
        );
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    /// Starts a registered node whose cluster has its own CA.
    fn start_local(&self) -> (FakeNode, Ca) {
        let ca = Ca::new("local");
        let node = FakeNode::start(&[]).with_tls(&ca.issue(NODE_NAME), &ca);
        self.write("data/tls/ca.pem", &ca.pem());
        self.write("data/tls/admin.pem", &ca.issue("root"));
        let record = RunningNode {
            pid: std::process::id(),
            client_address: node.address.clone(),
            data: self.path("data"),
            ..RunningNode::default()
        };
        Registry::at(self.path("run"))
            .publish(&record, Details::default())
            .unwrap();
        (node, ca)
    }

    /// Runs a shell line in which `cli` is the binary and `$REMOTE` the node's address. Asserts its
    /// exit code and that its output contains `expected`.
    async fn run(&self, line: &str, exit: i32, expected: &str) {
        let output = Command::new("/bin/sh")
            .args(["-c", &format!("cli() {{ \"$CLI\" \"$@\" 2>&1; }}; {line}")])
            .current_dir(&self.dir)
            .env_clear()
            .env("CLI", env!("CARGO_BIN_EXE_hstore-cli"))
            .env("HOME", self.dir.path())
            .env("HSTORE_RUNTIME_DIR", self.path("run"))
            .env("REMOTE", &self.remote.address)
            .output();
        let output = output.await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(exit), "{line}: {text}");
        assert!(text.contains(expected), "{line}: {text}");
    }
}

fn keys(node: &FakeNode) -> String {
    node.state().written.concat().concat()
}

#[tokio::test]
async fn tls_options_come_from_flags_or_variables() {
    let home = Home::new();
    for (options, exit, expected) in [
        ("--cert issued/cert.pem --key issued/key.pem", 0, "OK"),
        ("--cert both.pem", 0, "OK"),
        ("", 6, "requires a client certificate"),
        ("--cert issued/cert.pem", 1, "pass the key with --key"),
        ("--cert none.pem", 1, "none.pem: no such file"),
        ("--key issued/key.pem", 2, "--key requires --cert"),
    ] {
        let line = format!("cli -h $REMOTE --cacert issued/ca.pem set k v {options}");
        home.run(&line, exit, expected).await;
    }
    let export =
        "export HSTORE_HOST=$REMOTE HSTORE_CACERT=issued/ca.pem HSTORE_CERT=issued/cert.pem";
    for command in [
        "HSTORE_KEY=issued/key.pem cli set k v",
        "HSTORE_KEY=none.pem cli --cert both.pem set k v",
        "echo 'set k v --user a:b' | cli --cert both.pem",
        "echo \"set k v -h $REMOTE\" | cli --cert both.pem",
    ] {
        home.run(&format!("{export}; {command}"), 0, "OK").await;
    }
    home.run(
        "cli -h http://$REMOTE --cert both.pem get k",
        2,
        "use https://",
    )
    .await;
    home.run("cli -h $REMOTE get k", 1, "https://").await;
}

#[tokio::test]
async fn local_credentials_reach_every_member_and_yield_to_an_explicit_certificate() {
    let home = Home::new();
    let (local, ca) = home.start_local();
    let member = FakeNode::start(&[]).with_tls(&ca.issue(NODE_NAME), &ca);
    let plain = FakeNode::start(&[]);
    home.run("cli set a v", 0, "OK").await;
    for node in [&local, &member, &plain] {
        home.run(&format!("cli -h {} set b v", node.address), 0, "OK")
            .await;
    }
    assert_eq!([&local, &member, &plain].map(keys), ["ab", "b", "b"]);
    home.run("cli --cert both.pem set c v", 6, "server does not trust")
        .await;
}

#[tokio::test]
async fn context_keeps_private_copies_and_leaves_local_nodes_reachable() {
    let home = Home::new();
    let (local, _ca) = home.start_local();
    home.run("cli context add prod --from issued", 0, "context use prod")
        .await;
    fs::remove_dir_all(home.path("issued")).unwrap();
    let saved = home.path(".config/hstore/contexts/prod");
    for file in ["context.json", "ca.pem", "client.pem"] {
        let mode = fs::metadata(saved.join(file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    for line in [
        "cli set a v",
        "cli --context prod set b v",
        "HSTORE_CONTEXT=prod cli set c v",
        "HSTORE_HOST=$LOCAL cli --context prod set d v",
        "cli context use prod && cd / && cli set e v",
        "cli -h $REMOTE set f v",
        "cli -h $LOCAL set g v",
        "HSTORE_HOST=$REMOTE cli --context local set h v",
        "printf 'set i v --context local\\nset j v' | cli",
    ] {
        home.run(&format!("LOCAL={}; {line}", local.address), 0, "OK")
            .await;
    }
    home.run("cli context list", 0, "*        prod   https://")
        .await;
    home.run("echo context use local | cli", 2, "cannot switch")
        .await;
    home.run("cli context remove prod && cli set k v", 0, "is local")
        .await;
    assert_eq!([&local, &home.remote].map(keys), ["aghik", "bcdefj"]);
    assert!(!saved.exists());
}

#[tokio::test]
async fn context_stores_absolute_paths_and_rejects_invalid_settings() {
    let home = Home::new();
    for (arguments, exit, expected) in [
        ("add a", 2, "needs --host or --from"),
        ("add a -h $REMOTE --user alice:secret", 2, "no password"),
        (
            "add a -h $REMOTE --cacert issued/hosts",
            1,
            "no certificate",
        ),
        ("add a --from none", 1, "none/hosts"),
        ("add local --from issued", 2, "built in"),
        ("add ../a --from issued", 2, "invalid context name"),
        ("remove ..", 2, "invalid context name"),
        ("use a", 2, "context a not found"),
    ] {
        home.run(&format!("cli context {arguments}"), exit, expected)
            .await;
    }
    assert!(!home.path(".config").exists());
    let add = "cli context add a -h $REMOTE --cacert issued/ca.pem --cert both.pem";
    home.run(
        &format!("{add} && cd / && cli --context a set k v"),
        0,
        "rev",
    )
    .await;
}

#[tokio::test]
async fn doctor_reports_two_clusters_and_failed_handshakes() {
    let home = Home::new();
    let other = |identity: String| FakeNode::start(&[]).with_tls(&identity, &home.ca);
    let second = other(home.ca.issue("127.0.0.1"));
    (home.remote.state().cluster_id, second.state().cluster_id) = (1, 2);
    let expired = other(home.ca.issue_until("127.0.0.1", 2001));
    let foreign = other(Ca::new("other").issue("127.0.0.1"));
    for (first, node, expected) in [
        ("$REMOTE", &second, "outage[several_clusters]"),
        ("$REMOTE", &foreign, "problem[tls_failed]"),
        ("$REMOTE", &expired, "outage[certificate_expired]"),
        ("", &expired, "outage[certificate_expired]"),
    ] {
        let hosts = format!("{first},{}", node.address);
        let line = format!("cli doctor --cacert issued/ca.pem --cert both.pem -h {hosts}");
        home.run(&line, 5, expected).await;
    }
}
