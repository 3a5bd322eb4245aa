//! Checks that nodes reject peer connections that impersonate a member.
//!
//! The probe does not affect a correct cluster, which rejects every attempt.

use hstore_core::id::{ClusterId, Incarnation};
use hstore_node::{Class, Duplex, Hello, Node};

/// Connects to `node` as one of its peers, first with the wrong incarnation and then with the wrong
/// cluster ID. Returns a violation if either connection is accepted.
pub fn probe(node: &Node) -> Option<String> {
    let status = node.status();
    let members = &status.leader_state.membership.members;
    let (from, member) = members.iter().find(|(id, _)| **id != status.node)?;
    let peer = Hello {
        cluster: status.cluster,
        from: *from,
        incarnation: member.incarnation,
        to: status.node,
        class: Class::Control,
        membership: status.leader_state.membership.log_id.map(|id| id.index),
    };
    let impostors = [
        Hello {
            incarnation: Incarnation(peer.incarnation.0 ^ 1),
            ..peer
        },
        Hello {
            cluster: ClusterId(peer.cluster.0 ^ 1),
            ..peer
        },
    ];
    impostors.iter().find_map(|hello| {
        let (_ours, theirs) = Duplex::pair();
        let accepted = node.accept(hello, theirs).is_ok();
        accepted.then(|| {
            format!(
                "peer_identity: node {} accepted {hello:?} for member {member:?}",
                status.node
            )
        })
    })
}
