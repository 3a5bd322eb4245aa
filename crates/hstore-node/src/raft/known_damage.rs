//! Holds a starting node back until its known damage is repaired. Otherwise, the entry or the read
//! that stopped the last process at a damaged block would stop this one too.

use std::time::Duration;

use hstore_storage::store::Store;
use tokio::time::{Instant, sleep};

/// After this time, the node serves the data that it can still read.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

pub(crate) async fn wait_for_repair(store: &Store, started_at: Instant) {
    while started_at.elapsed() < WAIT_MAX && !store.damaged_segments().is_empty() {
        sleep(POLL).await;
    }
}
