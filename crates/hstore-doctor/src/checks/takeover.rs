//! Reports a takeover from etcd, and withdraws the advice that does not apply during one.

use hstore_client::health::ClusterHealth;

use crate::Severity::{Note, Outage, Problem};
use crate::{Code, Facts, Finding, Probe, TakeoverPhase};

/// Runs after the other checks, whose findings it revises.
pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    if facts.unfinished_takeover().is_some() {
        revise_quorum_findings(facts, findings);
    }
    let has_quorum = facts
        .cluster
        .iter()
        .any(|it| ClusterHealth::of(it).has_quorum);
    for node in &facts.nodes {
        let Some(takeover) = &node.takeover else {
            continue;
        };
        let name = &node.name;
        let help = &takeover.next_step;
        if let Some(problem) = &takeover.problem {
            merge(
                findings,
                Problem.finding(Code::TakeoverProblem, &[name], problem, help),
            );
        }
        let severity = match takeover.phase {
            TakeoverPhase::Complete => continue,
            TakeoverPhase::Paused if !has_quorum => Outage,
            _ => Problem,
        };
        let message = format!("the takeover from etcd is unfinished: {takeover}");
        merge(
            findings,
            severity.finding(Code::TakeoverUnfinished, &[name], message, help),
        );
    }
    for finding in findings
        .iter_mut()
        .filter(|it| it.code == Code::TakeoverProblem)
    {
        finding.message = format!(
            "{} (reported by {})",
            finding.message,
            finding.nodes.join(", ")
        );
    }
}

/// Adds a finding, or only its nodes if another member has reported the same.
fn merge(findings: &mut Vec<Finding>, new: Finding) {
    // A problem is the same in every phase, although the members' next steps differ.
    let is_same = |it: &&mut Finding| {
        it.message == new.message && (it.help == new.help || it.code == Code::TakeoverProblem)
    };
    match findings.iter_mut().find(is_same) {
        Some(same) => same.nodes.extend(new.nodes),
        None => findings.push(new),
    }
}

/// The missing voters are etcd's members, so adding nodes or recovering would be wrong.
fn revise_quorum_findings(facts: &Facts, findings: &mut Vec<Finding>) {
    let has_cluster = facts.cluster.is_some()
        || facts
            .nodes
            .iter()
            .any(|node| node.probe == Probe::Responding);
    findings.retain(|finding| match finding.code {
        Code::NoQuorum => has_cluster,
        Code::OneMachine | Code::QuorumRisk => finding.severity > Note,
        _ => true,
    });
    for finding in findings {
        if matches!(finding.code, Code::NoQuorum | Code::QuorumRisk) {
            "start hstore on the members that are down, and check connectivity between the peer ports"
                .clone_into(&mut finding.help);
        }
    }
}
