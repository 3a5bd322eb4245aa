//! Notes an open rollback window.

use hstore_client::v1::UpgradeStatus;

use crate::Severity::Note;
use crate::{Code, Facts, Finding};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut statuses = facts.nodes.iter().filter_map(|node| node.upgrade.as_ref());
    if let Some(status) = statuses.find(|it| it.cluster_version < it.target_version) {
        let release = &status.oldest_release;
        let window = describe_window(status);
        let message = format!("the nodes can be rolled back to {release}: the window {window}");
        let help = "to end it early, run `hstore-server upgrade finish` while every member runs the \
                    new release";
        findings.push(Note.finding(Code::RollbackWindow, &[], message, help));
    }
}

/// Says when an open rollback window ends, as the predicate of a sentence about it.
pub fn describe_window(status: &UpgradeStatus) -> String {
    let Some(remaining) = status.remaining_ms.map(format_remaining) else {
        let held = "is held open by the setting rollback-window";
        return match status.outdated_members.join(", ") {
            names if names.is_empty() => held.to_owned(),
            names => format!("{held}; not yet upgraded: {names}"),
        };
    };
    if !status.outdated_members.is_empty() {
        let names = status.outdated_members.join(", ");
        format!("ends {remaining} after the upgrade of {names}")
    } else if !status.unreachable_members.is_empty() {
        let names = status.unreachable_members.join(", ");
        format!("is paused with {remaining} left, because there is no response from {names}")
    } else {
        format!("ends after another {remaining} of running time")
    }
}

/// Rounds down, so that the result never promises more time than there is.
fn format_remaining(time_ms: u64) -> String {
    let seconds = time_ms / 1000;
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    match minutes {
        0 => format!("{seconds} s"),
        1..60 => format!("{minutes} min {} s", seconds % 60),
        60..1440 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} d {} h", hours / 24, hours % 24),
    }
}

#[test]
fn description_names_what_the_window_waits_for() {
    let mut status = UpgradeStatus::default();
    assert!(describe_window(&status).starts_with("is held open"));
    status.remaining_ms = Some(7 * 86_400_000 - 1);
    assert!(describe_window(&status).starts_with("ends after another 6 d 23 h"));
    status.unreachable_members.push("n2".to_owned());
    assert!(describe_window(&status).ends_with("no response from n2"));
    status.outdated_members.push("n3".to_owned());
    assert!(describe_window(&status).ends_with("after the upgrade of n3"));
    status.remaining_ms = None;
    assert!(describe_window(&status).ends_with("not yet upgraded: n3"));
}
