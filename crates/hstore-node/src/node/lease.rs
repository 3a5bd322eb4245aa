//! Lease renewals and lookups.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::machine::Machine;
use hstore_core::outcome::LeaseReply;
use hstore_core::proposal::Command;
use hstore_core::reply::{Outcome, Reply};
use hstore_core::version::ClusterVersion;
use hstore_storage::store::Store;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::status::{Consistency, Header, Lease};

impl Node {
    /// Resets a lease to its full TTL, with the outcome and guarantees of [`Command::RenewLease`].
    /// If the lease was renewed recently, this waits for a quorum but not for the log.
    pub async fn keep_lease_alive(
        &self,
        principal: &Principal,
        lease: i64,
        deadline: Instant,
    ) -> Result<(Header, Outcome), NodeError> {
        let shared = &self.shared;
        shared.check_serving()?;
        let renewed = shared.renewals.renew(principal.clone(), lease, deadline);
        let Some((revision, ttl)) = renewed.await else {
            // Boxed to keep the future small for the common case.
            return Box::pin(self.log_renewal(principal, lease, deadline)).await;
        };
        shared.check_alive()?;
        let result = Ok(Reply::Lease(LeaseReply::Renewed { ttl }));
        Ok((shared.header(revision), Outcome::new(revision, result)))
    }

    async fn log_renewal(
        &self,
        principal: &Principal,
        lease: i64,
        deadline: Instant,
    ) -> Result<(Header, Outcome), NodeError> {
        let store = self.shared.store();
        let check = || store.check_renewal(&store.auth(), principal, lease);
        // The state machine checks the keys only from this version on.
        if store.cluster_version() < ClusterVersion::CREDENTIALS && check().is_err() {
            self.caught_up(deadline).await?;
            if let Err(refusal) = check() {
                let revision = store.revision();
                let outcome = Outcome::new(revision, Err(refusal.into()));
                return Ok((self.shared.header(revision), outcome));
            }
        }
        let command = Command::RenewLease { lease };
        self.shared.propose_as(principal, command, deadline).await
    }

    /// Stops or resumes this node's lease clock. Pause it while no client can renew a lease.
    pub fn pause_leases(&self, is_paused: bool) {
        self.shared.consensus.lease_clock().set_paused(is_paused);
    }

    /// Returns a lease, optionally with its keys, or `None` if it does not exist or has expired.
    pub async fn lease(
        &self,
        principal: &Principal,
        lease: i64,
        with_keys: bool,
        deadline: Instant,
    ) -> Result<(Header, Option<Lease>), NodeError> {
        let principal = principal.clone();
        let read = move |store: &Store| {
            // This comes first: once a lease is closed, its state includes all its renewals.
            let leader = |state: &Machine| state.is_lease_open(lease).then(|| state.lease_leader());
            let open_under = store.with_machine(leader);
            let found = store.lease_for(&principal, lease, with_keys);
            (store.revision(), found, open_under)
        };
        let (revision, found, open_under) = self.read_leases(deadline, read).await?;
        let header = self.shared.header(revision);
        let Some((state, keys)) = found? else {
            return Ok((header, None));
        };
        let mut at_least = Duration::ZERO;
        if let Some(leader) = open_under
            && let Some(age) = self.shared.renewer.age(lease, leader, deadline).await?
        {
            // An open lease cannot expire yet, however old its last renewal is.
            let ttl = Duration::from_secs(state.ttl.unsigned_abs());
            at_least = ttl.saturating_sub(age).max(Duration::from_millis(1));
        }
        let now = self.shared.consensus.lease_clock().now();
        let logged = Duration::from_millis(state.ends.0.saturating_sub(now.0));
        let lease = Lease {
            ttl: state.ttl,
            remaining: logged.max(at_least),
            keys,
        };
        Ok((header, (!lease.remaining.is_zero()).then_some(lease)))
    }

    /// Returns all lease IDs in ascending order. `principal` needs read permission for their keys.
    pub async fn leases(
        &self,
        principal: &Principal,
        deadline: Instant,
    ) -> Result<(Header, Vec<i64>), NodeError> {
        let principal = principal.clone();
        let read = move |store: &Store| (store.revision(), store.leases_for(&principal));
        let shared = &self.shared;
        shared
            .read_barrier(Consistency::Linearizable, deadline)
            .await?;
        let (revision, leases) = shared
            .read_long(deadline, move |store| Ok(read(store)))
            .await?;
        shared.check_alive()?;
        Ok((self.shared.header(revision), leases?))
    }

    /// Returns the number of leases in this node's applied state.
    pub async fn lease_count(&self, deadline: Instant) -> Result<u64, NodeError> {
        self.shared
            .read_short(deadline, |store| Ok(store.lease_count()))
            .await
    }

    /// Runs a linearizable read of the lease table on the read pool.
    async fn read_leases<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let shared = &self.shared;
        shared
            .read_barrier(Consistency::Linearizable, deadline)
            .await?;
        let found = shared.read_short(deadline, |store| Ok(read(store))).await?;
        shared.check_alive()?;
        Ok(found)
    }
}
