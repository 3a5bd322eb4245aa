//! Reports what only a node can observe. It lists these among its problems, as `TOPIC: DETAIL`.

use crate::Severity::Problem;
use crate::{Code, Facts, Finding};

/// The topic of a leader that keeps changing.
pub const ELECTIONS: &str = "repeated elections";
/// The topic of users whose last credentials expire.
pub const CREDENTIALS: &str = "expiring credentials";
/// Precedes the ID of a stopped ancestor whose backup is kept.
#[doc(hidden)]
pub const PREDECESSOR: &str = "backup of a predecessor: cluster ";

const TOPICS: [(&str, Code, &str); 2] = [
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
}
