//! The objects and request rates of a simulated Kubernetes node.
//!
//! Invariant: keys sort by node number, so the objects of the newest nodes form one range per
//! resource.

use std::time::Duration;

use crate::etcd::KeyRange;

pub(super) const PODS_PER_NODE: u64 = 10;

/// Node counts are multiples of this number, so every namespace is full.
pub(super) const NODES_PER_NAMESPACE: u64 = 100;
pub(super) const PODS_PER_NAMESPACE: u64 = NODES_PER_NAMESPACE * PODS_PER_NODE;

/// How often the pods of each namespace are listed.
pub(super) const LIST_INTERVAL: Duration = Duration::from_mins(1);

/// How long an API server attaches new events to one lease, and the TTL of that lease.
pub(super) const EVENT_LEASE_REUSE: Duration = Duration::from_secs(1);
pub(super) const EVENT_TTL: Duration = Duration::from_secs(5);

/// A kind of Kubernetes object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    /// The object that a node updates as its heartbeat. It is unrelated to etcd's leases.
    Lease,
    Node,
    Pod,
    Event,
}

impl Resource {
    pub(super) const ALL: [Resource; 4] = [
        Resource::Lease,
        Resource::Node,
        Resource::Pod,
        Resource::Event,
    ];

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Resource::Lease => "/registry/leases/",
            Resource::Node => "/registry/minions/",
            Resource::Pod => "/registry/pods/",
            Resource::Event => "/registry/events/",
        }
    }

    pub(super) fn value_bytes(self) -> usize {
        match self {
            Resource::Lease => 512,
            Resource::Node => 6144,
            Resource::Pod => 4096,
            Resource::Event => 768,
        }
    }

    /// Returns the number of permanent objects per node.
    pub(super) fn objects_per_node(self) -> u64 {
        match self {
            Resource::Lease | Resource::Node => 1,
            Resource::Pod => PODS_PER_NODE,
            Resource::Event => 0,
        }
    }

    /// Returns the mean time between two writes of one node.
    pub(super) fn write_interval(self) -> Duration {
        Duration::from_secs(match self {
            Resource::Lease | Resource::Pod => 10,
            Resource::Node => 300,
            Resource::Event => 12,
        })
    }

    /// Returns the writes per second of `nodes` nodes.
    pub(super) fn write_rate(self, nodes: u64) -> f64 {
        nodes as f64 / self.write_interval().as_secs_f64()
    }

    /// Returns the writes per second of `nodes` nodes to all resources.
    pub(super) fn total_write_rate(nodes: u64) -> f64 {
        Resource::ALL.iter().map(|it| it.write_rate(nodes)).sum()
    }

    /// Returns the range of the objects that belong to the nodes of a namespace.
    pub(super) fn namespace_keys(self, namespace: u64) -> KeyRange {
        let objects = NODES_PER_NAMESPACE * self.objects_per_node();
        let key = |namespace| self.key(namespace * objects).into();
        (key(namespace), key(namespace + 1))
    }

    /// Returns the key of an object. An event's key is that of its pod's number plus a suffix.
    pub(super) fn key(self, number: u64) -> String {
        let prefix = self.prefix();
        match self {
            Resource::Lease => format!("{prefix}kube-node-lease/worker-{number:06}.internal"),
            Resource::Node => format!("{prefix}worker-{number:06}.internal"),
            Resource::Pod | Resource::Event => {
                // Like a generated name, with the hash of a pod template and a random suffix.
                let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                format!(
                    "{prefix}team-{:04}/service-{:03}-{:010x}-{:05x}",
                    number / PODS_PER_NAMESPACE,
                    number % PODS_PER_NAMESPACE,
                    hash >> 24,
                    hash & 0xf_ffff
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_number_and_fill_their_namespace() {
        for resource in Resource::ALL {
            assert!((0..3000).is_sorted_by_key(|number| resource.key(number)));
        }
        let (start, end) = Resource::Pod.namespace_keys(1);
        let keys = (0..3000).map(|number| Resource::Pod.key(number));
        let inside = keys.filter(|key| start <= *key && end > *key);
        assert_eq!(inside.count() as u64, PODS_PER_NAMESPACE);
    }
}
