//! Health, names and roles of the nodes in a cluster description.

use std::fmt;

use hstore_client::health::ClusterHealth;
use hstore_client::v1::{ClusterDescription, MemberStatus};
pub use hstore_term::output::role_name;

/// Cluster health as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// All voters are healthy.
    Healthy {
        /// The number of voter failures that the cluster tolerates.
        spare: usize,
    },
    /// The cluster has quorum, but only `up` of `total` voters are healthy.
    Degraded {
        /// The healthy voters.
        up: usize,
        /// All voters.
        total: usize,
    },
    /// There is no majority or no leader; `up` of `total` voters respond.
    NoQuorum {
        /// The responding voters.
        up: usize,
        /// All voters.
        total: usize,
    },
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Health::Healthy { spare: 0 } => write!(f, "healthy; tolerates no failure"),
            Health::Healthy { spare: 1 } => write!(f, "healthy; tolerates 1 failure"),
            Health::Healthy { spare } => write!(f, "healthy; tolerates {spare} failures"),
            Health::Degraded { up, total } => write!(f, "degraded; {up} of {total} voters are ok"),
            Health::NoQuorum { up, total } => {
                write!(f, "no quorum; {up} of {total} voters responding")
            }
        }
    }
}

/// Summarizes the health of the voters.
pub fn health(cluster: &ClusterDescription) -> Health {
    let health = ClusterHealth::of(cluster);
    let total = health.voters;
    if !health.has_quorum {
        Health::NoQuorum {
            up: health.responding,
            total,
        }
    } else if health.healthy < total {
        Health::Degraded {
            up: health.healthy,
            total,
        }
    } else {
        Health::Healthy {
            spare: health.tolerated_failures(),
        }
    }
}

/// Describes the cluster. Unlike [`health`], it takes alarms into account.
pub fn headline(cluster: &ClusterDescription) -> String {
    let alarm = match cluster.alarms.first().map(|alarm| alarm.kind.as_str()) {
        None => return health(cluster).to_string(),
        Some("NOSPACE") => "out of space and rejecting writes (alarm NOSPACE)".to_owned(),
        Some(kind) => format!("alarm {kind}"),
    };
    match health(cluster) {
        Health::Healthy { .. } => format!("degraded; {alarm}"),
        health => format!("{health}; {alarm}"),
    }
}

/// Like [`headline`], but names only one problem: that of the voters, or else an alarm.
pub fn summary(cluster: &ClusterDescription) -> String {
    match health(cluster) {
        Health::Healthy { .. } => headline(cluster),
        health => health.to_string(),
    }
}

/// Returns the member's Raft role, or just `voter` or `learner` if it is unreachable.
pub fn role(member: &MemberStatus) -> &'static str {
    if !member.reachable {
        return if member.voter { "voter" } else { "learner" };
    }
    role_name(member.role())
}

/// Returns the member's lag, if it is known. The leader may know that of an unreachable learner.
pub fn lag(member: &MemberStatus) -> Option<u64> {
    (member.reachable || !member.voter && member.lag > 0).then_some(member.lag)
}

/// Returns the member's name, falling back to its ID.
pub fn name(member: &MemberStatus) -> String {
    match &member.member {
        Some(member) if !member.name.is_empty() => member.name.clone(),
        Some(member) => format!("#{}", member.node_id),
        None => "?".to_owned(),
    }
}

/// Returns a node's name, falling back to its ID.
pub fn name_of(cluster: &ClusterDescription, node: u64) -> String {
    find(cluster, node).map_or_else(|| format!("#{node}"), name)
}

/// Returns the member with the ID `node`.
pub fn find(cluster: &ClusterDescription, node: u64) -> Option<&MemberStatus> {
    cluster.members.iter().find(|row| id(row) == node)
}

/// Describes each active alarm as `KIND on NODE`.
pub fn alarms(cluster: &ClusterDescription) -> impl Iterator<Item = String> {
    let alarms = cluster.alarms.iter();
    alarms.map(|alarm| format!("{} on {}", alarm.kind, name_of(cluster, alarm.node_id)))
}

/// Returns the member's ID, or 0 if it is unknown.
pub fn id(row: &MemberStatus) -> u64 {
    row.member.as_ref().map_or(0, |member| member.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_counts_voters_and_requires_leader() {
        for (leader, members, expected) in [
            (1, "L", "healthy; tolerates no failure"),
            (1, "LFF", "healthy; tolerates 1 failure"),
            (1, "LFFFF", "healthy; tolerates 2 failures"),
            (0, "FFF", "no quorum; 3 of 3 voters responding"),
            (1, "LF-", "degraded; 2 of 3 voters are ok"),
            (1, "L-l", "no quorum; 1 of 2 voters responding"),
        ] {
            let mut cluster = hstore_fake_node::fixtures::cluster(members);
            cluster.leader = leader;
            assert_eq!(health(&cluster).to_string(), expected);
        }
    }
}
