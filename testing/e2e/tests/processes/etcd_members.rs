//! Adds and updates members that run with etcd's flags.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use hstore_harness::world::{
    Kv, Process, TIMEOUT, World, closed_address, http, parse_json, server_binary, until, wait_for,
};
use serde_json::{Value, json};

use crate::import_tls::Authority;

const CERTIFICATE: &str = "--peer-cert-file peer.pem --peer-key-file peer.key \
    --peer-trusted-ca-file ca.pem --peer-client-cert-auth";
const EXISTING: &str = "--initial-cluster-state existing";

/// The members a and b. Both are needed for a quorum, so a write proves that they are connected.
struct Pair {
    world: World,
    /// Their peer URLs in the `--initial` flags.
    urls: [String; 2],
}

const NAMES: [&str; 2] = ["a", "b"];

impl Pair {
    fn new(schemes: [&str; 2]) -> Pair {
        let world = World::new();
        Authority::new(&world, "ca").sign(&world, "peer", &["127.0.0.1"], false);
        let urls = [0, 1].map(|n| format!("{}://{}", schemes[n], world.addresses(NAMES[n]).peer));
        Pair { world, urls }
    }

    /// Starts member `n`, and waits until its port is open. `flags` override the usual ones.
    fn start(&self, n: usize, flags: &str) -> Process {
        let name = NAMES[n];
        let url = &self.urls[n];
        let client = self.client(n);
        let [a, b] = &self.urls;
        let flags = format!(
            "--name {name} --data-dir data-{name} --listen-client-urls http://{client} \
             --listen-peer-urls {url} --initial-advertise-peer-urls {url} \
             --initial-cluster a={a},b={b} {flags}"
        );
        let process = self
            .world
            .spawn(name, &mut self.world.command(server_binary(), flags));
        until("the port is open", || TcpStream::connect(&client).ok());
        process
    }

    fn start_alone(&self, flags: &str) -> Process {
        let process = self.start(0, &format!("--initial-cluster a={} {flags}", self.urls[0]));
        self.write(0);
        process
    }

    fn start_both(&self, flags: &str) -> [Process; 2] {
        let processes = [0, 1].map(|n| self.start(n, flags));
        self.write(1);
        self.write(0);
        processes
    }

    fn client(&self, n: usize) -> String {
        self.world.addresses(NAMES[n]).client.to_string()
    }

    fn write(&self, n: usize) -> i64 {
        until("a write succeeds", || {
            Kv::connect(&self.client(n)).put("k", "v").ok()
        })
    }

    /// Waits for a successful response of member `n`.
    fn call(&self, n: usize, path: &str, body: Value) -> Value {
        until(path, || {
            let (status, text) = http(
                &self.client(n),
                &format!("POST /v3/{path}"),
                &body.to_string(),
            );
            (status == 200).then(|| parse_json(&text))
        })
    }

    fn members(&self) -> Vec<Value> {
        let list = self.call(0, "cluster/member/list", json!({}));
        list["members"].as_array().unwrap().clone()
    }

    fn member(&self, n: usize) -> Value {
        until("the member has joined", || {
            self.members()
                .into_iter()
                .find(|member| member["name"] == NAMES[n])
        })
    }

    fn listed_urls(&self) -> [Value; 2] {
        [0, 1].map(|n| self.member(n)["peerURLs"][0].take())
    }

    fn add_learner(&self, url: &str) -> Value {
        let request = json!({"peerURLs": [url], "isLearner": true});
        self.call(0, "cluster/member/add", request)["member"]["ID"].take()
    }

    fn update(&self, id: &Value, url: &str) {
        self.call(
            0,
            "cluster/member/update",
            json!({"ID": id, "peerURLs": [url]}),
        );
    }
}

#[test]
fn learner_stays_one_under_another_spelling_and_without_its_directory() {
    let pair = Pair::new(["http"; 2]);
    let _a = pair.start_alone("");
    // This name fails to resolve without a query.
    let id = pair.add_learner(&pair.urls[1].replace("127.0.0.1", "no..name"));
    let mut b = pair.start(1, EXISTING);
    b.await_output("does not resolve");
    let added = pair.urls[1].replace("127.0.0.1", "localhost");
    pair.update(&id, &added);
    b.await_output("staying a learner");
    assert_eq!(
        (&pair.member(1)["ID"], &pair.listed_urls()[1]),
        (&id, &json!(added))
    );

    drop(b);
    let revision = pair.write(0);
    fs::remove_dir_all(pair.world.data("b")).unwrap();
    let _b = pair.start(1, EXISTING);
    let status = pair.call(1, "maintenance/status", json!({}));
    assert_eq!(status["header"]["revision"], revision.to_string());
    wait_for("the old ID is removed", || pair.member(1)["ID"] != id);
    assert_eq!(pair.member(1)["isLearner"], true);
    assert_eq!(pair.members().len(), 2);
}

#[test]
fn updated_url_outlasts_the_initial_flags() {
    let pair = Pair::new(["http"; 2]);
    let nodes = pair.start_both("");
    let urls = [0, 1].map(|n| {
        let url = format!("http://{}", closed_address());
        pair.update(&pair.member(n)["ID"], &url);
        url
    });
    let revision = pair.write(0).to_string();
    drop(nodes);
    let _nodes = [0, 1].map(|n| {
        let start = Instant::now();
        let process = pair.start(n, &format!("--listen-peer-urls {}", urls[n]));
        // The first member finds no leader. Only then may it report an old revision.
        let status = pair.call(n, "maintenance/status", json!({}));
        assert!(status["header"]["revision"] == revision || start.elapsed().as_secs() >= 3);
        process
    });
    pair.write(1);
    assert_eq!(pair.listed_urls(), urls);
}

#[test]
fn running_cluster_moves_to_https_one_member_at_a_time() {
    let pair = Pair::new(["http"; 2]);
    let mut nodes = pair.start_both(CERTIFICATE);
    let mut urls = pair.urls.clone();
    for (n, node) in nodes.iter_mut().enumerate() {
        node.await_output("accepts plaintext");
        urls[n] = urls[n].replace("http", "https");
        pair.update(&pair.member(n)["ID"], &urls[n]);
        pair.write(n);
        node.kill();
        *node = pair.start(n, &format!("{CERTIFICATE} --listen-peer-urls {}", urls[n]));
        pair.write(n);
        assert_eq!(pair.listed_urls(), urls);
    }
}

#[test]
fn members_with_different_schemes_form_a_cluster() {
    let pair = Pair::new(["http", "https"]);
    let _nodes = pair.start_both(CERTIFICATE);
    assert_eq!(pair.listed_urls(), pair.urls);
}

#[test]
fn added_member_must_use_the_scheme_that_it_was_added_with() {
    let pair = Pair::new(["https", "http"]);
    let _a = pair.start_alone(CERTIFICATE);
    let id = pair.add_learner(&pair.urls[1].replace("http", "https"));
    let flags = format!(
        "--name b --data-dir data-b --listen-client-urls http://{} --listen-peer-urls {2} \
         --initial-cluster a={},b={} {CERTIFICATE} {EXISTING}",
        pair.client(1),
        pair.urls[0],
        pair.urls[1]
    );
    pair.world.server(flags).stderr_has("was added as https://");
    pair.update(&id, &pair.urls[1]);
    let mut b = pair.start(1, &format!("{CERTIFICATE} {EXISTING}"));
    b.await_output("staying a learner");
    assert_eq!(pair.listed_urls(), pair.urls);
}

#[test]
fn peer_that_is_listed_with_https_is_never_dialed_in_plaintext() {
    const TLS_HANDSHAKE: u8 = 0x16;
    const HANDSHAKE_FAILURE: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 40];
    let pair = Pair::new(["http"; 2]);
    let nodes = pair.start_both(CERTIFICATE);
    pair.update(
        &pair.member(1)["ID"],
        &pair.urls[1].replace("http", "https"),
    );
    drop(nodes);
    for flags in [CERTIFICATE, ""] {
        let listener = TcpListener::bind(pair.world.addresses("b").peer).unwrap();
        listener.set_nonblocking(true).unwrap();
        let a = pair.start(0, flags);
        let mut received = 0;
        wait_for("the peer is reported", || {
            let is_reported = a.output().contains("peer is unreachable");
            while let Ok((mut stream, _)) = listener.accept() {
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                let mut hello = [TLS_HANDSHAKE; 4096];
                received += stream.read(&mut hello).unwrap_or(0);
                assert_eq!(hello[0], TLS_HANDSHAKE);
                // Without an alert, the node would send an HTTP/2 preface to explain the failure.
                let _closed = stream.write_all(&HANDSHAKE_FAILURE);
            }
            is_reported
        });
        assert_eq!(received == 0, flags.is_empty());
    }
}
