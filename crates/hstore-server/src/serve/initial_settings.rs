//! Gives a new cluster the settings that its founder has variables for.
//!
//! Invariants:
//! - They are committed in one command, before the founder accepts a client or a peer. No request
//!   is served without them, and the backup never starts without its recipients.
//! - They stay in the start record until then, so a founder that is interrupted applies them later.
//! - They never change a cluster that has served a request.

use std::path::Path;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::options::ChangeOptions;
use hstore_core::settings::ChangeSettings;
use hstore_node::Node;
use hstore_runtime::dynamic_settings::expected::initial_changes;
use hstore_runtime::{StartRecord, recovery};
use hstore_term::CommandError;
use tokio::time::{Instant, sleep};

use super::directory::Directory;
use super::join::RETRY_DELAY;
use super::plan::StartPlan;

/// The founder is the only voter, so this covers only its election and a few syncs.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Notes the variables in `record` if this start may found a cluster. A join discards them again.
/// `is_restart` keeps those of the last start, like its other settings.
pub(super) fn note(
    record: &mut StartRecord,
    plan: &StartPlan,
    directory: &Directory,
    is_restart: bool,
) -> Result<(), CommandError> {
    let is_pending = if matches!(directory, Directory::Member(_)) {
        // With etcd's command line, an elected founder is a member before it has recorded a start.
        let last = plan.location.record.as_ref();
        let has_run = last.is_none_or(|it| !it.client_address.is_empty());
        !record.initial_settings.is_empty()
            || !has_run && recovery::predecessors(&plan.location.data)?.is_empty()
    } else {
        if !is_restart {
            record.initial_settings.clear();
        }
        true
    };
    if is_pending {
        let values = plan.settings.cluster_variables.iter();
        let values = values.map(|(name, value)| ((*name).to_owned(), value.clone()));
        record.initial_settings.extend(values);
    }
    Ok(())
}

/// Commits the initial settings in `record`, and then removes them from it.
pub(super) async fn apply(
    node: &Node,
    record: &mut StartRecord,
    data: &Path,
) -> Result<(), CommandError> {
    if record.initial_settings.is_empty() {
        return Ok(());
    }
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = commit(node, record, deadline).await {
        if !error.code.is_retryable() || Instant::now() + RETRY_DELAY >= deadline {
            let message = format!("cannot store the initial settings: {}", error.message());
            return Err(CommandError::new(error.code, message)
                .hint("check the disk and the log, and start the node again"));
        }
        sleep(RETRY_DELAY).await;
    }
    let names: Vec<String> = std::mem::take(&mut record.initial_settings)
        .into_keys()
        .collect();
    tracing::info!(settings = names.join(", "), "stored the initial settings");
    Ok(record.write(data)?)
}

async fn commit(node: &Node, record: &StartRecord, deadline: Instant) -> Result<(), CommandError> {
    let failed = |error: hstore_node::NodeError| CommandError::new(error.code(), error.to_string());
    node.caught_up(deadline).await.map_err(failed)?;
    let options = initial_changes(&node.options(), &record.initial_settings);
    if options.is_empty() {
        return Ok(());
    }
    let settings = ChangeSettings {
        expected: None,
        changes: Vec::new(),
    };
    // `Node::change_options` would refuse a priority for a member that has yet to join.
    let command = Command::ChangeOptions(ChangeOptions { settings, options });
    let submitted = node.submit(Proposal::new(Principal::Node, command), deadline);
    let (_header, outcome) = Box::pin(submitted).await.map_err(failed)?;
    if let Err(refusal) = outcome.result {
        return Err(CommandError::new(refusal.code(), refusal.to_string()));
    }
    // The outcome can arrive before the node has published the new settings.
    node.caught_up(deadline).await.map_err(failed)
}
