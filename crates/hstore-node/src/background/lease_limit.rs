//! Keeps the cluster's limit on leases at the number that its smallest member can hold (ADR 0025).

use std::sync::Arc;

use hstore_core::machine::{LEASE_LIMIT_MAX, LEASE_LIMIT_MIN};
use hstore_core::proposal::Command;
use hstore_core::version::ClusterVersion;
use tokio::time::sleep;

use crate::shared::Shared;

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (consensus, store) = (&shared.consensus, shared.store());
    loop {
        sleep(consensus.timing().election).await;
        // A new leader first applies its predecessors' entries, which may change the limit.
        if store.cluster_version() < ClusterVersion::LIMITS || shared.renewer.leadership().is_none()
        {
            continue;
        }
        let current = store.lease_limit();
        let members = consensus.membership().members.into_keys();
        let limit = members
            .filter(|node| *node != shared.identity.node)
            // A member that is down will have to apply the grants too.
            .map(|peer| shared.monitor.lease_capacity(peer).unwrap_or(current))
            .fold(shared.config.plan.leases_max, u64::min)
            .clamp(LEASE_LIMIT_MIN, LEASE_LIMIT_MAX);
        if limit == current {
            continue;
        }
        match shared.propose_internal(Command::LimitLeases(limit)).await {
            Ok(_outcome) => {
                tracing::info!(limit, "adjusted the lease limit to the members' memory");
            }
            Err(error) => tracing::debug!("failed to adjust the lease limit: {error}"),
        }
    }
}
