//! An overloaded node rejects excess writes, keeps its memory bounded and recovers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_harness::world::{
    Node, PeakMemory, STRACE, World, await_leader, code_of, endpoint, probe, require, runtime,
    until,
};
use hstore_proto::etcdserverpb::PutRequest;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use tonic::{Code, Request};

const MIB: u64 = 1 << 20;

/// Together, these produce 1.5 GiB of concurrent writes.
const CONNECTIONS: usize = 16;
const CALLS_PER_CONNECTION: usize = 1536;
const VALUE_BYTES: usize = 64 * 1024;

const DEADLINE: Duration = Duration::from_secs(12);

/// Allowed memory growth: the request budget (256 MiB), connection windows (8 MiB each), queued
/// proposals, the write buffer and the cache (64 MiB each), and allocator overhead (128 MiB).
const GROWTH_BYTES_MAX: u64 = (256 + 8 * CONNECTIONS as u64 + 5 * 64) * MIB;

/// With a slow disk, all budgets fill while flushes and snapshots run, and the overhead varies with
/// their timing. That test uses a quarter of the budgets, and allows 384 MiB of overhead.
const SLOW_DISK_GROWTH_BYTES_MAX: u64 = (64 + 8 * CONNECTIONS as u64 + 3 * 16 + 384) * MIB;

/// Sends far more concurrent writes than the node accepts, and returns a count per outcome.
fn flood(node: &Node) -> BTreeMap<String, usize> {
    let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
    let mut outcomes = BTreeMap::new();
    runtime().block_on(async {
        let clients: Vec<_> = (0..CONNECTIONS)
            .map(|_| KvClient::new(endpoint(&node.address()).connect_lazy()))
            .collect();
        let calls = (0..CONNECTIONS * CALLS_PER_CONNECTION).map(|n| {
            let mut client = clients[n % CONNECTIONS].clone();
            let mut request = Request::new(PutRequest {
                key: Bytes::from(format!("flood/{n}")),
                value: value.clone(),
                ..PutRequest::default()
            });
            request.set_timeout(DEADLINE);
            async move {
                match client.put(request).await {
                    Ok(_response) => "done".to_owned(),
                    // The client timed out before the response arrived.
                    Err(status) if status.code() == Code::Cancelled => "late".to_owned(),
                    Err(status) => code_of(&status).1,
                }
            }
        });
        for outcome in join_all(calls).await {
            *outcomes.entry(outcome).or_insert(0) += 1;
        }
    });
    outcomes
}

/// Asserts that excess writes were rejected.
fn assert_load_shed(outcomes: &BTreeMap<String, usize>) {
    let count = |outcome: &str| outcomes.get(outcome).copied().unwrap_or_default();
    let known = ["done", "late", "no_quorum", "outcome_unknown", "overloaded"];
    assert!(
        outcomes
            .keys()
            .all(|outcome| known.contains(&outcome.as_str())),
        "{outcomes:?}"
    );
    // The number of rejections that arrive in time depends on the host.
    assert!(count("overloaded") > 0, "{outcomes:?}");
}

#[test]
fn leader_without_quorum_sheds_load_and_recovers() {
    let world = World::new();
    let nodes = world.cluster(3, "--memory-bytes 2GiB");
    let leader = await_leader(&nodes);
    let others = || (0..3).filter(|n| *n != leader).map(|n| &nodes[n]);
    let leader = &nodes[leader];
    leader.put("before", "1");
    others().for_each(|node| node.pause(true));
    let peak = PeakMemory::track(leader);
    let outcomes = flood(leader);
    assert_load_shed(&outcomes);
    peak.assert_growth_below(GROWTH_BYTES_MAX);
    others().for_each(|node| node.pause(false));
    let mut kv = leader.kv();
    until("writes resume", || kv.put("after", "1").ok());
    assert!(kv.get("before").unwrap().is_some());
}

#[test]
fn node_with_slow_disk_sheds_load_and_recovers() {
    require!(probe(STRACE));
    let world = World::new();
    let command = world.strace("fdatasync,fsync", "delay_enter=200000");
    let start = "start --memory-bytes 512MiB";
    let node = world.launch_with("n1", command, start).ready();
    node.put("before", "1");
    let peak = PeakMemory::track(&node);
    let outcomes = flood(&node);
    assert_load_shed(&outcomes);
    peak.assert_growth_below(SLOW_DISK_GROWTH_BYTES_MAX);
    let mut kv = node.kv();
    until("writes resume", || kv.put("after", "1").ok());
    assert!(kv.get("before").unwrap().is_some());
}
