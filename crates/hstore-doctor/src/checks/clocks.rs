//! Reports wrong clocks, and the revisions whose times they have affected.

use crate::Severity::{Note, Problem};
use crate::facts::median;
use crate::problem::{OFFSET_US_MAX, ProblemCode, describe_offset};
use crate::{Code, Facts, Finding, NodeFacts};

const ENABLE_NTP: &str = "run `timedatectl set-ntp true` on its host";

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    check_offsets(facts, findings);
    let mut all = facts.nodes.iter().flat_map(NodeFacts::problems);
    if all.any(|it| it.code() == ProblemCode::ClockDisagreement) {
        let message = "no majority of the voters agrees on the time, so new revisions cannot be \
                       selected by their times";
        let help = "run `timedatectl set-ntp true` on every host";
        findings.push(Problem.finding(Code::ClockDisagreement, &[], message, help));
    }
    // Every node has the same history, so one report is enough.
    let doubts_of = |node: &NodeFacts| {
        node.problems_of(ProblemCode::DoubtfulTimes)
            .collect::<Vec<_>>()
    };
    let doubts = facts.nodes.iter().map(doubts_of).max_by_key(Vec::len);
    for doubt in doubts.unwrap_or_default() {
        let help = "select them by revision where a time is refused; this note ends when they are \
                    compacted";
        findings.push(Note.finding(Code::DoubtfulTimes, &[], doubt.detail, help));
    }
}

/// Reports clocks that deviate from the cluster's time, or from the median of all clocks including
/// the local one.
fn check_offsets(facts: &Facts, findings: &mut Vec<Finding>) {
    let offsets = facts.nodes.iter().filter_map(|node| node.clock);
    let mut all: Vec<_> = offsets.map(|clock| clock.ahead_us).chain([0]).collect();
    // Of two clocks, the median could be the node's own.
    all.extend((all.len() == 2).then_some(0));
    let baseline = median(all.into_iter()).unwrap_or(0);
    let reference = if facts.nodes.len() == 1 {
        "that of this host"
    } else {
        "the others"
    };
    let mut error_us = 0;
    for node in &facts.nodes {
        error_us = error_us.max(node.clock.map_or(0, |it| it.error_us));
        let measured = node.clock.and_then(|clock| {
            let ahead_us = clock.ahead_us - baseline;
            (ahead_us.abs() > OFFSET_US_MAX + clock.error_us)
                .then(|| format!("{} {reference}", describe_offset(ahead_us)))
        });
        let reported = node.problems_of(ProblemCode::ClockOffset).next();
        if let Some(offset) = reported.map(|it| it.detail).or(measured) {
            let name = &node.name;
            let message = format!("the clock of {name} is {offset}");
            findings.push(Problem.finding(Code::ClockOffset, &[name], message, ENABLE_NTP));
        }
    }
    if baseline.abs() > OFFSET_US_MAX + error_us {
        let offset = describe_offset(baseline);
        let message = format!("the clocks of most nodes are {offset} that of this host");
        let help = "run `timedatectl set-ntp true` on this host and on the nodes";
        findings.push(Note.finding(Code::ClockOffset, &[], message, help));
    }
}
