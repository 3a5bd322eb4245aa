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
    text.gauge(
        "hstore_disk_unhealthy",
        "Whether the disk is hung, too slow or too full for a leader.",
        u8::from(stats.is_disk_unhealthy),
    );
    text.counter(
        "hstore_disk_handovers_total",
        "Leadership transfers that an unhealthy disk caused.",
        stats.disk_handovers,
    );
    text.counter(
        "hstore_early_elections_total",
        "Elections started before the election timeout because the leader was silent.",
        stats.early_elections,
    );
    text.counter(
        "hstore_follower_commits_total",
        "Times that this node committed entries without waiting for the leader's commit.",
        stats.follower_commits,
    );
    text.gauge(
        "hstore_leader_timeout_seconds",
        "Time after a heartbeat at which this node would give up on its leader.",
        stats.leader_timeout.as_secs_f64(),
    );
    text.gauge(
        "hstore_idempotency_usage_ratio",
        "Used share of the idempotency key capacity. At 1, only users with few keys can add more.",
        stats.idempotency_usage_thousandths as f64 / 1000.0,
    );
    let membership = &node.leader_state.membership;
    let members = membership.members.keys();
    let voters = members.clone().filter(|id| membership.is_voter(**id));
    text.gauge(
        "hstore_learners",
        "Replicas and other learners in the member list.",
        members.len() - voters.clone().count(),
    );
    text.gauge(
        "hstore_voters",
        "Voters in the member list.",
        voters.count(),
    );
    let name = "etcd_network_active_peers";
    let local = format!("{:x}", node.node.0);
    text.family(name, Kind::Gauge, "Whether a peer is connected.");
    for peer in members.filter(|peer| **peer != node.node) {
        let remote = format!("{:x}", peer.0);
        let is_active = u8::from(stats.linked_peers.contains(peer));
        text.sample(name, &[("Local", &local), ("Remote", &remote)], is_active);
    }
}
