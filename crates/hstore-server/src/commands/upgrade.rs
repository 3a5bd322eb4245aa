//! `upgrade status` and `upgrade finish`: show or end the rollback window.

use hstore_proto::hstore::v1::UpgradeStatus;
use hstore_term::prompt::{Scope, require_consent};
use hstore_term::{CommandError, ErrorCode, Exit, escape, output};
use serde_json::json;

use crate::args::{Output, UpgradeCommand};
use crate::reach::discover::{ClusterView, find_cluster};

const NO_QUORUM_HINT: &str = "start the voters that are down; a rollback window is paused meanwhile\n\
    trying the previous release is safe: after the window, it stops with format_too_new";

pub(super) async fn run(command: UpgradeCommand, output: Output) -> Result<Exit, CommandError> {
    let (UpgradeCommand::Status(selector) | UpgradeCommand::Finish { selector, .. }) = &command;
    let view = find_cluster(selector, None).await?;
    let node = &view.nodes[0];
    let mut status = node
        .upgrade_status()
        .await
        .map_err(|error| match error.code {
            ErrorCode::NoQuorum => CommandError::from(error).hint(NO_QUORUM_HINT),
            _ => error.into(),
        })?;
    if let UpgradeCommand::Finish { yes, .. } = command {
        let was_open = is_open(&status);
        if was_open {
            require_consent(Scope::Named, yes, &question(&view, &status))?;
        }
        status = node.finish_upgrade().await.map_err(|error| {
            let error = CommandError::from(error);
            match error.code {
                ErrorCode::Conflict | ErrorCode::OutcomeUnknown | ErrorCode::Timeout => error
                    .hint("hstore-server upgrade status   shows whether the window is still open"),
                _ => error,
            }
        })?;
        if was_open && !output.is_json() {
            output::print_line("the upgrade is finished");
        }
    }
    print(&view, &status, output);
    Ok(Exit::Ok)
}

fn is_open(status: &UpgradeStatus) -> bool {
    status.cluster_version < status.target_version
}

fn question(view: &ClusterView, status: &UpgradeStatus) -> String {
    format!(
        "Finish the upgrade of cluster {} ({})? It can then no longer be rolled back to {}.",
        view.description.cluster_name,
        view.id(),
        status.oldest_release
    )
}

fn print(view: &ClusterView, status: &UpgradeStatus, output: Output) {
    let cluster = &view.description.cluster_name;
    let release = &status.oldest_release;
    let current = status.cluster_version;
    let target = status.target_version;
    if output.is_json() {
        return output::print_line(json!({
            "cluster": cluster,
            "cluster_version": current,
            "target_version": target,
            "can_roll_back": is_open(status),
            "oldest_release": release,
            "remaining_ms": status.remaining_ms,
            "outdated_members": status.outdated_members,
            "unreachable_members": status.unreachable_members,
        }));
    }
    let summary = if is_open(status) {
        format!("is at version {current} of {target}, and can be rolled back to {release}")
    } else {
        format!("is at version {current}, and needs release {release} or later")
    };
    output::print_line(escape::line(&format!("cluster {cluster} {summary}")));
    print_window(status);
}

pub(super) fn print_window(status: &UpgradeStatus) {
    if is_open(status) {
        let window = hstore_doctor::describe_window(status);
        output::print_line(escape::line(&format!("the rollback window {window}")));
    } else {
        output::print_line("no rollback window is open");
    }
}
