//! Applies the cluster settings that affect the process: the log level, the kind of quota and the
//! locally registered node name.
//!
//! The original name stays in the `StartRecord`, so the original command line still starts the
//! node.

use hstore_client::local::{Registry, RunningNode};
use hstore_core::settings::QUOTA_BYTES_MIN;
use hstore_telemetry::logging;

use super::server::RunningServer;

/// Applies each settings change. Never returns.
pub(super) async fn apply_changes(
    server: &RunningServer,
    registry: &Registry,
    mut running: RunningNode,
) {
    let mut settings = server.node.subscribe_settings();
    let mut record = server.record.clone();
    loop {
        settings.borrow_and_update();
        let effective = server.node.effective();
        logging::set_level(effective.log_level.as_deref());
        // Such a quota tests etcd's alarm, typically with values that compress to nothing.
        let is_tiny = effective
            .quota_bytes
            .is_some_and(|bytes| bytes < QUOTA_BYTES_MIN);
        server.node.set_strict_quota(is_tiny);
        let name = effective.name.to_string();
        if record.current_name() != name {
            tracing::info!(former = record.current_name(), name, "node renamed");
            record.rename(&name);
            if let Err(error) = record.write(&server.data) {
                tracing::warn!(%error, "failed to record the new node name");
            }
        }
        if running.name != name {
            running.name = name;
            if let Err(error) = registry.publish(&running) {
                tracing::warn!(%error, "failed to update the node name in the local registry");
            }
        }
        if settings.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
