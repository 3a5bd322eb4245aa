//! Reports the limits on connections and descriptors that a node has reached.

use crate::Severity::Problem;
use crate::{Code, Finding, NodeFacts};

pub(super) fn check(node: &NodeFacts, findings: &mut Vec<Finding>) {
    let problems = node.stats().into_iter().flat_map(|stats| &stats.problems);
    findings.extend(problems.filter_map(|problem| {
        let (code, text) = match problem.split_once(": ")? {
            ("connection limit", text) => (Code::ConnectionLimit, text),
            ("open file limit", text) => (Code::FileLimit, text),
            _ => return None,
        };
        let (name, (cause, help)) = (&node.name, text.split_once("; ")?);
        Some(Problem.finding(code, &[name], format!("{name}: {cause}"), help))
    }));
}
