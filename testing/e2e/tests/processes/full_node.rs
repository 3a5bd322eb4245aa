//! Nodes whose index fills its budget, under a real memory limit.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use futures::{TryStreamExt as _, future};
use hstore_harness::world::*;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{PutRequest, RequestOp, WatchResponse};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::Request;
use tonic::transport::Channel;

use crate::worst_input::{is_final, launch_capped, methods, open, start_capped};

const CALLERS: usize = 100;

/// Writes `batches` of 1 MB of random keys. Long keys fill the index with few records.
fn fill(node: &Node, prefix: &str, lease: i64, batches: usize) -> Result<(), Status> {
    let mut kv = node.kv();
    (0..batches).try_for_each(|_| {
        let put = |_| {
            let key = format!("{prefix}{:x}{}", rand::random::<u64>(), "k".repeat(7800)).into();
            RequestOp {
                request: Some(Op::RequestPut(PutRequest {
                    key,
                    lease,
                    ..PutRequest::default()
                })),
            }
        };
        kv.txn(txn((0..128).map(put).collect())).map(drop)
    })
}

fn post(node: &Node, route: &str, body: &str) {
    let (status, text) = http(&node.address(), &format!("POST /v3/{route}"), body);
    assert_eq!(status, 200, "{text}");
}

fn compacted(node: &Node) -> i64 {
    node.status().unwrap().store.unwrap().compacted_revision
}

/// Returns a request that selects the large data with every field that its method has.
fn request(method: &MethodDescriptor) -> Bytes {
    let range = r#"key: "list/" range_end: "list0""#;
    let fields = format!(
        r#"key: "list/"|range_end: "list0"|prev_kv: true|ID: 7|keys: true|role: "wide"|name: "list"|success {{ request_range {{ {range} }} }}|create_request {{ {range} start_revision: 1 }}"#
    );
    let parsed = fields
        .split('|')
        .flat_map(|text| DynamicMessage::parse_text_format(method.input(), text));
    parsed.flat_map(|field| field.encode_to_vec()).collect()
}

/// Returns the response size of each caller. They stall after the headers, and then read.
async fn call_slowly(
    address: &str,
    path: &str,
    token: &str,
    message: &Bytes,
    limit: Duration,
) -> Vec<Result<usize, Status>> {
    let connect = |_| {
        endpoint(address)
            .initial_stream_window_size(65_535)
            .connect_lazy()
    };
    let channels: Vec<_> = (0..10).map(connect).collect();
    let calls = channels
        .into_iter()
        .cycle()
        .take(CALLERS)
        .map(async |channel| {
            let call = async {
                let responses = open(channel, path, ("token", token), message.clone()).await?;
                sleep(Duration::from_millis(100)).await;
                responses
                    .try_fold(0, async |sum, it| Ok(sum + it.len()))
                    .await
            };
            timeout(limit, call)
                .await
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("no end")))
        });
    future::join_all(calls).await
}

#[test]
fn every_method_has_many_slow_callers_and_the_node_restarts() {
    /// Their responses exceed the budget together, so the callers must wait for each other.
    const LISTS: [&str; 6] = [
        "Range",
        "RangeStream",
        "Txn",
        "History",
        "LeaseTimeToLive",
        "RoleGet",
    ];
    let world = World::new();
    let mut node = start_capped(&world);
    post(&node, "lease/grant", r#"{"ID":7,"TTL":9000}"#);
    fill(&node, "list/", 7, 2).unwrap();
    fill(&node, "rest/", 0, 40).unwrap();
    for _ in 0..3 {
        node.put("list/", vec![b'v'; 700_000]);
    }
    let grants: Vec<_> = (0..100)
        .map(|n| format!("role grant wide read {n}{}\n", "g".repeat(8000)))
        .collect();
    node.cli_with_input("", &format!("role add wide\n{}", grants.concat()))
        .ok();
    wait_for("doctor warns", || {
        node.cli("doctor").stdout.contains("index_bytes")
    });
    node.enable_auth();
    let address = node.address();
    let mut methods = methods();
    methods.retain(|(path, _)| !is_final(path) && !path.ends_with("EnterStandby"));
    // These end the data or the login that the others use.
    methods
        .sort_by_key(|(path, _)| ["Rotate", "Delete", "Revoke", "Put"].map(|it| path.contains(it)));
    let token = authenticate(&address, "root", "root").unwrap();
    for (path, method) in methods {
        let is_list = LISTS.contains(&method.name());
        let limit = if is_list {
            2 * TIMEOUT
        } else {
            Duration::from_secs(1)
        };
        let sizes = runtime().block_on(call_slowly(
            &address,
            &path,
            &token,
            &request(&method),
            limit,
        ));
        assert!(!node.process.has_exited(), "{path}: {}", node.output());
        for size in sizes.into_iter().filter(|_| is_list) {
            assert!(size.expect(&path) > 800_000, "{path}");
        }
    }
    node.kill();
    let node = start_capped(&world);
    node.cli_as("root", "auth disable").ok();
    assert_eq!(node.kv().count().unwrap(), 40 * 128);
}

#[test]
fn stalled_streams_do_not_block_another_connection_of_their_user() {
    let world = World::new();
    let node = start_capped(&world);
    fill(&node, "list/", 0, 2).unwrap();
    node.enable_auth();
    let address = node.address();
    let token = authenticate(&address, "root", "root").unwrap();
    let (path, method) = methods()
        .into_iter()
        .find(|(path, _)| path.ends_with("RangeStream"))
        .unwrap();
    let list = |channel| open(channel, &path, ("token", &token), request(&method));
    let get = async |mut channel: Channel| {
        let request = Request::get("/read").header("authorization", format!("Bearer {token}"));
        future::poll_fn(|context| channel.poll_ready(context))
            .await
            .unwrap();
        let response = channel
            .call(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        response
    };
    let lists = async {
        // One chunk closes the window while the other streams wait for a read thread.
        // A REST list sends ten keys before it reads again.
        let connect = |window| {
            endpoint(&address)
                .initial_connection_window_size(window)
                .connect_lazy()
        };
        let grpc = connect(65_535);
        let rest = connect(2_000_000);
        let _unread = future::try_join_all((0..20).map(|_| list(grpc.clone()))).await?;
        let _unread = future::join_all((0..20).map(|_| get(rest.clone()))).await;
        let responses = list(endpoint(&address).connect_lazy()).await?;
        responses
            .try_fold(0, async |sum, it| Ok(sum + it.len()))
            .await
    };
    let bytes = runtime().block_on(async { timeout(TIMEOUT, lists).await });
    assert!(bytes.unwrap().unwrap() > 2 * 128 * 7800);
}

#[test]
fn http_readers_of_a_large_value_wait_for_each_other() {
    let world = World::new();
    let node = start_capped(&world);
    fill(&node, "rest/", 0, 40).unwrap();
    // JSON escapes these bytes, so a response does not fit in the socket's buffers.
    for _ in 0..2 {
        node.put("big", vec![1; 1_400_000]);
    }
    let address = node.address();
    for path in ["read/big", "v0/kv/key/big", "history/big"] {
        let read = || {
            let mut stream = TcpStream::connect(&address).unwrap();
            write!(stream, "GET /{path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
            thread::sleep(Duration::from_millis(500));
            assert!(
                io::copy(&mut stream, &mut io::sink()).unwrap() > 1_000_000,
                "{path}"
            );
        };
        thread::scope(|scope| (0..25).for_each(|_| drop(scope.spawn(read))));
    }
}

#[test]
fn default_history_yields_and_then_live_keys_stop_writes() {
    let world = World::new();
    let mut node = start_capped(&world);
    for round in 0..12 {
        assert!(round > 4 || compacted(&node) == 0, "the history fits");
        until("the keys fit", || fill(&node, "jobs/", 0, 10).ok());
        node.cli("delete jobs/ --prefix --yes").ok();
    }
    assert!(compacted(&node) > 0);
    assert_eq!(
        code_of(&fill(&node, "live/", 0, 150).unwrap_err()).1,
        "no_space"
    );
    let count = node.kv().count().unwrap();
    node.kill();
    let node = start_capped(&world);
    assert_eq!(node.kv().count().unwrap(), count);
    node.cli("delete live/ --prefix --yes").ok();
    until("writes resume", || fill(&node, "new/", 0, 10).ok());
}

#[test]
fn store_over_its_budget_opens_and_keeps_an_explicit_history() {
    let world = World::new();
    let mut node = world.start(
        "n1",
        "--memory-bytes 2GiB --snapshot-log-bytes 1GiB --auto-compaction 72h",
    );
    fill(&node, "k/", 0, 75).unwrap();
    for _ in 0..150 {
        node.put("k", vec![b'v'; 1_000_000]);
    }
    node.stop();
    // The second start replays the whole log, as after a power loss.
    for _start in ["load", "replay"] {
        let mut node = launch_capped(
            &world,
            "n1",
            "start --snapshot-log-bytes 1GiB --auto-compaction 72h",
        );
        assert_eq!(until("it serves", || node.kv().count().ok()), 75 * 128 + 1);
        wait_for("it refuses writes", || {
            node.kv()
                .put("k", "v")
                .is_err_and(|it| code_of(&it).1 == "no_space")
        });
        assert_eq!(compacted(&node), 0);
        node.kill();
        fs::remove_dir_all(node.data.join("store")).unwrap();
    }
}

#[test]
fn small_member_suffers_alone_and_replaces_a_large_index() {
    let world = World::new();
    let voter = world.start("n1", "--memory-bytes 4GiB --snapshot-log-bytes 1MiB");
    let join = format!("join {}", voter.address());
    let mut replica = launch_capped(&world, "small", &format!("{join} --replica"));
    fill(&voter, "k/", 0, 70).unwrap();
    wait_for("the replica has the keys", || replica.kv().count().is_ok());
    replica.process.await_output("exceeds its memory budget");
    assert!(
        !voter.output().contains("mib=256") && voter.output().contains("mib=4096"),
        "{}",
        voter.output()
    );
    replica.stop();
    let stopped_at = voter.status().unwrap().log.unwrap().last_index;
    crate::catch_up::purge_beyond(std::slice::from_ref(&voter), stopped_at);
    let replica = launch_capped(&world, "small", "start --replica");
    assert_eq!(
        until("it has caught up", || replica.kv().count().ok()),
        voter.kv().count().unwrap()
    );
    assert_contains(&replica.output(), "receiving a snapshot");
    wait_for("its promotion is refused", || {
        world
            .server("config set type voter --node small")
            .stderr
            .contains("small cannot vote")
    });
}

#[test]
fn large_delete_reaches_every_watcher_in_bounded_memory() {
    const KEYS: usize = 100_000;
    let world = World::new();
    let node = launch_capped(&world, "n1", "start --max-txn-ops 10000");
    for first in (0..KEYS).step_by(10_000) {
        let puts = (first..first + 10_000).map(|n| put_op(format!("list/{n:0100}"), ""));
        node.kv().txn(txn(puts.collect())).unwrap();
    }
    let (path, method) = methods()
        .into_iter()
        .find(|(path, _)| path.ends_with("Watch/Watch"))
        .unwrap();
    let create = r#"create_request { key: "list/" range_end: "list0" }"#;
    let create = Bytes::from(
        DynamicMessage::parse_text_format(method.input(), create)
            .unwrap()
            .encode_to_vec(),
    );
    let peak = PeakMemory::track(&node);
    runtime().block_on(async {
        let mut streams = Vec::new();
        for _ in 0..5 {
            let mut responses = open(
                endpoint(&node.address()).connect_lazy(),
                &path,
                ("x", ""),
                create.clone(),
            )
            .await
            .unwrap();
            responses.message().await.unwrap();
            streams.push(responses);
        }
        node.cli("delete list/ --prefix --yes").ok();
        for mut responses in streams {
            let mut seen = 0;
            while seen < KEYS {
                let response =
                    WatchResponse::decode(responses.message().await.unwrap().unwrap()).unwrap();
                seen += response.events.len();
                assert_eq!(response.fragment, seen < KEYS);
            }
        }
    });
    peak.assert_growth_below(50 << 20);
}
