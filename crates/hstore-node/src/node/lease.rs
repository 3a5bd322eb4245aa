//! Lease renewals and lookups.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::machine::Machine;
use hstore_core::outcome::{LeaseReply, Outcome, Reply};
use hstore_storage::store::{LeaseEnd, Store};
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::read::response_budget::ResponsePermit;
use crate::status::{Consistency, Header, Lease, Recovered};

impl Node {
    /// Resets a lease to its full TTL, with the outcome and guarantees of [`Command::RenewLease`].
    /// If the lease was renewed recently, this waits for a quorum but not for the log.
    pub async fn renew_lease(
        &self,
        principal: &Principal,
        lease: i64,
        deadline: Instant,
    ) -> Result<(Header, Outcome), NodeError> {
        let shared = &self.shared;
        shared.check_serving()?;
        let renewed = shared
            .leases
            .renewals
            .renew(principal.clone(), lease, deadline);
        let Some((revision, ttl)) = renewed.await else {
            // Boxed to keep the future small for the common case.
            let command = Command::RenewLease { lease };
            return Box::pin(shared.propose_as(principal, command, deadline)).await;
        };
        shared.check_alive()?;
        let result = Ok(Reply::Lease(LeaseReply::Renewed { ttl }));
        Ok((shared.header(revision), Outcome::new(revision, result)))
    }

    /// Stops or resumes this node's lease clock. Pause it while no client can renew a lease.
    pub fn pause_leases(&self, is_paused: bool) {
        self.shared
            .consensus
            .apply
            .lease_clock()
            .set_paused(is_paused);
    }

    /// Returns a lease, optionally with its keys, or `None` if it does not exist or has expired.
    pub async fn lease(
        &self,
        principal: &Principal,
        lease: i64,
        with_keys: bool,
        deadline: Instant,
    ) -> Result<(Header, Option<Lease>), NodeError> {
        let permit = with_keys.then(|| self.waiting_permit(deadline, None));
        self.lease_within(principal, lease, deadline, permit.as_ref())
            .await
    }

    /// Like [`Node::lease`], with the keys if there is a permit for them.
    pub async fn lease_within(
        &self,
        principal: &Principal,
        lease: i64,
        deadline: Instant,
        permit: Option<&Arc<ResponsePermit>>,
    ) -> Result<(Header, Option<Lease>), NodeError> {
        let shared = &self.shared;
        let caller = principal.clone();
        let read = move |store: &Store| {
            // This comes first: once a lease is closed, its state includes all its renewals.
            let leader = |state: &Machine| state.is_lease_open(lease).then(|| state.lease_leader());
            Ok((
                store.with_machine(leader),
                store.lease_for(&caller, lease, false),
            ))
        };
        shared
            .reads
            .barrier
            .wait(Consistency::Linearizable, deadline)
            .await?;
        let (open_under, mut found) = shared.read_short(deadline, read).await?;
        if let Some(permit) = permit {
            let read = shared.read_within(
                principal,
                permit,
                deadline,
                move |store, principal, budget| store.lease_within(principal, lease, budget),
            );
            found = read
                .await
                .map_err(|error| permit.explain(error, "read the lease without its keys"))?;
        }
        shared.check_alive()?;
        let revision = shared.store().revision();
        let header = self.shared.header(revision);
        let Some((state, keys)) = found? else {
            return Ok((header, None));
        };
        let mut at_least = Duration::ZERO;
        if let Some(leader) = open_under
            && let Some(age) = self
                .shared
                .leases
                .renewer
                .age(lease, leader, deadline)
                .await?
        {
            // An open lease cannot expire yet, however old its last renewal is.
            let ttl = Duration::from_secs(state.ttl.unsigned_abs());
            at_least = ttl.saturating_sub(age).max(Duration::from_millis(1));
        }
        let now = self.shared.consensus.apply.lease_clock().now();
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
        self.leases_within(principal, deadline, &self.waiting_permit(deadline, None))
            .await
    }

    /// Like [`Node::leases`], but the caller holds the permit.
    pub async fn leases_within(
        &self,
        principal: &Principal,
        deadline: Instant,
        permit: &Arc<ResponsePermit>,
    ) -> Result<(Header, Vec<i64>), NodeError> {
        let shared = &self.shared;
        shared
            .reads
            .barrier
            .wait(Consistency::Linearizable, deadline)
            .await?;
        let read = shared.read_within(principal, permit, deadline, |store, principal, budget| {
            Ok(store.leases_within(principal, budget))
        });
        let leases = read
            .await
            .map_err(|error| permit.explain(error, "ask a node with more memory"))??;
        Ok((shared.header(shared.store().revision()), leases))
    }

    /// Returns the number of leases in this node's applied state.
    pub async fn lease_count(&self, deadline: Instant) -> Result<u64, NodeError> {
        self.shared
            .read_short(deadline, |store| Ok(store.lease_count()))
            .await
    }

    /// Sets the function that is called for each lease that ends while this node leads. It is not
    /// called again when the log is replayed.
    pub fn observe_lease_ends(
        &self,
        observer: impl Fn(&Store, &LeaseEnd<'_>) + Send + Sync + 'static,
    ) {
        let state = self.leader_state();
        let recovered = self.shared.reads.barrier.recovered.subscribe();
        let node = self.shared.identity.node;
        self.shared.store().observe_lease_ends(move |store, end| {
            if state.borrow().leader == Some(node) && *recovered.borrow() == Recovered::Everything {
                observer(store, end);
            }
        });
    }
}
