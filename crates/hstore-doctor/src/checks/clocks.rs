//! Reports wrong clocks, and the revisions whose times they have affected.
//!
//! A node lists its own observations among its problems, as `TOPIC: DETAIL`.

use std::ops::RangeInclusive;

use crate::Severity::{Note, Problem};
use crate::facts::median;
use crate::{Code, Facts, Finding, NodeFacts, text};

/// Larger offsets are reported. The voters agree on a time within the same bound.
const OFFSET_US_MAX: i64 = 500_000;

/// The report of a node that reaches a majority of the voters, but finds no agreed time.
pub const DISAGREEMENT: &str = "clocks disagree: no majority of the voters agrees on the time";
const WRONG_CLOCK: &str = "wrong clock: ";
const DOUBTFUL_TIMES: &str = "doubtful times: ";

const ENABLE_NTP: &str = "run `timedatectl set-ntp true` on its host";

fn describe_offset(ahead_us: i64) -> String {
    let direction = if ahead_us > 0 { "ahead of" } else { "behind" };
    let offset = text::duration(ahead_us.unsigned_abs() / 1000);
    format!("{offset} {direction}")
}

/// Returns the report of a node whose clock is `ahead_us` ahead of the cluster's time, if any.
pub fn offset_problem(ahead_us: i64) -> Option<String> {
    (ahead_us.unsigned_abs() > OFFSET_US_MAX.unsigned_abs()).then(|| {
        format!(
            "{WRONG_CLOCK}{} the cluster's time",
            describe_offset(ahead_us)
        )
    })
}

/// Returns the report of revisions whose clock was `ahead_ms` ahead, or is unknown.
pub fn doubt_problem(revisions: &RangeInclusive<i64>, ahead_ms: Option<i64>) -> String {
    let subject = match (revisions.start(), revisions.end()) {
        (first, last) if first == last => format!("revision {first}"),
        (first, last) => format!("revisions {first} to {last}"),
    };
    let clock = match ahead_ms {
        Some(ms) => format!(
            "{} the current one",
            describe_offset(ms.saturating_mul(1000))
        ),
        None => "not confirmed".to_owned(),
    };
    format!("{DOUBTFUL_TIMES}{subject} may have been dated by a clock that was {clock}")
}

fn problems(node: &NodeFacts) -> impl Iterator<Item = &str> {
    let problems = node.status.iter().flat_map(|it| &it.problems);
    problems.map(String::as_str)
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    check_offsets(facts, findings);
    let all = || facts.nodes.iter().flat_map(problems);
    if all().any(|it| it == DISAGREEMENT) {
        let message = "no majority of the voters agrees on the time, so new revisions cannot be \
                       selected by their times";
        let help = "run `timedatectl set-ntp true` on every host";
        findings.push(Problem.finding(Code::ClockDisagreement, &[], message, help));
    }
    // Every node has the same history, so one report is enough.
    let doubts_of = |node| -> Vec<&str> {
        let doubts = problems(node).filter_map(|it| it.strip_prefix(DOUBTFUL_TIMES));
        doubts.collect()
    };
    let doubts = facts.nodes.iter().map(doubts_of).max_by_key(Vec::len);
    for doubt in doubts.unwrap_or_default() {
        let help = "select them by revision where a time is refused; this note ends when they are \
                    compacted";
        findings.push(Note.finding(Code::DoubtfulTimes, &[], doubt, help));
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
        let reported = problems(node).find_map(|it| it.strip_prefix(WRONG_CLOCK));
        if let Some(offset) = reported.map(str::to_owned).or(measured) {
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
