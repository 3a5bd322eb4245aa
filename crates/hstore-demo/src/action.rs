//! Manual fault injection from the control panel.
//!
//! Invariant: actions are validated once, here. Unknown actions, unknown nodes and links from a
//! node to itself are rejected.

use hstore_core::error::ErrorCode;
use hstore_links::NodeNumber;
use hstore_term::{CommandError, command_error};
use serde::Deserialize;

use super::cluster::DemoCluster;
use super::network::LinkMode;
use super::slow_disk::DiskMode;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(
    tag = "action",
    rename_all = "kebab-case",
    rename_all_fields = "kebab-case",
    deny_unknown_fields
)]
pub(super) enum Action {
    /// Sends SIGKILL.
    Kill { node: u8 },
    /// Sends SIGSTOP.
    Pause { node: u8 },
    /// Sends SIGCONT.
    Resume { node: u8 },
    /// Starts the node, first stopping it gracefully if it is running.
    Restart { node: u8 },
    /// Sets the node's disk mode.
    Disk { node: u8, mode: DiskMode },
    /// Sets the mode of a link, in one or both directions.
    Link {
        from: u8,
        to: u8,
        both_ways: bool,
        mode: LinkMode,
    },
    /// Partitions the leader from all other nodes.
    IsolateLeader,
    /// Removes all faults.
    Heal,
}

impl Action {
    pub(super) async fn perform(self, cluster: &DemoCluster) -> Result<(), CommandError> {
        match self {
            Action::Kill { node } => cluster.kill(node).await,
            Action::Pause { node } => cluster.pause(node).await,
            Action::Resume { node } => cluster.resume(node).await,
            Action::Restart { node } => cluster.restart(node).await,
            Action::Disk { node, mode } => cluster.set_disk(node, mode).await,
            Action::Link {
                from,
                to,
                both_ways,
                mode,
            } => {
                let pairs = pairs(from, to, both_ways, cluster.size())?;
                cluster.network().set(&pairs, mode);
                Ok(())
            }
            Action::IsolateLeader => {
                let leader = cluster.view().borrow().leader();
                let Some(leader) = leader else {
                    return Err(command_error!(
                        Conflict,
                        "the cluster currently has no leader"
                    ));
                };
                cluster.partition(&[leader]);
                Ok(())
            }
            Action::Heal => cluster.heal().await,
        }
    }
}

fn pairs(
    from: u8,
    to: u8,
    both_ways: bool,
    nodes: u8,
) -> Result<Vec<(NodeNumber, NodeNumber)>, CommandError> {
    let exists = |number: u8| (1..=nodes).contains(&number);
    if from == to || !exists(from) || !exists(to) {
        let message =
            format!("no link from {from} to {to}: expected two different nodes from 1 to {nodes}");
        return Err(CommandError::new(ErrorCode::InvalidArgument, message));
    }
    let from = NodeNumber::from(from);
    let to = NodeNumber::from(to);
    let mut pairs = vec![(from, to)];
    if both_ways {
        pairs.push((to, from));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_actions() {
        for (text, action) in [
            (r#"{"action":"kill","node":1}"#, Action::Kill { node: 1 }),
            (r#"{"action":"heal"}"#, Action::Heal),
            (r#"{"action":"isolate-leader"}"#, Action::IsolateLeader),
            (
                r#"{"action":"disk","node":2,"mode":"stuck"}"#,
                Action::Disk {
                    node: 2,
                    mode: DiskMode::Stuck,
                },
            ),
            (
                r#"{"action":"link","from":1,"to":2,"both-ways":false,"mode":"cut"}"#,
                Action::Link {
                    from: 1,
                    to: 2,
                    both_ways: false,
                    mode: LinkMode::Cut,
                },
            ),
        ] {
            assert_eq!(
                serde_json::from_str::<Action>(text).unwrap(),
                action,
                "{text}"
            );
        }
        for text in [
            "",
            "{}",
            r#"{"action":"explode"}"#,
            r#"{"action":"kill"}"#,
            r#"{"action":"kill","node":256}"#,
            r#"{"action":"kill","node":-1}"#,
            r#"{"action":"kill","node":1,"also":2}"#,
            r#"{"action":"disk","node":1,"mode":"broken"}"#,
        ] {
            assert!(serde_json::from_str::<Action>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn link_requires_two_distinct_existing_nodes() {
        assert_eq!(pairs(1, 3, false, 3).unwrap(), [(1, 3)]);
        assert_eq!(pairs(1, 3, true, 3).unwrap(), [(1, 3), (3, 1)]);
        for (from, to) in [(1, 1), (0, 1), (1, 4), (4, 1)] {
            let error = pairs(from, to, true, 3).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidArgument, "{from} {to}");
        }
    }
}
