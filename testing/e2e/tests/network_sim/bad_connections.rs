//! Sends garbage, oversized frames and incomplete frames to both ports of a serving node.
//!
//! The node must close each such connection within a time limit, without affecting other clients.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hstore_client::Client;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};
use turmoil::Sim;
use turmoil::net::TcpStream;

use crate::host::{CLIENT_PORT, CONNECTIONS_MAX, Host, NODES, PEER_PORT, simulation};
use crate::net::Net;

/// Time limit for closing a connection after a protocol error.
const INVALID_MAX: Duration = Duration::from_secs(2);

/// Time limit for an idle HTTP/1 connection, on which the node waits for the next request.
const HTTP1_IDLE_MAX: Duration = Duration::from_secs(32);

/// Time limit for a connection whose protocol is not yet known.
const PREFACE_MAX: Duration = Duration::from_secs(11);

/// Time limit for a stalled HTTP/2 connection: the keepalive interval plus its timeout.
const SILENCE_MAX: Duration = Duration::from_secs(42);

/// Time limit for a stalled connection to the peer port, at any stage.
const PEER_SILENCE_MAX: Duration = Duration::from_secs(6);

/// Timeout of the well-behaved client's requests.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// The HTTP/2 connection preface (RFC 9113, section 3.4) and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// Encodes a frame header (RFC 9113, section 4.1).
fn frame(length: u32, kind: u8, flags: u8, stream: u32) -> Vec<u8> {
    let mut bytes = length.to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes
}

const END_HEADERS: u8 = 4;

/// Encodes the HEADERS frame of an RPC. `POST` and `http` come from the HPACK static table. Other
/// fields are literals without indexing or Huffman coding (RFC 7541, section 6.2.2).
fn headers(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let fields = [
        (":path", path),
        (":authority", "n1"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    let mut bytes = frame(block.len() as u32, 1, END_HEADERS, 1);
    bytes.extend(block);
    bytes
}

/// Bytes to send, and the time within which the node must close the connection.
struct Case {
    name: &'static str,
    bytes: Vec<u8>,
    limit: Duration,
}

fn cases(port: u16) -> Vec<Case> {
    let hello = [PREFACE, SETTINGS].concat();
    let call = [hello.clone(), headers("/etcdserverpb.KV/Put")].concat();
    let mut garbage = vec![0; 4096];
    StdRng::seed_from_u64(7).fill_bytes(&mut garbage);
    let within = |limit| {
        move |name, parts: &[&[u8]]| {
            let bytes = parts.concat();
            Case { name, bytes, limit }
        }
    };
    let invalid = within(INVALID_MAX);
    if port == PEER_PORT {
        let silent = within(PEER_SILENCE_MAX);
        return vec![
            invalid("garbage", &[&garbage]),
            invalid("an invalid frame of gRPC", &[&hello, &[0xff; 64]]),
            silent("nothing", &[]),
            silent("a partial peer preface", &[b"hstp"]),
            silent("a partial peer hello", &[b"hstpeer\x01\x09\0\0\0\x01"]),
        ];
    }
    let [http1, unidentified, silent] = [HTTP1_IDLE_MAX, PREFACE_MAX, SILENCE_MAX].map(within);
    let get = b"GET / HTTP/1.1\r\nHost: n1\r\n";
    let data = |length| frame(length, 0, 0, 1);
    vec![
        invalid("garbage", &[&garbage]),
        http1("an HTTP/1 request", &[get, b"\r\n"]),
        http1("partial HTTP/1 headers", &[get, b"x: y"]),
        invalid("an invalid frame", &[&hello, &[0xff; 64]]),
        invalid("an oversized frame", &[&hello, &data(0x00ff_ffff)]),
        invalid("invalid HPACK", &[&hello, &frame(4, 1, 5, 1), &[0xff; 4]]),
        invalid("DATA on an idle stream", &[&hello, &data(1), &[0]]),
        unidentified("nothing", &[]),
        unidentified("a partial preface", &[&PREFACE[..12]]),
        silent("a partial frame header", &[&hello, &data(64)[..5]]),
        silent("a partial HEADERS frame", &[&call[..hello.len() + 40]]),
        silent(
            "a partial message",
            &[&call, &data(64), &[0, 0, 0, 0, 200, 1, 2]],
        ),
        silent("a 4 GiB length", &[&call, &data(5), &[0], &[0xff; 4]]),
    ]
}

/// Sends the case's bytes to `port`, and waits for the node to close the connection.
async fn expect_close(port: u16, case: &Case) -> Result<()> {
    let started_at = Instant::now();
    let mut stream = TcpStream::connect((NODES[0], port)).await?;
    // The node may close the connection before the write completes.
    let _closed = stream.write_all(&case.bytes).await;
    let mut response = Vec::new();
    let read = timeout(case.limit, stream.read_to_end(&mut response)).await;
    ensure!(
        read.is_ok(),
        "port {port} kept the connection open after {}: received {} bytes in {:?}",
        case.name,
        response.len(),
        started_at.elapsed()
    );
    Ok(())
}

/// A simulated cluster without injected faults.
struct Cluster<'s> {
    sim: Sim<'s>,
    net: Net,
    hosts: Vec<Host>,
}

impl Cluster<'_> {
    fn new(seed: u64) -> Self {
        let net = Net::default();
        let (sim, hosts) = simulation(&net, seed);
        let mut cluster = Cluster { sim, net, hosts };
        for _ in 0..30_000 {
            if cluster.hosts.iter().all(Host::is_member) {
                return cluster;
            }
            cluster.sim.step().expect("no client is running yet");
        }
        panic!("the cluster did not form");
    }

    fn run(mut self) -> Self {
        self.sim.run().expect("all clients succeed");
        let failures: Vec<String> = self.hosts.iter().flat_map(Host::failures).collect();
        assert_eq!(failures, Vec::<String>::new());
        self
    }
}

/// Writes and reads until `busy` drops to zero. Every request must succeed within `RPC_TIMEOUT`.
async fn well_behaved(net: Net, busy: Arc<Mutex<usize>>) -> Result<()> {
    let host = format!("{}:{CLIENT_PORT}", NODES[0]);
    let client = Client::with_dialer(vec![host.parse()?], net.dialer("good"), 1)?;
    let client = client.with_timeout(RPC_TIMEOUT);
    let mut nth = 0;
    while *busy.lock().expect("the lock is not poisoned") > 0 {
        nth += 1;
        let context = || format!("request {nth} at {:?}", turmoil::elapsed());
        let value = nth.to_string();
        client.put("k", value.clone()).await.with_context(context)?;
        let response = client.get("k", hstore_client::Read::default()).await;
        let pair = response.with_context(context)?.value;
        ensure!(pair.is_some_and(|pair| pair.value == value));
        sleep(Duration::from_millis(200)).await;
    }
    ensure!(nth > 20, "the test ended after only {nth} requests");
    Ok(())
}

#[test]
fn invalid_connections_are_closed_without_affecting_clients() {
    let mut cluster = Cluster::new(11);
    let open = |net: &Net| [CLIENT_PORT, PEER_PORT].map(|port| net.open_count(NODES[0], port));
    let before = open(&cluster.net);
    let tasks = cluster.hosts[0].tasks();
    let busy = Arc::new(Mutex::new(1_usize));
    let net = cluster.net.clone();
    let working = busy.clone();
    cluster
        .sim
        .client("good", async move { Ok(well_behaved(net, working).await?) });
    cluster.sim.client("bad", async move {
        let inputs = [CLIENT_PORT, PEER_PORT].map(|port| (port, cases(port)));
        let results = inputs
            .iter()
            .flat_map(|(port, inputs)| inputs.iter().map(|case| expect_close(*port, case)));
        let results = futures::future::join_all(results).await;
        let failures = results.into_iter().filter_map(Result::err);
        let failures: Vec<String> = failures.map(|failures| format!("{failures:#}")).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        *busy.lock().expect("the lock is not poisoned") -= 1;
        Ok(())
    });
    let mut cluster = cluster.run();
    // Give the node time to notice that the well-behaved client has disconnected.
    for _ in 0..1_000 {
        cluster.sim.step().expect("all clients have ended");
    }
    let after = open(&cluster.net);
    assert!(
        after[0] <= before[0] && after[1] <= before[1],
        "{before:?} {after:?}"
    );
    assert!(
        cluster.hosts[0].tasks() <= tasks,
        "{tasks} {}",
        cluster.hosts[0].tasks()
    );
}

#[test]
fn silent_connections_at_the_limit_do_not_lock_out_clients() {
    let mut cluster = Cluster::new(12);
    let net = cluster.net.clone();
    cluster.sim.client("bad", async {
        let mut silent = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            silent.push(TcpStream::connect((NODES[0], CLIENT_PORT)).await?);
        }
        sleep(Duration::from_mins(1)).await;
        Ok(())
    });
    cluster.sim.client("good", async move {
        sleep(Duration::from_secs(1)).await;
        let full = net.open_count(NODES[0], CLIENT_PORT);
        assert!(
            full >= CONNECTIONS_MAX,
            "connection limit not reached: {full}"
        );
        let host = format!("{}:{CLIENT_PORT}", NODES[0]);
        let client = Client::with_dialer(vec![host.parse()?], net.dialer("good"), 1)?;
        let client = client
            .wait_for_ready()
            .with_timeout(Duration::from_secs(15));
        client.put("k", "v").await.context("put at the limit")?;
        Ok(())
    });
    cluster.run();
}
