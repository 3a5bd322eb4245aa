//! Periodically checks whether another process runs as this member.

use std::sync::Arc;

use tokio::time::sleep;

use crate::shared::Shared;

/// Keeps checking while no leader contacts this node. That is the only symptom of a copy that
/// advertises the original's address. Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        sleep(shared.consensus.timing().duplicate_check).await;
        if shared.consensus.leader().is_none() {
            shared.halt_if_duplicate().await;
        }
    }
}
