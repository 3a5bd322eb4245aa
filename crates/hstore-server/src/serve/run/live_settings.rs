//! Applies the cluster settings that affect the process: the log level and the node name. Keeps the
//! name and the peers in the local registry current.
//!
//! The original name stays in the `StartRecord`, so the original command line still starts the
//! node.

use hstore_client::local::{Registry, RunningNode};
use hstore_runtime::telemetry::logging;

use super::server::RunningServer;

/// Applies each change of the settings or the membership. Never returns.
pub(super) async fn apply_changes(
    server: &RunningServer,
    registry: &Registry,
    mut running: RunningNode,
) {
    let mut settings = server.node.subscribe_settings();
    let mut record = server.record.clone();
    let mut state = server.node.leader_state();
    let mut registered = None;
    loop {
        settings.borrow_and_update();
        let effective = server.node.effective();
        logging::set_level(effective.log_level.as_deref());
        let name = effective.name.to_string();
        if record.current_name() != name {
            tracing::info!(former = record.current_name(), name, "node renamed");
            record.rename(&name);
            if let Err(error) = record.write(&server.data) {
                tracing::warn!(%error, "failed to record the new node name");
            }
        }
        let members = state.borrow().membership.members.clone();
        let details = server.registry_details(registry, &running);
        if running.name != name || registered.as_ref() != Some(&details) {
            running.name = name;
            registered = Some(details.clone());
            if let Err(error) = registry.publish(&running, details) {
                tracing::debug!(%error, "failed to update the local registry");
            }
        }
        // Both branches are cancel safe, and either one leads to the same update.
        let has_stopped = tokio::select! {
            result = settings.changed() => result.is_err(),
            result = state.wait_for(|it| it.membership.members != members) => result.is_err(),
        };
        if has_stopped {
            std::future::pending::<()>().await;
        }
    }
}
