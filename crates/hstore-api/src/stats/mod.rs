//! Runtime statistics, sampled every second, stored on the node and reported with its status.
//!
//! Invariants:
//! - A sample costs about as much as one `/metrics` scrape, regardless of how often it is
//!   requested.
//! - The report is bounded in its number of methods and peers and in the length of its strings.
//! - Statistics never influence behavior.

pub(crate) mod credentials;
mod day;
mod elections;
mod history;
mod limits;
pub(crate) mod missing_settings;
pub(crate) mod problems;
mod window;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::alarm::AlarmKind;
use hstore_core::capacity::Usage;
use hstore_core::id::LogId;
use hstore_doctor::problem::sentence;
use hstore_node::{Node, NodeStatus, Role};
use hstore_proto::hstore::v1::{NodeStats, PeerTiming};
use hstore_runtime::telemetry::metrics::{LEADER_CHANGES, PROPOSALS_FAILED};
use hstore_runtime::telemetry::process::{Stat, open_files, open_files_max};
use prost::Message as _;
use tokio::time::{Instant, MissedTickBehavior, interval};

pub(crate) use self::day::DAY_METADATA;
pub(crate) use self::history::StatsHistory;
pub(crate) use self::limits::Limits;
use self::window::{Sample, Window};
use crate::descriptors;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// If counting the leases takes longer, the previous count is reused.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

const PEERS_MAX: usize = 64;

/// Longer data directory paths are omitted from the report.
const PATH_BYTES_MAX: usize = 4096;

/// Samples the statistics every second and publishes them to `node` and `history`. Never returns.
pub(crate) async fn run_sampler(
    node: Node,
    data_dir: String,
    history: Arc<StatsHistory>,
    usage: impl Fn(&NodeStats) -> Vec<Usage>,
) {
    let mut window = Window::default();
    let mut leases = 0;
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        leases = node
            .lease_count(Instant::now() + COUNT_TIMEOUT)
            .await
            .unwrap_or(leases);
        window.add(Sample::take(&node));
        let status = node.status();
        let mut stats = collect(&status, &window, leases, &data_dir);
        stats
            .problems
            .extend(node.disk_problem().map(|it| it.to_string()));
        history.limits.add(usage(&stats));
        stats
            .problems
            .extend(history.limits.problems().map(|it| sentence(&it)));
        let lag = index(status.committed).saturating_sub(index(status.applied));
        history.add(Instant::now(), &stats, lag);
        let note = [stats.encode_to_vec(), history.timeline.note()].concat();
        node.write_note(note.into());
    }
}

/// Decodes published statistics. Returns `None` if there are none yet or their encoding is
/// incompatible.
pub(crate) fn decode(encoded: &Bytes) -> Option<NodeStats> {
    if encoded.is_empty() {
        return None;
    }
    NodeStats::decode(encoded.clone()).ok()
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index.0)
}

fn collect(status: &NodeStatus, window: &Window, leases: u64, data_dir: &str) -> NodeStats {
    let store = &status.store;
    let stat = Stat::read();
    let peers = window.peers().take(PEERS_MAX);
    NodeStats {
        window_ms: window.length().as_millis() as u64,
        log_sync: Some(window.timing(|sample| &sample.log_sync)),
        store_commit: Some(window.timing(|sample| &sample.store_commit)),
        requests: Some(window.requests()),
        requests_per_second: window.requests_per_second(),
        calls: window.calls(),
        peers: peers
            .map(|(node, count, mean)| PeerTiming {
                node_id: node.0,
                count,
                mean_us: mean.as_micros() as u64,
            })
            .collect(),
        resident_bytes: stat.map_or(0, |stat| stat.resident_bytes()),
        cpu_thousandths: window.cpu_thousandths(),
        open_files: open_files().unwrap_or(0),
        open_files_max: open_files_max().unwrap_or(0),
        watch_streams: status.watches.streams as u64,
        watches: status.watches.watches as u64,
        watch_waiting_bytes: status.watches.waiting_bytes as u64,
        leases,
        keys: store.keys,
        cache_hits: store.cache_hits,
        cache_misses: store.cache_misses,
        cache_bytes: store.cache_bytes,
        cache_capacity_bytes: store.cache_bytes_max,
        engine_bytes: store.engine_bytes,
        live_bytes: store.live_bytes.min(store.engine_bytes),
        logical_bytes: store.logical_bytes,
        quota_bytes: status.quota_bytes.unwrap_or(0),
        log_bytes: status.log_bytes,
        last_index: status.last.map_or(0, |index| index.0),
        snapshot_index: index(status.snapshot),
        purged_index: index(status.purged),
        compacted_revision: store.compacted.0,
        proposals_waiting: status.proposals_waiting as u64,
        reads_waiting: status.reads_waiting as u64,
        proposals_failed: PROPOSALS_FAILED.get(),
        leader_changes: LEADER_CHANGES.get(),
        quorum: status.leader_state.quorum,
        pid: std::process::id(),
        data_dir: match data_dir.len() {
            0..=PATH_BYTES_MAX => data_dir.to_owned(),
            _ => String::new(),
        },
        problems: problems(status)
            .into_iter()
            .chain(descriptors::problems().map(|it| sentence(&it)))
            .collect(),
    }
}

/// Returns human-readable descriptions of the current node and cluster problems.
pub(crate) fn problems(status: &NodeStatus) -> Vec<String> {
    let mut problems = Vec::new();
    if status.leader_state.role == Role::Stopped {
        problems.push("the node has stopped".to_owned());
    } else if !status.leader_state.quorum {
        problems.push("no quorum: a majority of voters is unreachable".to_owned());
    }
    let alarms = status.alarms.iter();
    problems.extend(alarms.map(|alarm| {
        let detail = match alarm.kind {
            AlarmKind::Corrupt => "node {} has corrupt data",
            AlarmKind::NoSpace => "node {} is out of space",
        };
        let detail = detail.replace("{}", &alarm.node.to_string());
        format!("alarm {}: {detail}", alarm.kind.as_str())
    }));
    problems
}
