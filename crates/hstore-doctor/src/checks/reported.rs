//! Reports what only a node can observe. It lists these among its problems, as `TOPIC: DETAIL`.

use std::collections::BTreeMap;

use crate::Severity::Problem;
use crate::{Code, Facts, Finding};

/// The topic of a leader that keeps changing.
pub const ELECTIONS: &str = "repeated elections";
/// The topic of users whose last credentials expire.
pub const CREDENTIALS: &str = "expiring credentials";
/// The topic of a backup that a restore has turned off.
pub const BACKUP_STOPPED: &str = "the backup is off";
/// The topic of a variable for a setting that the cluster never had.
pub const SETTING_MISSING: &str = "missing setting";
/// Precedes the ID of a stopped ancestor whose backup is kept.
pub const PREDECESSOR: &str = "backup of a predecessor: cluster ";

const TOPICS: [(&str, Code, &str); 3] = [
    (
        BACKUP_STOPPED,
        Code::BackupStopped,
        "run `hstore-server config set backup LOCATION`, with another location if the old cluster \
         still exists, or `hstore-server config set backup off`",
    ),
    (
        ELECTIONS,
        Code::Elections,
        "see the logs for stalled disks, CPUs or links; on slow links, raise --election",
    ),
    (
        CREDENTIALS,
        Code::CredentialExpiring,
        "run `hstore-server credentials USER`, or `hstore-server certificate revoke --all-of USER` \
         if they are no longer needed",
    ),
];

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    for (topic, code, help) in TOPICS {
        let statuses = facts.nodes.iter().filter_map(|node| node.status.as_ref());
        // Each concerns the whole cluster, so one report is enough.
        let problem = statuses
            .flat_map(|it| &it.problems)
            .find(|it| it.starts_with(topic));
        findings.extend(problem.map(|it| Problem.finding(code, &[], it, help)));
    }
    check_variables(facts, findings);
}

/// Reports each missing setting once, with the nodes that have its variable.
fn check_variables(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut missing: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &facts.nodes {
        let problems = node.status.iter().flat_map(|it| &it.problems);
        for problem in problems.filter(|it| it.starts_with(SETTING_MISSING)) {
            missing.entry(problem).or_default().push(&node.name);
        }
    }
    for (problem, nodes) in missing {
        let help = "run `hstore-server config set NAME VALUE`, or decide against it with \
                    `hstore-server config unset NAME`";
        findings.push(Problem.finding(Code::SettingMissing, &nodes, problem, help));
    }
}
