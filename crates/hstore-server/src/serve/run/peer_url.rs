//! Makes an advertised peer URL outlast later starts, as `member update` does.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::peer_url::{is_url, with_scheme};
use hstore_node::Node;
use tokio::time::{Instant, sleep};

const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns once this member has a URL. One that an operator has assigned stays.
pub(super) async fn assign(node: Node, uses_tls: bool) {
    loop {
        let deadline = Instant::now() + UPDATE_TIMEOUT;
        if node.caught_up(deadline).await.is_ok() {
            let status = node.status();
            if is_url(&status.member.peer_address) {
                return;
            }
            let url = with_scheme(&status.member.peer_address, uses_tls);
            let updated = node.update_member(&Principal::Node, status.node, url, deadline);
            if let Err(error) = Box::pin(updated).await {
                tracing::debug!(%error, "cannot record the peer URL yet");
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
