//! Builds the shell's notices about disconnects, reconnects, failovers and health changes.

use hstore_client::v1::ClusterDescription;

use crate::nodes::{self, Health};

/// The state that is compared between updates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConnectionState {
    connected: bool,
    node: Option<Node>,
    health: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    id: u64,
    name: String,
    address: String,
}

impl ConnectionState {
    pub(super) fn new(connected: bool, cluster: Option<&ClusterDescription>) -> ConnectionState {
        let node = cluster.and_then(|cluster| {
            let row = nodes::find(cluster, cluster.node_id)?;
            Some(Node {
                id: cluster.node_id,
                name: nodes::name(row),
                address: row.member.as_ref()?.client_address.clone(),
            })
        });
        // A node that has just started does not know the members yet.
        let health = cluster
            .filter(|cluster| !cluster.members.is_empty())
            .map(describe_health);
        ConnectionState {
            connected,
            node,
            health,
        }
    }

    /// Returns the notice for the transition from `self` to `next`, if any.
    pub(super) fn notice(&self, next: &ConnectionState) -> Option<String> {
        let target = || match &next.node {
            Some(node) => format!("{} at {}", node.name, node.address),
            None => "the cluster".to_owned(),
        };
        let health = || match &next.health {
            Some(health) if self.health != next.health => format!("; {health}"),
            _ => String::new(),
        };
        match (self.connected, next.connected) {
            (true, false) => {
                let name = self.node.as_ref().map_or("the cluster", |node| &node.name);
                Some(format!("lost connection to {name}; retrying"))
            }
            (false, true) if self.node.is_some() => {
                Some(format!("reconnected to {}{}", target(), health()))
            }
            (true, true) => match (&self.node, &next.node) {
                (Some(before), Some(after)) if before.id != after.id => Some(format!(
                    "{} is not responding; connected to {}{}",
                    before.name,
                    target(),
                    health()
                )),
                _ if self.health != next.health => next.health.clone(),
                _ => None,
            },
            _ => None,
        }
    }
}

fn describe_health(cluster: &ClusterDescription) -> String {
    let health = nodes::headline(cluster);
    match nodes::health(cluster) {
        Health::Healthy { .. } | Health::Degraded { .. } => format!("the cluster is {health}"),
        Health::NoQuorum { .. } => format!("the cluster has {health}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_produce_notices() {
        let lost = "lost connection to n1; retrying";
        let reconnected = "reconnected to n1 at 192.0.2.1:2379";
        let failover = "n1 is not responding; connected to n2 at 192.0.2.2:2379; the cluster is \
                        degraded; 2 of 3 voters are ok";
        let recovered = "the cluster is healthy; tolerates 1 failure";
        let mut before = ConnectionState::new(false, None);
        for (connected, node, members, expected) in [
            (true, 1, "LFF", None),
            (true, 1, "LFF", None),
            (false, 1, "LFF", Some(lost)),
            (false, 1, "LFF", None),
            (true, 1, "LFF", Some(reconnected)),
            (true, 2, "LF-", Some(failover)),
            (true, 2, "LFF", Some(recovered)),
        ] {
            let mut cluster = crate::fixtures::cluster(members);
            cluster.node_id = node;
            let after = ConnectionState::new(connected, Some(&cluster));
            assert_eq!(before.notice(&after).as_deref(), expected);
            before = after;
        }
    }
}
