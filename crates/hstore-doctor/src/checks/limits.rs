//! Reports the limits that a node is near or has reached.
//!
//! A node lists them among its problems as `TOPIC: CAUSE; REMEDY`, so that a client of any version
//! can show a limit that it does not know.

use hstore_core::capacity::{self, Kind, OPEN_FILES, QUOTA, Usage};

use crate::Severity::Problem;
use crate::{Code, Facts, Finding, text};

const CLUSTER_TOPIC: &str = "cluster limit ";
const NODE_TOPIC: &str = "node limit ";

/// Describes a limit, if it is near.
pub fn problem(usage: Usage) -> Option<String> {
    let capacity::Limit { name, kind, remedy } = usage.limit;
    let topic = if *kind == Kind::Cluster {
        CLUSTER_TOPIC
    } else {
        NODE_TOPIC
    };
    usage.is_near().then(|| {
        let [used, max] = [usage.used, usage.max].map(|amount| {
            if name.ends_with("_bytes") {
                text::size(amount)
            } else {
                amount.to_string()
            }
        });
        let percent = usage.used.saturating_mul(100) / usage.max;
        format!("{topic}{name}: {percent}% used ({used} of {max}); {remedy}")
    })
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    // Each finding with its subject, so that a limit of the cluster is reported once.
    let mut found: Vec<(String, Finding)> = Vec::new();
    for node in &facts.nodes {
        let (name, Some(stats)) = (&node.name, node.stats()) else {
            continue;
        };
        // Nodes before 0.3.0 report only these numbers.
        let derived = [
            QUOTA.usage(stats.logical_bytes, stats.quota_bytes),
            OPEN_FILES.usage(stats.open_files, stats.open_files_max),
        ]
        .map(problem);
        let problems = stats.problems.iter().chain(derived.iter().flatten());
        for (subject, finding) in problems.filter_map(|it| parse(name, it)) {
            match found.iter_mut().find(|(other, _)| *other == subject) {
                Some((_, same)) if same.nodes.contains(name) => {}
                Some((_, same)) => same.nodes.push(name.clone()),
                None => found.push((subject, finding)),
            }
        }
    }
    findings.extend(found.into_iter().map(|(_, finding)| finding));
}

/// Returns the subject and the finding of a problem that concerns a limit.
fn parse(node: &str, problem: &str) -> Option<(String, Finding)> {
    let (topic, rest) = problem.split_once(": ")?;
    let (cause, help) = rest.split_once("; ")?;
    let reached = |code| {
        let message = format!("{node}: {cause}");
        Some((
            message.clone(),
            Problem.finding(code, &[node], message, help),
        ))
    };
    let (owner, limit) = match (topic, topic.strip_prefix(CLUSTER_TOPIC)) {
        ("connection limit", _) => return reached(Code::ConnectionLimit),
        ("open file limit", _) => return reached(Code::FileLimit),
        (_, Some(limit)) => ("the cluster", limit),
        (_, None) => (node, topic.strip_prefix(NODE_TOPIC)?),
    };
    let code = match limit {
        _ if limit == QUOTA.name => Code::Quota,
        _ if limit == OPEN_FILES.name => Code::FileLimit,
        _ => Code::LimitNear,
    };
    let subject = format!("the limit {limit} of {owner}");
    let finding = Problem.finding(code, &[node], format!("{subject} is {cause}"), help);
    Some((subject, finding))
}
