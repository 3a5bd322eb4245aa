//! Converts node types to protobuf messages.

use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, NodeId};
use hstore_core::membership::Member;
use hstore_node::{Header, MemberReport, MemberStatus, NodeStatus, Role};
use hstore_proto::etcdserverpb::ResponseHeader;
use hstore_proto::hstore::v1;
use hstore_proto::status;
use std::time::Duration;

use crate::stats;

/// The etcd API version reported to clients, which use it for feature detection.
pub(crate) const ETCD_VERSION: &str = "3.6.0";

pub(crate) fn header(header: Header) -> ResponseHeader {
    ResponseHeader {
        cluster_id: header.cluster.0,
        member_id: header.member.0,
        revision: header.revision.0,
        raft_term: header.term.0,
    }
}

/// Returns a header with revision 0, for responses that do not depend on the key space.
pub(crate) fn header_without_revision(status: &NodeStatus) -> ResponseHeader {
    ResponseHeader {
        cluster_id: status.cluster.0,
        member_id: status.node.0,
        revision: 0,
        raft_term: status.leader_state.term.0,
    }
}

pub(crate) fn role(role: Role) -> v1::Role {
    match role {
        Role::Candidate => v1::Role::Candidate,
        Role::Follower => v1::Role::Follower,
        Role::Leader => v1::Role::Leader,
        Role::Learner => v1::Role::Learner,
        Role::Stopped => v1::Role::Stopped,
    }
}

pub(crate) fn member(node: NodeId, member: Member) -> v1::Member {
    v1::Member {
        node_id: node.0,
        name: member.name,
        peer_address: member.peer_address,
        client_address: member.client_address,
        incarnation: member.incarnation.0,
        started_as: member.started_as.unwrap_or_default(),
    }
}

/// Returns the current problems in the format of etcd's `StatusResponse.errors`.
pub(crate) fn etcd_errors(status: &NodeStatus) -> Vec<String> {
    let mut errors = Vec::new();
    if status.leader_state.leader.is_none() || !status.leader_state.quorum {
        errors.push(status::text(ErrorCode::NoQuorum).to_owned());
    }
    let alarms = status.alarms.iter();
    errors.extend(alarms.map(|alarm| {
        // This matches etcd's protobuf text format, including the trailing space.
        format!("memberID:{} alarm:{} ", alarm.node, alarm.kind.as_str())
    }));
    errors
}

/// Builds the cluster description, optionally with each member's runtime statistics.
pub(crate) fn description(
    status: NodeStatus,
    members: Vec<MemberStatus>,
    with_stats: bool,
) -> v1::ClusterDescription {
    let committed = members
        .iter()
        .filter_map(|row| row.answer.as_ref())
        .map(|report| report.committed.0)
        .max()
        .unwrap_or(0);
    v1::ClusterDescription {
        cluster_id: status.cluster.0,
        cluster_name: status.cluster_name,
        node_id: status.node.0,
        leader: id_or_zero(status.leader_state.leader),
        term: status.leader_state.term.0,
        revision: status.store.revision.0,
        joint: status.leader_state.membership.is_joint(),
        settings_version: status.settings.0,
        members: members
            .into_iter()
            .map(|row| member_status(row, committed, with_stats))
            .collect(),
        quorum: status.leader_state.quorum,
        alarms: status
            .alarms
            .iter()
            .map(|alarm| v1::Alarm {
                node_id: alarm.node.0,
                kind: alarm.kind.as_str().to_owned(),
            })
            .collect(),
    }
}

fn member_status(row: MemberStatus, committed: u64, with_stats: bool) -> v1::MemberStatus {
    let base = v1::MemberStatus {
        member: Some(member(row.node, row.member)),
        voter: row.voter,
        ..v1::MemberStatus::default()
    };
    match row.answer {
        None => v1::MemberStatus {
            problem: "status request timed out".to_owned(),
            ..base
        },
        Some(report) => {
            let stats = with_stats.then(|| stats::decode(&report.note)).flatten();
            v1::MemberStatus {
                stats,
                ..with_report(base, report, committed)
            }
        }
    }
}

fn with_report(base: v1::MemberStatus, report: MemberReport, committed: u64) -> v1::MemberStatus {
    // Peers of cluster version 1 keep reporting the leader role after they lose quorum.
    let effective_role = match (report.role, report.leader) {
        (Role::Leader, None) => Role::Follower,
        (role, _) => role,
    };
    v1::MemberStatus {
        reachable: true,
        role: role(effective_role).into(),
        term: report.term.0,
        leader: id_or_zero(report.leader),
        commit_index: report.committed.0,
        applied_index: report.applied.0,
        lag: committed.saturating_sub(report.applied.0),
        revision: report.revision.0,
        version: report.version,
        uptime_ms: report.uptime.as_millis() as u64,
        state_hash: report.state_hash,
        settings_version: report.settings.0,
        ..base
    }
}

pub(crate) fn node_status(
    status: NodeStatus,
    data_dir: String,
    resident_bytes: u64,
    majority_sync: Duration,
) -> v1::NodeStatusResponse {
    let store = status.store;
    let problems = stats::problems(&status);
    v1::NodeStatusResponse {
        cluster_id: status.cluster.0,
        cluster_name: status.cluster_name,
        voter: status.leader_state.membership.is_voter(status.node),
        role: role(status.leader_state.role).into(),
        term: status.leader_state.term.0,
        leader: id_or_zero(status.leader_state.leader),
        problems,
        typed_problems: Vec::new(),
        member: Some(member(status.node, status.member)),
        log: Some(v1::LogStatus {
            commit_index: index_or_zero(status.committed),
            applied_index: index_or_zero(status.applied),
            last_index: status.last.map_or(0, |last| last.0),
            snapshot_index: index_or_zero(status.snapshot),
            purged_index: index_or_zero(status.purged),
            disk_bytes: status.log_bytes,
            proposals_waiting: status.proposals_waiting as u64,
            majority_sync_ms: majority_sync.as_millis() as u64,
        }),
        store: Some(v1::StoreStatus {
            revision: store.revision.0,
            compacted_revision: store.compacted.0,
            keys: store.keys,
            records: store.records,
            write_buffer_bytes: store.write_buffer_bytes,
            cache_bytes: store.cache_bytes,
            cache_capacity_bytes: store.cache_bytes_max,
            cache_hits: store.cache_hits,
            cache_misses: store.cache_misses,
            blocks: store.blocks,
            engine_bytes: store.engine_bytes,
            state_hash: store.state_hash,
        }),
        process: Some(v1::ProcessStatus {
            version: status.version,
            pid: std::process::id(),
            uptime_ms: status.uptime.as_millis() as u64,
            resident_bytes,
            data_dir,
        }),
        stats: None,
    }
}

pub(crate) fn id_or_zero(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

pub(crate) fn index_or_zero(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index.0)
}
