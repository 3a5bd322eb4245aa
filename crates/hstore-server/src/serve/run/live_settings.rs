//! Applies the cluster settings that affect the process: the log level and the node name. Keeps the
//! name and the peers in the local registry current.
//!
//! The original name stays in the `StartRecord`, so the original command line still starts the
//! node.

use hstore_client::local::{Details, Registry, RunningNode};
use hstore_core::peer_url::{host_port, uses_tls};
use hstore_telemetry::logging;

use super::server::RunningServer;

/// Applies each change of the settings or the membership. Never returns.
pub(super) async fn apply_changes(
    server: &RunningServer,
    registry: &Registry,
    mut running: RunningNode,
) {
    let mut settings = server.node.subscribe_settings();
    let mut record = server.record.clone();
    let urls = &server.settings.urls.advertised.client;
    let main = urls
        .iter()
        .find(|url| host_port(url) == running.client_address);
    let alike = urls
        .iter()
        .filter(|url| main.is_some_and(|main| uses_tls(main) == uses_tls(url)));
    let addresses: Vec<String> = alike.map(|url| host_port(url).to_owned()).collect();
    let (mut state, mut registered_peers) = (server.node.leader_state(), None);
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
        let others = members
            .iter()
            .filter(|(id, _)| **id != server.identity.node);
        let peers: Vec<String> = others.map(|(_, it)| it.client_address.clone()).collect();
        if running.name != name || registered_peers.as_ref() != Some(&peers) {
            (running.name, registered_peers) = (name, Some(peers.clone()));
            let details = Details {
                peers,
                addresses: addresses.clone(),
                is_joining: false,
            };
            if let Err(error) = registry.publish_with(&running, details) {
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
