//! Cluster descriptions for tests.

use hstore_proto::hstore::v1::{ClusterDescription, Member, MemberStatus, Role};

/// Returns a leader (`L`), follower (`F`), learner (`l`) or unreachable voter (`-`).
pub fn member(id: u64, kind: char) -> MemberStatus {
    let role = match kind {
        'L' => Role::Leader,
        'l' => Role::Learner,
        _ => Role::Follower,
    };
    MemberStatus {
        member: Some(Member {
            node_id: id,
            name: format!("n{id}"),
            client_address: format!("192.0.2.{id}:2379"),
            ..Member::default()
        }),
        voter: role != Role::Learner,
        reachable: kind != '-',
        role: role.into(),
        term: 4,
        leader: 1,
        lag: id - 1,
        revision: 7,
        state_hash: 7,
        version: "0.1.0".to_owned(),
        uptime_ms: 61_000 * id,
        ..MemberStatus::default()
    }
}

/// Returns n1's view of a cluster that it leads, with one [`member`] per character.
pub fn cluster(kinds: &str) -> ClusterDescription {
    let members = (1..).zip(kinds.chars()).map(|(id, kind)| member(id, kind));
    ClusterDescription {
        cluster_id: 0xc1,
        cluster_name: "dev".to_owned(),
        node_id: 1,
        leader: 1,
        term: 4,
        revision: 10_233,
        members: members.collect(),
        ..ClusterDescription::default()
    }
}
