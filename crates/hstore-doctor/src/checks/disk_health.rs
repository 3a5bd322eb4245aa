//! Reports the nodes that have found their own disk hung, too slow or short of space.

use crate::Severity::Problem;
use crate::problem::{NodeProblem, ProblemCode};
use crate::{Code, Finding, NodeFacts};

/// Returns the node's description of its unhealthy disk, if it has one.
pub(super) fn problem(node: &NodeFacts) -> Option<NodeProblem> {
    node.problems()
        .find(|it| matches!(it.code(), ProblemCode::DiskShort | ProblemCode::DiskSlow))
}

pub(super) fn check(node: &NodeFacts, findings: &mut Vec<Finding>) {
    if let Some(problem) = problem(node) {
        let name = &node.name;
        let detail = &problem.detail;
        let message = format!(
            "{name} has an unhealthy disk: {detail}; it is not ready and avoids leadership"
        );
        let help = if problem.code() == ProblemCode::DiskShort {
            "free space on its disk or enlarge it, or delete keys and run `hstore-cli compact`"
        } else {
            "run `iostat -x 1` and `dmesg | tail` on its host; repair the disk or replace the node"
        };
        findings.push(Problem.finding(Code::DiskUnhealthy, &[name], message, help));
    }
}
