//! Starts self-repair, and keeps its configuration in step with the cluster settings.

use hstore_node::Node;
use hstore_runtime::dynamic_settings::repair_config;

pub(crate) async fn start(node: Node) {
    node.start_self_repair().await;
    tokio::spawn(async move {
        let mut settings = node.subscribe_settings();
        loop {
            node.configure_self_repair(repair_config(settings.borrow_and_update().options()));
            tokio::select! {
                // The node's threads exit only after its last handle is dropped.
                biased;
                _reason = node.failed() => return,
                Ok(()) = settings.changed() => {}
            }
        }
    });
}
