//! Catches up with the cluster after a crash. `read::barrier` holds requests back until then.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::raft::Consensus;
use crate::read::barrier::ReadBarrier;
use crate::status::Recovered;

/// How often recovery checks for a leader.
const POLL: Duration = Duration::from_millis(20);

/// The log is searched for authentication changes only if recovery takes longer than this.
const SCAN_DELAY: Duration = Duration::from_millis(100);

/// Runs until the node has recovered. `trusts_log` is false if an earlier member at this address
/// may have applied entries that the log does not contain.
pub(crate) async fn run(consensus: Consensus, barrier: Arc<ReadBarrier>, trusts_log: bool) {
    let catch_up = async {
        let mut changes = consensus.replica.changes();
        loop {
            // Long, because a new attempt would have to reach a newer read index.
            let deadline = Instant::now() + Duration::from_mins(1);
            if consensus.election.leader().is_some() && barrier.reads.ready(deadline).await.is_ok()
            {
                return barrier.mark_recovered(Recovered::Everything);
            }
            let _elapsed = timeout(POLL, changes.next()).await;
        }
    };
    let check_auth = async {
        sleep(SCAN_DELAY).await;
        tracing::info!("catching up with the cluster before serving data");
        if trusts_log && !consensus.apply.has_unapplied_auth_change().await {
            barrier.mark_recovered(Recovered::Auth);
        }
        pending::<()>().await;
    };
    tokio::select! {
        // A fenced node never recovers.
        biased;
        _ = consensus.replica.fenced() => {}
        () = catch_up => {
            let revision = consensus.store().revision();
            tracing::info!(%revision, "caught up; serving data");
        }
        () = check_auth => {}
    }
}
