//! Resolves the groups of a story to node numbers.
//!
//! Groups depend only on the leader at the start of the story, so they are fixed during a run.

use super::script::Group;

const PLACEHOLDERS: [(&str, Group); 6] = [
    ("{leader}", Group::Leader),
    ("{follower}", Group::Follower),
    ("{minority}", Group::Minority),
    ("{majority}", Group::Majority),
    ("{quorum}", Group::Quorum),
    ("{rest}", Group::Rest),
];

/// Returns the members of `group` in a cluster of `nodes` nodes, in ascending order.
pub(super) fn resolve(group: Group, leader: u8, nodes: u8) -> Vec<u8> {
    let minority = (nodes - 1) / 2;
    let quorum = nodes / 2 + 1;
    // Positions on a ring of all nodes that starts at the leader.
    let positions = match group {
        Group::Leader => 0..1,
        Group::Follower => 1..2,
        Group::Minority => 0..minority,
        Group::Majority => minority..nodes,
        Group::Quorum => 0..quorum,
        Group::Rest => quorum..nodes,
    };
    let is_member = |number: &u8| positions.contains(&((number + nodes - leader) % nodes));
    (1..=nodes).filter(is_member).collect()
}

/// Replaces the group placeholders in `template` with node names.
pub(super) fn expand(template: &str, leader: u8, nodes: u8) -> String {
    let mut text = template.to_owned();
    for (placeholder, group) in PLACEHOLDERS {
        text = text.replace(placeholder, &format_nodes(&resolve(group, leader, nodes)));
    }
    text
}

/// Formats node names as an English list. A long list is abbreviated to a count.
pub(super) fn format_nodes(numbers: &[u8]) -> String {
    const NAMES_MAX: usize = 5;
    let names: Vec<String> = numbers.iter().map(|number| format!("n{number}")).collect();
    match names.as_slice() {
        [] => "no node".to_owned(),
        [one] => one.clone(),
        [most @ .., last] if names.len() <= NAMES_MAX => format!("{} and {last}", most.join(", ")),
        [first, ..] => format!("{} nodes ({first} and others)", names.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_have_expected_sizes() {
        for (nodes, minority, quorum) in [(3, 1, 2), (4, 1, 3), (5, 2, 3), (31, 15, 16)] {
            for leader in 1..=nodes {
                let small = resolve(Group::Minority, leader, nodes);
                assert_eq!(small.len(), minority, "{nodes}");
                assert!(small.contains(&leader));
                let large = resolve(Group::Majority, leader, nodes);
                assert_eq!(large.len() + small.len(), usize::from(nodes));
                let quorum_nodes = resolve(Group::Quorum, leader, nodes);
                assert_eq!(quorum_nodes.len(), quorum);
                assert!(quorum_nodes.contains(&leader));
                assert_ne!(resolve(Group::Follower, leader, nodes), [leader]);
                assert!(large.iter().all(|node| !small.contains(node)));
            }
        }
    }

    #[test]
    fn placeholders_expand_to_node_names() {
        let template = "{leader} is cut off from {majority}.";
        assert_eq!(expand(template, 2, 3), "n2 is cut off from n1 and n3.");
        assert_eq!(expand("Nobody.", 2, 3), "Nobody.");
        let all: Vec<u8> = (1..=9).collect();
        assert_eq!(format_nodes(&all), "9 nodes (n1 and others)");
    }
}
