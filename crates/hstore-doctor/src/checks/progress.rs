//! Reports what keeps nodes from serving although they are in contact. A node lists these among its
//! problems, as `TOPIC: DETAIL`.

use std::net::IpAddr;

use crate::Severity::{Note, Outage, Problem};
use crate::{Code, Facts, Finding, NodeFacts};

const LINK_TOPIC: &str = "faulty link to ";
const REFUSAL_TOPIC: &str = "refused peer certificate from ";
const STALL_TOPIC: &str = "stalled commit: ";

/// The problem of a voter whose index exceeds a budget that is smaller than that of a majority.
pub const MEMORY_PROBLEM: &str = "too little memory: the key index exceeds this member's budget";

/// The problem of such a voter once it refuses replication.
pub const OUT_OF_MEMORY_PROBLEM: &str = "too little memory: this member has stopped following";

/// Describes a link that carries heartbeats but not entries.
pub fn link_problem(peer: &str, symptom: &str) -> String {
    format!("{LINK_TOPIC}{peer}: {symptom}")
}

/// Describes a certificate that the peer port refuses on connections from `remote`.
pub fn refusal_problem(remote: IpAddr, reason: &str) -> String {
    format!("{REFUSAL_TOPIC}{remote}: {reason}")
}

/// Returns whether `node` refuses a peer's certificate, which explains failed connections to it.
pub(super) fn refuses_peer(node: &NodeFacts) -> bool {
    let mut problems = node.status.iter().flat_map(|it| &it.problems);
    problems.any(|it| it.starts_with(REFUSAL_TOPIC))
}

/// Describes a leader that cannot commit.
pub fn stall_problem(voters: &[String]) -> String {
    format!("{STALL_TOPIC}no entries reach {}", voters.join(" and "))
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    for node in &facts.nodes {
        let name = &node.name;
        for problem in node.status.iter().flat_map(|it| &it.problems) {
            let link = problem.strip_prefix(LINK_TOPIC);
            if let Some((peer, symptom)) = link.and_then(|it| it.split_once(": ")) {
                findings.extend(link_finding(facts, name, peer, symptom));
            } else if let Some(refusal) = problem.strip_prefix(REFUSAL_TOPIC) {
                let (cause, help) = (refusal.split_once("; "))
                    .unwrap_or((refusal, "reissue the certificate, or allow its name"));
                let message = format!("{name} refuses the peer certificate from {cause}");
                findings.push(Problem.finding(Code::PeerRefused, &[name], message, help));
            } else if let Some(detail) = problem.strip_prefix(STALL_TOPIC) {
                let message =
                    format!("the leader {name} cannot commit: {detail}, so writes are unavailable");
                let help = "see the other findings for the links and disks of these nodes";
                findings.push(Outage.finding(Code::CommitStalled, &[name], message, help));
            } else if let Some(effect) = memory_effect(problem) {
                let message = format!(
                    "{name} has less memory than the other voters, and too little for the cluster's keys; {effect}"
                );
                let help = "restart it with as much memory as the other voters (see --memory-bytes), or \
                            delete keys and run `hstore-cli compact`";
                findings.push(Problem.finding(Code::MemoryShort, &[name], message, help));
            }
        }
    }
}

/// Returns the finding for a faulty link, unless `peer` reports its cause.
fn link_finding(facts: &Facts, name: &str, peer: &str, symptom: &str) -> Option<Finding> {
    let message = format!("the link from {name} to {peer} carries heartbeats, but {symptom}");
    if symptom.contains("certificate") {
        let help = "check the peer certificates, trusted CAs and revocation lists of both nodes";
        return Some(Problem.finding(Code::PeerRefused, &[name, peer], message, help));
    }
    let is_refusing = |node: &NodeFacts| node.name == peer && refuses_peer(node);
    if symptom.starts_with("new connections fail") && facts.nodes.iter().any(is_refusing) {
        return None;
    }
    let help = "compare the MTU of both hosts (`ip link`) with that of the path between them \
                (`tracepath HOST`), and check the firewalls and the logs of both nodes";
    Some(Problem.finding(Code::LinkFaulty, &[name, peer], message, help))
}

fn memory_effect(problem: &str) -> Option<&'static str> {
    match problem {
        MEMORY_PROBLEM => {
            Some("it avoids leadership, and stops following at 150% of its index budget")
        }
        OUT_OF_MEMORY_PROBLEM => Some("it has stopped following the leader, and refuses clients"),
        _ => None,
    }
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
