//! Reports the members that receive less than clients write. The leader lists them among its
//! problems, as `slow link to NAME: RATES`.

use crate::Severity::Problem;
use crate::{Code, Facts, Finding, text};

const TOPIC: &str = "slow link to ";

/// Describes a member that cannot catch up, from the two rates in bytes per second.
pub fn problem(name: &str, written: u64, received: u64) -> String {
    let written = text::size(written);
    let received = text::size(received);
    format!("{TOPIC}{name}: clients write {written}/s, but it receives only {received}/s")
}

/// Returns the finding for the member `name`, if the leader has reported it.
pub(super) fn find(facts: &Facts, name: &str) -> Option<Finding> {
    let prefix = format!("{TOPIC}{name}: ");
    let statuses = facts.nodes.iter().filter_map(|node| node.status.as_ref());
    let mut problems = statuses.flat_map(|status| &status.problems);
    let rates = problems.find_map(|problem| problem.strip_prefix(&prefix))?;
    let message = format!("{name} cannot catch up: {rates}");
    let help =
        "give it a faster link to the leader, or write less; if the link is idle, check its disk";
    Some(Problem.finding(Code::Lag, &[name], message, help))
}
