//! Formats cluster members for table and JSON output. Unreachable members are always included.

use std::time::Duration;

use hstore_client::health::{ClusterHealth, MemberHealth};
use hstore_core::id::ClusterId;
use hstore_proto::hstore::v1::{ClusterDescription, MemberStatus, Role};
use hstore_term::Table;
use serde::Serialize;

/// A cluster member, or a stopped node known only from the local registry. The optional fields are
/// `None` if they are unknown because the node did not respond.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct MemberRow {
    /// The cluster's name.
    pub(crate) cluster: String,
    pub(crate) cluster_id: String,
    /// The node's name.
    pub(crate) name: String,
    pub(crate) id: u64,
    /// The client address.
    pub(crate) address: String,
    pub(crate) peer_address: String,
    /// `ok`, `behind`, `no quorum`, `unreachable`, `standby`, `stopped`.
    pub(crate) health: &'static str,
    /// `leader`, `follower`, `learner`, `candidate`, or `voter` if unreachable. Empty if unknown.
    #[serde(rename = "type")]
    pub(crate) kind: &'static str,
    pub(crate) voter: bool,
    pub(crate) term: Option<u64>,
    /// The number of entries that the node has yet to apply.
    pub(crate) lag: Option<u64>,
    pub(crate) version: Option<String>,
    pub(crate) uptime_ms: Option<u64>,
}

impl MemberRow {
    pub(crate) fn new(cluster: &ClusterDescription, status: &MemberStatus) -> MemberRow {
        let member = status.member.clone().unwrap_or_default();
        let reachable = status.reachable;
        MemberRow {
            cluster: cluster.cluster_name.clone(),
            cluster_id: ClusterId(cluster.cluster_id).to_string(),
            name: member.name,
            id: member.node_id,
            address: member.client_address,
            peer_address: member.peer_address,
            health: MemberHealth::of(cluster, status).as_str(),
            kind: kind(status),
            voter: status.voter,
            term: reachable.then_some(status.term),
            lag: hstore_doctor::nodes::lag(status),
            version: reachable.then(|| status.version.clone()),
            uptime_ms: reachable.then_some(status.uptime_ms),
        }
    }

    fn uptime(&self) -> String {
        let uptime = self.uptime_ms.map(Duration::from_millis);
        uptime.map_or_else(|| "-".to_owned(), hstore_term::output::duration)
    }
}

fn kind(status: &MemberStatus) -> &'static str {
    match (status.reachable, status.role(), status.voter) {
        (false, _, true) => "voter",
        (_, _, false) => "learner",
        (true, Role::Leader, _) => "leader",
        (true, Role::Candidate, _) => "candidate",
        (true, _, _) => "follower",
    }
}

/// Renders the rows as a table, with a cluster column if there are several clusters.
pub(crate) fn table(rows: &[MemberRow]) -> String {
    let several = rows.iter().any(|row| row.cluster_id != rows[0].cluster_id);
    let mut header = vec![
        "NAME", "ID", "ADDRESS", "HEALTH", "TYPE", "TERM", "LAG", "VERSION", "UPTIME",
    ];
    if several {
        header.insert(0, "CLUSTER");
    }
    let mut table = Table::new(&header);
    let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let text = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    for row in rows {
        let mut cells = vec![
            row.name.clone(),
            row.id.to_string(),
            row.address.clone(),
            row.health.to_owned(),
            text(row.kind),
            number(row.term),
            number(row.lag),
            text(row.version.as_deref().unwrap_or_default()),
            row.uptime(),
        ];
        if several {
            cells.insert(0, row.cluster.clone());
        }
        table.row(cells);
    }
    table.render()
}

/// Summarizes a cluster's health and the number of voter failures that it can tolerate.
pub(crate) fn health_summary(cluster: &ClusterDescription) -> String {
    let health = ClusterHealth::of(cluster);
    let all = health.voters;
    let up = health.responding;
    let quorum = health.majority();
    let name = &cluster.cluster_name;
    if !health.has_quorum {
        let cause = if up < quorum {
            format!("and {quorum} are needed")
        } else {
            "but no leader is available".to_owned()
        };
        return format!("cluster {name}: no quorum, {up} of {all} voters respond {cause}");
    }
    if !cluster.alarms.is_empty() {
        return format!(
            "cluster {name}: {}",
            hstore_doctor::nodes::headline(cluster)
        );
    }
    let state = if health.healthy == all {
        "healthy"
    } else {
        "degraded"
    };
    let losses = match health.tolerated_failures() {
        0 => "cannot lose a voter".to_owned(),
        1 => "tolerates the loss of 1 voter".to_owned(),
        losses => format!("tolerates the loss of {losses} voters"),
    };
    format!("cluster {name}: {state}, {losses}")
}

#[cfg(test)]
mod tests {
    use hstore_proto::hstore::v1::Member;

    use super::*;

    fn member(id: u64, role: Role, reachable: bool) -> MemberStatus {
        MemberStatus {
            member: Some(Member {
                node_id: id,
                name: format!("n{id}"),
                client_address: format!("127.0.0.1:{}", 2377 + 2 * id),
                ..Member::default()
            }),
            voter: role != Role::Learner,
            reachable,
            role: role.into(),
            term: if reachable { 3 } else { 0 },
            leader: u64::from(reachable),
            version: if reachable { "0.1.0" } else { "" }.to_owned(),
            uptime_ms: if reachable { 61_000 } else { 0 },
            ..MemberStatus::default()
        }
    }

    fn cluster(members: Vec<MemberStatus>) -> ClusterDescription {
        ClusterDescription {
            cluster_id: 0xc1,
            node_id: 1,
            leader: u64::from(members[0].role() == Role::Leader),
            cluster_name: "k7f2".to_owned(),
            members,
            ..ClusterDescription::default()
        }
    }

    #[test]
    fn unreachable_member_is_listed() {
        let cluster = cluster(vec![
            member(1, Role::Leader, true),
            member(2, Role::Follower, false),
            member(3, Role::Learner, true),
        ]);
        let rows: Vec<MemberRow> = cluster
            .members
            .iter()
            .map(|row| MemberRow::new(&cluster, row))
            .collect();
        assert_eq!(
            table(&rows),
            "NAME  ID  ADDRESS         HEALTH       TYPE     TERM  LAG  VERSION  UPTIME\n\
             n1    1   127.0.0.1:2379  ok           leader   3     0    0.1.0    1 min\n\
             n2    2   127.0.0.1:2381  unreachable  voter    -     -    -        -\n\
             n3    3   127.0.0.1:2383  ok           learner  3     0    0.1.0    1 min"
        );
    }

    #[test]
    fn summary_reports_fault_tolerance() {
        let up = |id| member(id, Role::Follower, true);
        let down = |id| member(id, Role::Follower, false);
        let leader = member(1, Role::Leader, true);
        let table = [
            (vec![leader.clone()], "healthy, cannot lose a voter"),
            (
                vec![leader.clone(), up(2), up(3)],
                "healthy, tolerates the loss of 1 voter",
            ),
            (
                vec![leader.clone(), up(2), down(3)],
                "degraded, cannot lose a voter",
            ),
            (
                vec![leader.clone(), down(2), down(3)],
                "no quorum, 1 of 3 voters respond and 2 are needed",
            ),
            (
                vec![up(1), up(2), up(3)],
                "no quorum, 3 of 3 voters respond but no leader is available",
            ),
            (
                vec![leader, up(2), up(3), up(4), up(5)],
                "healthy, tolerates the loss of 2 voters",
            ),
        ];
        for (members, expected) in table {
            let summary = health_summary(&cluster(members));
            assert_eq!(summary, format!("cluster k7f2: {expected}"));
        }
    }
}
