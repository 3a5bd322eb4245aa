//! Renders one node's view of the cluster as JSON: a summary and one row per member.
//!
//! Invariants:
//! - An unreachable member still has a row.
//! - The view identifies the reporting node and the age of its last contact with each member.

use std::collections::BTreeMap;
use std::time::Duration;

use hstore_client::health::{ClusterHealth, MemberHealth};
use hstore_core::id::ClusterId;
use hstore_proto::hstore::v1::{
    CallRate, ClusterDescription, MemberStatus, NodeStats, Role, Timing,
};
use serde_json::{Map, Value, json};

/// An election result observed by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Election {
    /// Unix time in milliseconds.
    pub(super) at_ms: u64,
    pub(super) term: u64,
    pub(super) leader: u64,
}

/// Facts about members that this node observes itself.
pub(super) trait Observations {
    /// Returns the time since the member last responded.
    fn last_contact(&self, node: u64) -> Option<Duration>;

    /// Returns whether the member is a stopped node on this host.
    fn is_stopped_here(&self, node: u64) -> bool;
}

/// The cluster status at one point in time.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ClusterView {
    /// The cluster-wide fields.
    pub(super) summary: Map<String, Value>,
    /// The members by node ID.
    pub(super) rows: BTreeMap<u64, Value>,
}

/// Fields that change constantly and do not by themselves make a row differ.
const CLOCK_FIELDS: [&str; 2] = ["last_contact_ms", "uptime_ms"];

impl ClusterView {
    pub(super) fn new(
        cluster: &ClusterDescription,
        elections: impl Iterator<Item = Election>,
        local: &impl Observations,
    ) -> ClusterView {
        let rows = cluster.members.iter().map(|member| {
            let id = member.member.as_ref().map_or(0, |member| member.node_id);
            (id, row(member, MemberHealth::of(cluster, member), local))
        });
        ClusterView {
            summary: summary(cluster, elections),
            rows: rows.collect(),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut object = self.summary.clone();
        let rows = self.rows.values().cloned().collect();
        object.insert("members".to_owned(), Value::Array(rows));
        Value::Object(object)
    }

    /// Returns the changes since `before`, or `None` if there are none.
    pub(super) fn diff(&self, before: &ClusterView) -> Option<Value> {
        let changed = self
            .summary
            .iter()
            .filter(|(name, value)| before.summary.get(*name) != Some(value));
        let mut diff: Map<String, Value> = changed
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let rows: Vec<Value> = self
            .rows
            .iter()
            .filter(|(id, row)| before.rows.get(id).is_none_or(|old| differs(old, row)))
            .map(|(_, row)| row.clone())
            .collect();
        let removed = before.rows.keys().filter(|id| !self.rows.contains_key(id));
        let removed: Vec<Value> = removed.map(|id| json!(id)).collect();
        if !rows.is_empty() {
            diff.insert("members".to_owned(), Value::Array(rows));
        }
        if !removed.is_empty() {
            diff.insert("gone".to_owned(), Value::Array(removed));
        }
        (!diff.is_empty()).then_some(Value::Object(diff))
    }
}

fn differs(old: &Value, row: &Value) -> bool {
    let (Some(old), Some(row)) = (old.as_object(), row.as_object()) else {
        return old != row;
    };
    row.iter()
        .any(|(name, value)| !CLOCK_FIELDS.contains(&name.as_str()) && old.get(name) != Some(value))
}

fn summary(
    cluster: &ClusterDescription,
    elections: impl Iterator<Item = Election>,
) -> Map<String, Value> {
    let up = || cluster.members.iter().filter(|member| member.reachable);
    let own = up().find(|member| {
        let member = member.member.as_ref();
        member.is_some_and(|member| member.node_id == cluster.node_id)
    });
    let commit = up().map(|member| member.commit_index).max();
    let mut versions: Vec<&str> = up().map(|member| member.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    let alarms = cluster.alarms.iter();
    let alarms = alarms.map(|alarm| json!({"node": alarm.node_id, "kind": alarm.kind}));
    let elections = elections.map(|election| {
        json!({"at_ms": election.at_ms, "term": election.term, "leader": election.leader})
    });
    let object = json!({
        "cluster": {
            "id": ClusterId(cluster.cluster_id).to_string(),
            "name": cluster.cluster_name,
        },
        "via": cluster.node_id,
        "health": Health::assess(cluster).json(),
        "leader": nonzero(cluster.leader),
        "term": cluster.term,
        "revision": cluster.revision,
        "commit": commit.unwrap_or(0),
        "applied": own.map_or(0, |own| own.applied_index),
        "joint": cluster.joint,
        "quorum": cluster.quorum,
        "settings": cluster.settings_version,
        "alarms": alarms.collect::<Vec<Value>>(),
        "versions": versions,
        "elections": elections.collect::<Vec<Value>>(),
    });
    match object {
        Value::Object(object) => object,
        _other => Map::new(),
    }
}

fn row(status: &MemberStatus, health: MemberHealth, local: &impl Observations) -> Value {
    let member = status.member.clone().unwrap_or_default();
    let id = member.node_id;
    let state = match status.reachable {
        true => "up",
        false if health == MemberHealth::Standby || local.is_stopped_here(id) => "stopped",
        false => "down",
    };
    let up = status.reachable;
    json!({
        "id": id,
        "name": member.name,
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "voter": status.voter,
        "state": state,
        "health": health.as_str(),
        "problem": status.problem,
        "last_contact_ms": local.last_contact(id).map(|ago| ago.as_millis() as u64),
        "role": up.then(|| role_name(status.role())),
        "term": up.then_some(status.term),
        "leader": nonzero(status.leader),
        "commit": up.then_some(status.commit_index),
        "applied": up.then_some(status.applied_index),
        "lag": hstore_doctor::nodes::lag(status),
        "revision": up.then_some(status.revision),
        "settings": up.then_some(status.settings_version),
        "state_hash": up.then(|| format!("{:016x}", status.state_hash)),
        "version": up.then_some(&status.version),
        "uptime_ms": up.then_some(status.uptime_ms),
        "vitals": status.stats.as_ref().map(stats_json),
    })
}

fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

pub(super) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Unspecified => "unknown",
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}

fn stats_json(stats: &NodeStats) -> Value {
    let calls = stats.calls.iter().map(call_json);
    let peers = stats.peers.iter();
    let peers = peers
        .map(|peer| json!({"node": peer.node_id, "count": peer.count, "mean_us": peer.mean_us}));
    json!({
        "window_ms": stats.window_ms,
        "log_sync": timing_json(stats.log_sync.as_ref()),
        "store_commit": timing_json(stats.store_commit.as_ref()),
        "requests": timing_json(stats.requests.as_ref()),
        "requests_per_second": rounded(stats.requests_per_second),
        "calls": calls.collect::<Vec<Value>>(),
        "peers": peers.collect::<Vec<Value>>(),
        "resident_bytes": stats.resident_bytes,
        "cpu_thousandths": stats.cpu_thousandths,
        "open_files": stats.open_files,
        "open_files_max": stats.open_files_max,
        "watch_streams": stats.watch_streams,
        "watches": stats.watches,
        "watch_waiting_bytes": stats.watch_waiting_bytes,
        "leases": stats.leases,
        "keys": stats.keys,
        "cache_hits": stats.cache_hits,
        "cache_misses": stats.cache_misses,
        "cache_bytes": stats.cache_bytes,
        "cache_capacity_bytes": stats.cache_capacity_bytes,
        "engine_bytes": stats.engine_bytes,
        "live_bytes": stats.live_bytes,
        "room_bytes": stats.logical_bytes,
        "quota_bytes": nonzero(stats.quota_bytes),
        "log_bytes": stats.log_bytes,
        "last_index": stats.last_index,
        "snapshot_index": stats.snapshot_index,
        "purged_index": stats.purged_index,
        "compacted_revision": stats.compacted_revision,
        "proposals_waiting": stats.proposals_waiting,
        "reads_waiting": stats.reads_waiting,
        "proposals_failed": stats.proposals_failed,
        "leader_changes": stats.leader_changes,
        "quorum": stats.quorum,
        "pid": stats.pid,
        "data_folder": stats.data_dir,
        "problems": stats.problems,
    })
}

fn call_json(rate: &CallRate) -> Value {
    json!({
        "call": rate.call,
        "per_second": rounded(rate.per_second),
        "failed_per_second": rounded(rate.failed_per_second),
        "timing": rate.timing.as_ref().map(|rate| timing_json(Some(rate))),
        "total": rate.total,
        "failed_total": rate.failed_total,
    })
}

fn timing_json(timing: Option<&Timing>) -> Value {
    let timing = timing.copied().unwrap_or_default();
    json!({"count": timing.count, "p50_us": timing.p50_us, "p99_us": timing.p99_us})
}

/// Rounds to one decimal place.
pub(super) fn rounded(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// A summary of cluster health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Health {
    /// `healthy`, `degraded`, `electing` or `no_quorum`.
    pub(super) level: &'static str,
    /// How many more voters may fail.
    pub(super) tolerates: usize,
    /// A human-readable description.
    pub(super) sentence: String,
}

impl Health {
    /// Derives the health from the members that the reporting node can reach.
    pub(super) fn assess(cluster: &ClusterDescription) -> Health {
        let health = ClusterHealth::of(cluster);
        let all = health.voters;
        let up = health.responding;
        let needed = health.majority();
        if !health.has_quorum && up < needed {
            let sentence = format!(
                "no quorum: {up} of {all} voters respond{}, {needed} are needed; this node \
                 cannot accept writes",
                if up == 1 { "s" } else { "" }
            );
            return Health {
                level: "no_quorum",
                tolerates: 0,
                sentence,
            };
        }
        let tolerates = health.tolerated_failures();
        let tolerance = match tolerates {
            0 => "tolerates no failure".to_owned(),
            1 => "tolerates 1 more failure".to_owned(),
            more => format!("tolerates {more} more failures"),
        };
        let down = cluster
            .members
            .iter()
            .filter(|row| MemberHealth::of(cluster, row) == MemberHealth::Unreachable)
            .count();
        let impaired = cluster.members.iter().filter_map(|row| {
            let name = &row.member.as_ref()?.name;
            match MemberHealth::of(cluster, row) {
                MemberHealth::Behind => Some(format!("{name} is behind")),
                MemberHealth::NoQuorum => Some(format!("{name} has no leader")),
                MemberHealth::Standby => Some(format!("{name} is in standby")),
                _ => None,
            }
        });
        let impaired: Vec<String> = impaired.collect();
        let (level, state) = if !health.has_quorum {
            (
                "electing",
                "no leader: this node cannot accept writes".to_owned(),
            )
        } else if !cluster.alarms.is_empty() {
            let kinds = cluster.alarms.iter().map(|alarm| alarm.kind.as_str());
            let kinds: Vec<&str> = kinds.collect();
            ("degraded", format!("alarm {}", kinds.join(", ")))
        } else if down > 0 {
            let node = if down == 1 { "node is" } else { "nodes are" };
            ("degraded", format!("{down} {node} unreachable"))
        } else if !impaired.is_empty() {
            ("degraded", impaired.join(", "))
        } else {
            ("healthy", "healthy".to_owned())
        };
        Health {
            level,
            tolerates,
            sentence: format!("{state}; {tolerance}"),
        }
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "level": self.level,
            "tolerates": self.tolerates,
            "sentence": self.sentence,
        })
    }
}

#[cfg(test)]
mod tests {
    use hstore_proto::hstore::v1::{Alarm, Member};

    use super::*;

    struct StubObservations;

    impl Observations for StubObservations {
        fn last_contact(&self, node: u64) -> Option<Duration> {
            (node == 1).then_some(Duration::ZERO)
        }

        fn is_stopped_here(&self, node: u64) -> bool {
            node == 3
        }
    }

    fn cluster_with(up: &[bool]) -> ClusterDescription {
        let member = |(index, up): (usize, &bool)| MemberStatus {
            member: Some(Member {
                node_id: index as u64 + 1,
                name: format!("n{}", index + 1),
                ..Member::default()
            }),
            voter: true,
            reachable: *up,
            leader: 1,
            commit_index: 7,
            stats: Some(NodeStats::default()),
            ..MemberStatus::default()
        };
        ClusterDescription {
            node_id: 1,
            leader: 1,
            term: 2,
            quorum: true,
            members: up.iter().enumerate().map(member).collect(),
            ..ClusterDescription::default()
        }
    }

    fn view(cluster: &ClusterDescription) -> ClusterView {
        ClusterView::new(cluster, std::iter::empty(), &StubObservations)
    }

    #[test]
    fn health_summarizes_cluster_state() {
        let table: [(&[bool], &str, &str); 6] = [
            (
                &[true, true, true],
                "healthy",
                "healthy; tolerates 1 more failure",
            ),
            (&[true], "healthy", "healthy; tolerates no failure"),
            (&[true; 7], "healthy", "healthy; tolerates 3 more failures"),
            (
                &[true, true, false],
                "degraded",
                "1 node is unreachable; tolerates no failure",
            ),
            (
                &[true, false, false],
                "no_quorum",
                "no quorum: 1 of 3 voters responds, 2 are needed; this node cannot accept writes",
            ),
            (
                &[true, true, true, false, false],
                "degraded",
                "2 nodes are unreachable; tolerates no failure",
            ),
        ];
        for (up, level, sentence) in table {
            let health = Health::assess(&cluster_with(up));
            assert_eq!((health.level, &health.sentence[..]), (level, sentence));
        }
        let mut electing = cluster_with(&[true, true, true]);
        electing.leader = 0;
        assert_eq!(Health::assess(&electing).level, "electing");
        let mut impaired = cluster_with(&[true; 5]);
        (impaired.members[1].leader, impaired.members[2].lag) = (0, 5_000);
        assert_eq!(
            Health::assess(&impaired).sentence,
            "n2 has no leader, n3 is behind; tolerates no failure"
        );
        let mut alarmed = cluster_with(&[true, true, true]);
        alarmed.alarms.push(Alarm {
            node_id: 2,
            kind: "NOSPACE".to_owned(),
        });
        let health = Health::assess(&alarmed);
        assert_eq!(health.sentence, "alarm NOSPACE; tolerates 1 more failure");
    }

    #[test]
    fn unreachable_member_has_row_with_null_fields() {
        let object = view(&cluster_with(&[true, false, false])).to_json();
        let rows = object["members"].as_array().unwrap();
        let states: Vec<&Value> = rows.iter().map(|row| &row["state"]).collect();
        assert_eq!(states, ["up", "down", "stopped"]);
        assert_eq!(rows[0]["last_contact_ms"], 0);
        for row in &rows[1..] {
            assert_eq!(
                (&row["lag"], &row["last_contact_ms"]),
                (&Value::Null, &Value::Null)
            );
        }
    }

    #[test]
    fn diff_reports_changes_and_ignores_clock_fields() {
        let before = cluster_with(&[true, true]);
        let mut now = before.clone();
        now.members[0].uptime_ms = 99;
        assert_eq!(view(&now).diff(&view(&before)), None);
        now.members[1].lag = 5;
        now.term = 3;
        let change = view(&now).diff(&view(&before)).unwrap();
        assert_eq!(change["term"], 3);
        assert_eq!(change["members"].as_array().unwrap().len(), 1);
        assert_eq!(change["members"][0]["lag"], 5);
        assert!(change.get("gone").is_none() && change.get("leader").is_none());
        now.members.pop();
        let change = view(&now).diff(&view(&before)).unwrap();
        assert_eq!(change["gone"], json!([2]));
    }
}
