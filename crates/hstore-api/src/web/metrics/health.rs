//! Metrics of health checks, failures and the links to peers.

use hstore_node::{HealthStats, NodeStatus};

use super::text::{Kind, TextEncoder};
use crate::web::health::{FAILURES, SUCCESSES};

pub(super) fn write(node: &NodeStatus, stats: &HealthStats, text: &mut TextEncoder) {
    text.counter(
        "etcd_server_health_success",
        "Healthy responses to /health.",
        SUCCESSES.get(),
    );
    text.counter(
        "etcd_server_health_failures",
        "Unhealthy responses to /health.",
        FAILURES.get(),
    );
    text.counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that a peer did not acknowledge.",
        stats.failed_heartbeats,
    );
    text.counter(
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads that could not be confirmed.",
        stats.failed_read_indexes,
    );
    text.counter(
        "etcd_server_slow_apply_total",
        "Groups of entries that took more than 100 ms to apply.",
        stats.slow_applies,
    );
    let (name, local) = ("etcd_network_active_peers", format!("{:x}", node.node.0));
    text.family(name, Kind::Gauge, "Whether a peer is connected.");
    let members = node.standing.membership.members.keys();
    for peer in members.filter(|peer| **peer != node.node) {
        let remote = format!("{:x}", peer.0);
        let is_active = u8::from(stats.linked_peers.contains(peer));
        text.sample(name, &[("Local", &local), ("Remote", &remote)], is_active);
    }
}
