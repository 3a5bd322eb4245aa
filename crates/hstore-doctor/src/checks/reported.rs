//! Reports the problems of the whole cluster that only a node can observe.

use std::collections::BTreeMap;

use crate::Severity::Problem;
use crate::problem::{ProblemCode, sentence};
use crate::{Code, Facts, Finding};

const TOPICS: [(ProblemCode, Code, &str); 3] = [
    (
        ProblemCode::BackupStopped,
        Code::BackupStopped,
        "run `hstore-server config set backup LOCATION`, with another location if the old cluster \
         still exists, or `hstore-server config set backup off`",
    ),
    (
        ProblemCode::Elections,
        Code::Elections,
        "see the logs for stalled disks, CPUs or links; on slow links, raise --election",
    ),
    (
        ProblemCode::Credentials,
        Code::CredentialExpiring,
        "run `hstore-server credentials USER`, or `hstore-server certificate revoke --all-of USER` \
         if they are no longer needed",
    ),
];

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    for (topic, code, help) in TOPICS {
        // Each concerns the whole cluster, so one report is enough.
        let problem = facts
            .nodes
            .iter()
            .find_map(|it| it.problems_of(topic).next());
        findings.extend(problem.map(|it| Problem.finding(code, &[], sentence(&it), help)));
    }
    check_variables(facts, findings);
}

/// Reports each missing setting once, with the nodes that have its variable.
fn check_variables(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut missing: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in &facts.nodes {
        for problem in node.problems_of(ProblemCode::SettingMissing) {
            missing
                .entry(sentence(&problem))
                .or_default()
                .push(&node.name);
        }
    }
    for (problem, nodes) in missing {
        let help = "run `hstore-server config set NAME VALUE`, or decide against it with \
                    `hstore-server config unset NAME`";
        findings.push(Problem.finding(Code::SettingMissing, &nodes, problem, help));
    }
}
