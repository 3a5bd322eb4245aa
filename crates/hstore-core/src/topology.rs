//! The URLs of the members, and the clusters that this one has replaced (ADR 0036).
//!
//! The membership has one peer and one client address for each member. A list of URLs applies only
//! while it includes that address, so the two need not change in the same log entry.

use std::collections::BTreeMap;

use prost::Message;

use crate::id::{ClusterId, NodeId};
use crate::peer_url::host_port;

/// The most URLs in one list.
pub const URLS_MAX: usize = 16;

/// Beyond this number, the oldest predecessor is forgotten.
const PREDECESSORS_MAX: usize = 1024;

/// The replicated state. A change has the same form, and has only what it adds or replaces.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Topology {
    /// The URLs with which each member was started.
    #[prost(btree_map = "uint64, message", tag = "1")]
    pub advertised: BTreeMap<u64, Urls>,
    /// The peer URLs that an operator gave to each member. They take precedence.
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub assigned: BTreeMap<u64, Urls>,
    /// The IDs of the clusters from which this one was recovered, oldest first.
    #[prost(fixed64, repeated, tag = "3")]
    pub predecessors: Vec<u64>,
}

/// The URLs of one member, as they were given.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Urls {
    /// The URLs for clients.
    #[prost(string, repeated, tag = "1")]
    pub client: Vec<String>,
    /// The URLs for other members.
    #[prost(string, repeated, tag = "2")]
    pub peer: Vec<String>,
}

impl Topology {
    /// Returns the client URLs of the member at `address`, or else that address.
    pub fn client_urls(&self, node: NodeId, address: &str) -> Vec<String> {
        current(self.advertised.get(&node.0).map(|it| &it.client), address)
    }

    /// Returns the peer URLs of the member at `address`, or else that address.
    pub fn peer_urls(&self, node: NodeId, address: &str) -> Vec<String> {
        let lists = [&self.assigned, &self.advertised].map(|all| all.get(&node.0));
        current(lists.into_iter().flatten().map(|it| &it.peer), address)
    }

    /// Returns whether this cluster was recovered from `cluster`.
    pub fn has_replaced(&self, cluster: ClusterId) -> bool {
        self.predecessors.contains(&cluster.0)
    }

    /// Adds or replaces the contents of `change`.
    pub fn apply(&mut self, change: Topology) {
        self.advertised.extend(change.advertised);
        self.advertised.retain(|_, urls| *urls != Urls::default());
        self.assigned.extend(change.assigned);
        for cluster in change.predecessors {
            if !self.predecessors.contains(&cluster) {
                self.predecessors.push(cluster);
            }
        }
        let excess = self.predecessors.len().saturating_sub(PREDECESSORS_MAX);
        self.predecessors.drain(..excess);
    }

    pub(crate) fn retain_members(&mut self, exists: impl Fn(NodeId) -> bool) {
        self.advertised.retain(|node, _| exists(NodeId(*node)));
        self.assigned.retain(|node, _| exists(NodeId(*node)));
    }
}

fn current<'a>(lists: impl IntoIterator<Item = &'a Vec<String>>, address: &str) -> Vec<String> {
    let is_address = |url: &String| host_port(url).eq_ignore_ascii_case(host_port(address));
    let list = lists.into_iter().find(|urls| urls.iter().any(is_address));
    list.cloned().unwrap_or_else(|| vec![address.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Topology {
        let peers = |urls: [&str; 2]| {
            let peer = urls.map(str::to_owned).into();
            [(
                2,
                Urls {
                    peer,
                    ..Urls::default()
                },
            )]
            .into()
        };
        Topology {
            advertised: peers(["http://a:1", "http://b:1"]),
            assigned: peers(["http://b:1", "http://c:1"]),
            predecessors: vec![7],
        }
    }

    #[test]
    fn list_applies_only_while_it_has_the_recorded_address() {
        for (address, expected) in [
            ("a:1", "http://a:1 http://b:1"),
            ("http://b:1", "http://b:1 http://c:1"),
            ("d:1", "d:1"),
        ] {
            assert_eq!(sample().peer_urls(NodeId(2), address).join(" "), expected);
        }
    }

    #[test]
    fn encoding_is_stable() {
        let golden = b"\x0a\x1c\x08\x02\x12\x18\x12\x0ahttp://a:1\x12\x0ahttp://b:1\
                       \x12\x1c\x08\x02\x12\x18\x12\x0ahttp://b:1\x12\x0ahttp://c:1\
                       \x1a\x08\x07\0\0\0\0\0\0\0";
        assert_eq!(sample().encode_to_vec(), golden);
    }
}
