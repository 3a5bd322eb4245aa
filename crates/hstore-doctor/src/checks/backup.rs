//! Checks that the continuous backup is current, and would stay so after a leader change.

use std::collections::BTreeSet;

use crate::Severity::{Note, Problem};
use crate::problem::ProblemCode;
use crate::text;
use crate::{Code, Facts, Finding};

/// An older backup is reported. The leader's target is 5 s, and a follower's report lags.
const AGE_MS_MAX: u64 = 10_000;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let Some(backup) = facts.backup() else {
        return;
    };
    let target = &backup.target;
    let age = text::duration(backup.age_ms);
    if let Some(error) = &backup.error {
        let message = format!("the backup is failing: {error}");
        let help = "repair the location, or choose another: hstore-server config set backup \
                    LOCATION. The leader retries automatically";
        findings.push(Problem.finding(Code::BackupFailing, &[], message, help));
    } else if backup.age_ms > AGE_MS_MAX {
        let message = format!("the backup in {target} has been incomplete for {age}");
        let help = "wait if a snapshot is being uploaded; otherwise check that the cluster has a \
                    leader, and the speed of the location";
        findings.push(Problem.finding(Code::BackupBehind, &[], message, help));
    }
    if let Some(gap) = &backup.gap {
        let message = format!("the backup in {target} has a gap: {gap}");
        let help = "run `hstore-server backup list` to see what can be restored";
        findings.push(Note.finding(Code::BackupGap, &[], message, help));
    }
    let nodes = facts.nodes.iter();
    let problems = nodes.flat_map(|it| it.problems_of(ProblemCode::BackupPredecessor));
    let predecessors: BTreeSet<_> = problems.map(|it| it.subject).collect();
    for cluster in predecessors {
        let message = format!(
            "{target} still holds the backup of cluster {cluster}, from which this one was \
             recovered or restored; backup-retention does not apply to it"
        );
        let help = format!(
            "if that cluster is gone for good, and its backup is no longer needed, run \
             `hstore-server backup prune --source-cluster {cluster}{}`",
            facts.cluster_flag()
        );
        findings.push(Note.finding(Code::BackupPredecessor, &[], message, help));
    }
    for warning in &backup.warnings {
        let (name, reason) = warning.split_once(": ").unwrap_or(("a follower", warning));
        let message = format!("{name} could not continue the backup as leader: {reason}");
        let help = "give every voter access to the same directory or bucket";
        findings.push(Problem.finding(Code::BackupStandby, &[name], message, help));
    }
}
