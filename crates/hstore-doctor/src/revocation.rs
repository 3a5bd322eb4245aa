//! Finds the members that have not applied a revocation.

use std::time::{Duration, Instant};

use hstore_client::v1::ClusterDescription;

use crate::nodes;

/// How long a reachable member has to report its progress.
const WAIT_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a warning unless all members reach the node that has just acknowledged a revocation.
pub async fn warning(describe: impl AsyncFn() -> Option<ClusterDescription>) -> Option<String> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut required = None;
    while let Some(ClusterDescription { mut members, .. }) = describe().await {
        required = required.or(members.iter().map(|it| it.applied_index).max());
        members.retain(|it| Some(it.applied_index) < required);
        if members.iter().all(|it| !it.reachable) || Instant::now() >= deadline {
            let names = members
                .iter()
                .map(nodes::name)
                .collect::<Vec<_>>()
                .join(", ");
            return (!members.is_empty()).then(|| format!(
                "not yet applied on {}; a member that is cut off still grants the old access to \
                 its own data, so reconnect or stop it", hstore_term::escape::line(&names)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Some("cannot confirm that every member has applied this; run hstore-cli doctor".to_owned())
}
