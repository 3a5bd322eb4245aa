//! Reports what keeps nodes from serving although they are in contact.

use crate::Severity::{Note, Outage, Problem};
use crate::problem::{NodeProblem, ProblemCode};
use crate::{Code, Facts, Finding, NodeFacts};

/// Returns whether `node` refuses a peer's certificate, which explains failed connections to it.
pub(super) fn refuses_peer(node: &NodeFacts) -> bool {
    node.problems_of(ProblemCode::PeerRefused).next().is_some()
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    for node in &facts.nodes {
        findings.extend(
            node.problems()
                .filter_map(|it| finding(facts, &node.name, &it)),
        );
    }
}

fn finding(facts: &Facts, name: &str, problem: &NodeProblem) -> Option<Finding> {
    let NodeProblem {
        subject, detail, ..
    } = problem;
    let link = |code, help| {
        let message = format!("the link from {name} to {subject} carries heartbeats, but {detail}");
        Problem.finding(code, &[name, subject], message, help)
    };
    let memory = |effect| {
        let message = format!(
            "{name} has less memory than the other voters, and too little for the cluster's keys; {effect}"
        );
        let help = "restart it with as much memory as the other voters (see --memory-bytes), or \
                    delete keys and run `hstore-cli compact`";
        Problem.finding(Code::MemoryShort, &[name], message, help)
    };
    let is_refusing = |node: &NodeFacts| node.name == *subject && refuses_peer(node);
    Some(match problem.code() {
        ProblemCode::LinkCertificate => link(
            Code::PeerRefused,
            "check the peer certificates, trusted CAs and revocation lists of both nodes",
        ),
        // The peer reports the cause.
        ProblemCode::LinkConnection if facts.nodes.iter().any(is_refusing) => return None,
        ProblemCode::LinkConnection | ProblemCode::LinkLossy => link(
            Code::LinkFaulty,
            "compare the MTU of both hosts (`ip link`) with that of the path between them \
             (`tracepath HOST`), and check the firewalls and the logs of both nodes",
        ),
        ProblemCode::PeerRefused => {
            let message = format!("{name} refuses the peer certificate from {subject}: {detail}");
            let help = match &*problem.remedy {
                "" => "reissue the certificate, or allow its name",
                remedy => remedy,
            };
            Problem.finding(Code::PeerRefused, &[name], message, help)
        }
        ProblemCode::CommitStalled => {
            let message =
                format!("the leader {name} cannot commit: {detail}, so writes are unavailable");
            let help = "see the other findings for the links and disks of these nodes";
            Outage.finding(Code::CommitStalled, &[name], message, help)
        }
        ProblemCode::MemoryShort => {
            memory("it avoids leadership, and stops following at 150% of its index budget")
        }
        ProblemCode::MemoryFull => {
            memory("it has stopped following the leader, and refuses clients")
        }
        _ => return None,
    })
}

/// Returns whether one of this module's findings explains why the node `name` is behind.
pub(super) fn explains_lag(findings: &[Finding], name: &str) -> bool {
    let is_cause = |it: &&Finding| {
        matches!(
            it.code,
            Code::LinkFaulty | Code::MemoryShort | Code::PeerRefused
        )
    };
    let mut nodes = findings.iter().filter(is_cause).flat_map(|it| &it.nodes);
    nodes.any(|it| it == name)
}

/// Reports a failing `/health` that no other finding explains. It must be the last check.
pub(super) fn check_health(node: &NodeFacts, findings: &mut Vec<Finding>) {
    let name = &node.name;
    let explains =
        |it: &Finding| it.severity == Outage || it.severity != Note && it.nodes.contains(name);
    if let Some(reason) = &node.health_failure
        && !findings.iter().any(explains)
    {
        let message = format!("{name} fails its health check: {reason}");
        let help = format!("run `hstore-server logs {name}`");
        findings.push(Problem.finding(Code::Unhealthy, &[name], message, help));
    }
}
