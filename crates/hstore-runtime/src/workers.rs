//! Chooses the number of connection threads. An extra thread helps only if a CPU is free for it. On
//! a shared host, it would take a CPU from another node (docs/adr/0016).

use std::num::NonZero;
use std::thread::available_parallelism;

use hstore_net::local::Registry;

/// Returns this node's share of the CPUs, given the nodes currently running on the host.
pub fn workers() -> usize {
    let processors = available_parallelism().map_or(1, NonZero::get);
    share(processors, other_nodes(&Registry::for_current_user()))
}

/// Counts the other running nodes. A node that re-executed itself finds its own record, which is
/// excluded.
fn other_nodes(registry: &Registry) -> usize {
    let running = registry.running().into_iter();
    running
        .filter(|node| node.pid != std::process::id())
        .count()
}

fn share(processors: usize, others: usize) -> usize {
    processors.div_ceil(others + 1)
}

#[cfg(test)]
mod tests {

    use hstore_net::local::RunningNode;

    use super::*;

    #[test]
    fn restarted_node_does_not_count_itself() {
        let directory = tempfile::tempdir().unwrap();
        let registry = Registry::at(directory.path().join("registry"));
        let parent = std::os::unix::process::parent_id();
        for (node_id, pid, expected) in [(1, std::process::id(), 0), (2, parent, 1)] {
            let node = RunningNode {
                name: format!("n{node_id}"),
                pid,
                cluster_id: "c".to_owned(),
                node_id,
                ..RunningNode::default()
            };
            registry
                .publish(&node, hstore_net::local::Details::default())
                .unwrap();
            assert_eq!(other_nodes(&registry), expected);
        }
    }

    #[test]
    fn nodes_share_cpus_and_each_gets_at_least_one() {
        assert_eq!([0, 1, 2].map(|others| share(8, others)), [8, 4, 3]);
        assert_eq!([0, 1, 2, 9].map(|others| share(2, others)), [2, 1, 1, 1]);
    }
}
