//! Raft, store, peer and disk metrics.

use hstore_core::alarm::AlarmKind;
use hstore_core::id::NodeId;
use hstore_node::{NodeStatus, Role, RoundTrips};
use hstore_runtime::telemetry::metrics::{
    FILE_SYNC, LEADER_CHANGES, LOG_SYNC, PEERS, PROPOSALS_FAILED, PeerMeter, STORE_COMMIT, Snapshot,
};

use super::text::{Kind, TextEncoder};
use crate::services::maintenance::db_sizes;
use crate::services::render::ETCD_VERSION;

/// Writes the metrics derived from the node's status.
pub(super) fn write(status: &NodeStatus, text: &mut TextEncoder) {
    let state = &status.leader_state;
    // A leader without a quorum does not count.
    let has_leader = u8::from(state.leader.is_some() && state.quorum);
    text.gauge(
        "etcd_server_has_leader",
        "Whether a leader is known.",
        has_leader,
    );
    let is_leader = u8::from(state.role == Role::Leader);
    text.gauge(
        "etcd_server_is_leader",
        "Whether this node is the leader.",
        is_leader,
    );
    let is_learner = u8::from(state.role == Role::Learner);
    text.gauge(
        "etcd_server_is_learner",
        "Whether this node is a learner.",
        is_learner,
    );
    text.counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes observed.",
        LEADER_CHANGES.get(),
    );
    let committed = status.committed.map_or(0, |id| id.index.0);
    let applied = status.applied.map_or(0, |id| id.index.0);
    // Gauges, as in etcd: these are log indexes and do not reset with the process.
    text.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the last committed entry.",
        committed,
    );
    text.gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last applied entry.",
        applied,
    );
    text.gauge(
        "etcd_server_proposals_pending",
        "Pending proposals.",
        status.proposals_waiting,
    );
    text.counter(
        "etcd_server_proposals_failed_total",
        "Failed proposals from this node's clients.",
        PROPOSALS_FAILED.get(),
    );
    write_identity(status, text);
    write_store(status, text);
    write_hstore_specific(status, text);
}

fn write_identity(status: &NodeStatus, text: &mut TextEncoder) {
    let name = "etcd_server_version";
    text.family(name, Kind::Gauge, "The etcd API version of this node.");
    text.sample(name, &[("server_version", ETCD_VERSION)], 1);
    let name = "etcd_cluster_version";
    text.family(name, Kind::Gauge, "The etcd API version of the cluster.");
    let minor = ETCD_VERSION
        .rsplit_once('.')
        .map_or(ETCD_VERSION, |(minor, _)| minor);
    text.sample(name, &[("cluster_version", minor)], 1);
    let name = "etcd_server_id";
    text.family(name, Kind::Gauge, "The node ID in hexadecimal.");
    text.sample(name, &[("server_id", &format!("{:x}", status.node.0))], 1);
    let name = "hstore_info";
    text.family(name, Kind::Gauge, "The hstore version.");
    text.sample(name, &[("version", status.version.as_str())], 1);
}

fn write_store(status: &NodeStatus, text: &mut TextEncoder) {
    let store = &status.store;
    let (db_size, db_size_in_use) = db_sizes(store);
    text.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Size of all retained data, as counted against the quota.",
        db_size,
    );
    text.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Approximate size of the readable records.",
        db_size_in_use,
    );
    text.gauge(
        "hstore_engine_bytes",
        "Disk space used by the storage engine, including preallocated space.",
        store.engine_bytes,
    );
    // Omitted without a quota, because zero would trigger the low-space alert.
    if let Some(quota) = status.quota_bytes {
        text.gauge(
            "etcd_server_quota_backend_bytes",
            "Maximum store size.",
            quota,
        );
    }
    let name = "hstore_alarms";
    text.family(name, Kind::Gauge, "Active alarms, by kind.");
    for kind in [AlarmKind::Corrupt, AlarmKind::NoSpace] {
        let raised = status.alarms.iter().filter(|alarm| alarm.kind == kind);
        text.sample(name, &[("kind", kind.as_str())], raised.count());
    }
    text.gauge(
        "etcd_debugging_mvcc_keys_total",
        "Number of live keys.",
        store.keys,
    );
    text.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The current revision.",
        store.revision.0,
    );
    text.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The oldest readable revision.",
        store.compacted.0,
    );
    let watches = &status.watches;
    text.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        watches.streams,
    );
    text.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Watches in all streams.",
        watches.watches,
    );
    text.gauge(
        "hstore_watch_waiting_bytes",
        "Bytes of watch events awaiting delivery.",
        watches.waiting_bytes,
    );
}

fn write_hstore_specific(status: &NodeStatus, text: &mut TextEncoder) {
    let store = &status.store;
    let quorum = u8::from(status.leader_state.quorum);
    text.gauge(
        "hstore_has_quorum",
        "Whether a quorum is reachable.",
        quorum,
    );
    text.gauge("hstore_term", "The Raft term.", status.leader_state.term.0);
    text.gauge(
        "hstore_uptime_seconds",
        "Time since the node started.",
        status.uptime.as_secs_f64(),
    );
    text.gauge(
        "hstore_log_bytes",
        "Disk space used by the WAL.",
        status.log_bytes,
    );
    let last = status.last.map_or(0, |index| index.0);
    text.gauge(
        "hstore_log_last_index",
        "Index of the last log entry.",
        last,
    );
    let snapshot = status.snapshot.map_or(0, |id| id.index.0);
    text.gauge(
        "hstore_snapshot_index",
        "Index of the last entry covered by a snapshot.",
        snapshot,
    );
    text.gauge(
        "hstore_reads_waiting",
        "Pending linearizable reads.",
        status.reads_waiting,
    );
    text.gauge(
        "hstore_store_records",
        "Records in the index.",
        store.records,
    );
    text.gauge(
        "hstore_store_recent_bytes",
        "Bytes of records in the write buffer.",
        store.write_buffer_bytes,
    );
    text.gauge(
        "hstore_store_blocks",
        "Blocks in the storage engine.",
        store.blocks,
    );
    text.gauge("hstore_cache_bytes", "Cache size.", store.cache_bytes);
    text.gauge(
        "hstore_cache_bytes_max",
        "Cache capacity.",
        store.cache_bytes_max,
    );
    text.counter("hstore_cache_hits_total", "Cache hits.", store.cache_hits);
    text.counter(
        "hstore_cache_misses_total",
        "Cache misses.",
        store.cache_misses,
    );
}

/// Writes per-peer traffic, connection failures and round-trip times.
pub(super) fn write_peers(trips: &[(NodeId, RoundTrips)], text: &mut TextEncoder) {
    let peers = PEERS.all();
    let mut family = |name, label, help, value: fn(&PeerMeter) -> u64| {
        text.family(name, Kind::Counter, help);
        for (peer, metrics) in &peers {
            let peer = format!("{:x}", peer.0);
            text.sample(name, &[(label, peer.as_str())], value(metrics));
        }
    };
    family(
        "etcd_network_peer_sent_bytes_total",
        "To",
        "Bytes sent to a peer.",
        |metrics| metrics.sent_bytes.get(),
    );
    family(
        "etcd_network_peer_received_bytes_total",
        "From",
        "Bytes received from a peer.",
        |metrics| metrics.received_bytes.get(),
    );
    family(
        "etcd_network_peer_sent_failures_total",
        "To",
        "Failed connection attempts to a peer.",
        |metrics| metrics.failures.get(),
    );
    let name = "etcd_network_peer_round_trip_time_seconds";
    let help = "Heartbeat round-trip time to a peer, measured while this node is the leader.";
    text.family(name, Kind::Histogram, help);
    for (peer, trips) in trips {
        let buckets = trips.within.iter();
        let latency = Snapshot {
            buckets: buckets
                .map(|(bound, count)| (bound.as_secs_f64(), *count))
                .collect(),
            count: trips.count,
            sum: trips.sum.as_secs_f64(),
        };
        let peer = format!("{:x}", peer.0);
        text.histogram(name, &[("To", peer.as_str())], &latency);
    }
}

/// Writes the disk's space and latency histograms.
pub(super) fn write_disk(text: &mut TextEncoder) {
    if let Some((free, total)) = hstore_runtime::telemetry::metrics::disk_space() {
        text.gauge(
            "hstore_disk_free_bytes",
            "Space available to the data directory.",
            free,
        );
        text.gauge(
            "hstore_disk_size_bytes",
            "Size of the data directory's file system.",
            total,
        );
    }
    for (name, help, latency) in [
        (
            "etcd_disk_wal_fsync_duration_seconds",
            "Latency of WAL syncs.",
            &LOG_SYNC,
        ),
        (
            "etcd_disk_backend_commit_duration_seconds",
            "Latency of each step of a store flush.",
            &STORE_COMMIT,
        ),
        (
            "hstore_file_sync_duration_seconds",
            "Latency of syncing snapshots and other files.",
            &FILE_SYNC,
        ),
    ] {
        text.family(name, Kind::Histogram, help);
        text.histogram(name, &[], &latency.snapshot());
    }
}
