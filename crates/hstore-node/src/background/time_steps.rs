//! Logs an entry after downtime, and when the cluster's time steps, or gains or loses its agreement.
//! Otherwise an idle cluster would forget a step at its next restart.

use hstore_core::clock_history::STEP_MIN_MS;
use hstore_core::version::ClusterVersion;

use crate::raft::Consensus;

/// An ordinary change of the leader loses less running time than this.
const DOWNTIME_MS_MIN: u64 = 100;

/// Runs until the node stops.
pub(crate) async fn run(consensus: Consensus) {
    let clock = consensus.cluster_clock();
    let store = consensus.store();
    let mut logged_term = None;
    loop {
        consensus
            .timing()
            .tick(consensus.timing().probe_interval)
            .await;
        let lease = consensus.apply.lease_clock().now();
        let term = Some(consensus.replica.term());
        clock.confirm_step(|now_ms| store.time_deviation_ms(now_ms, lease) <= STEP_MIN_MS);
        let now = clock.now();
        let is_outdated = store.cluster_version() >= ClusterVersion::CLUSTER_TIME
            && store.is_time_uncertain().unwrap_or(false) == now.is_agreed;
        // Unlogged downtime would count as a part of the next step.
        let was_down = logged_term != term
            && store.is_time_uncertain().is_some()
            && store.time_deviation_ms(now.now_ms(), lease) > DOWNTIME_MS_MIN;
        let is_due = is_outdated || now.is_agreed && (was_down || clock.has_stepped());
        if is_due && store.stamp_clock().is_some() && consensus.election.leads_quorum() {
            let is_logged = consensus
                .replication
                .propose(Vec::new(), None)
                .await
                .is_ok();
            logged_term = term.filter(|_| is_logged && now.is_agreed);
        }
    }
}
