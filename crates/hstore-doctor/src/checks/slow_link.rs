//! Reports the members that receive less than clients write.

use crate::Severity::Problem;
use crate::problem::ProblemCode;
use crate::{Code, Facts, Finding};

/// Returns the finding for the member `name`, if the leader has reported it.
pub(super) fn find(facts: &Facts, name: &str) -> Option<Finding> {
    let nodes = facts.nodes.iter();
    let mut problems = nodes.flat_map(|it| it.problems_of(ProblemCode::LinkSlow));
    let rates = problems.find(|it| it.subject == name)?.detail;
    let message = format!("{name} cannot catch up: {rates}");
    let help =
        "give it a faster link to the leader, or write less; if the link is idle, check its disk";
    Some(Problem.finding(Code::Lag, &[name], message, help))
}
