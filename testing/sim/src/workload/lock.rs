//! Runs the lock workload on the lock service of simulated nodes.

use hstore_check::lock::Grant;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Operation};
use hstore_core::concurrency;
use hstore_core::outcome::Reply;
use hstore_node::{Claim, ClaimKind, ClaimLease};
use hstore_workload::lease::{Lease, LeaseClient as _};
use hstore_workload::lock::{FENCED_KEY, LockClient, NAME, fenced, random_deadline};
use hstore_workload::{Worker, kv};
use tokio::time::{Instant, timeout};

use super::REQUEST_TIMEOUT;
use super::learners::Served;
use super::lease::Proposer;

impl LockClient for Proposer {
    async fn acquire(&mut self, worker: &mut Worker, lease: Lease, renews: bool) -> Option<Grant> {
        let clients = &self.clients;
        let world = &self.clients.shared.world;
        clients.lock_keys().insert(concurrency::key(NAME, lease.id));
        let (host, node) = clients.random_node(&mut worker.rng)?;
        let generation = world.generation(host);
        let deadline = random_deadline(&mut worker.rng);
        let pending = node.claim(request(NAME, lease.id), Some(deadline), false);
        let mut response = std::pin::pin!(pending.ok()?.wait());
        let result = loop {
            tokio::select! {
                result = timeout(lease.ttl / 3, &mut response) => match result {
                    Ok(result) => break result,
                    Err(_elapsed) if renews => _ = self.renew(&mut worker.rng, lease.id).await,
                    Err(_elapsed) => {}
                },
                // Dropping the request leaves the queue.
                _stop = worker.stop.changed() => return None,
            }
        };
        world.wait_unpaused(host).await;
        // The response of a terminated process is lost.
        let granted = (world.generation(host) == generation).then_some(result.ok()?)?;
        clients.on_served(&node, Served::Lock);
        let key = granted.key;
        let token = granted.token;
        let at = granted.header.revision;
        world.trace.record(&format!("lock {token} at {at}"));
        Some(Grant { key, token, at })
    }

    async fn write(&mut self, worker: &mut Worker, grant: &Grant) -> Option<Reply> {
        let put = Operation::Put(kv::put(FENCED_KEY, grant.token.to_string()));
        let txn = Command::Txn(fenced(grant, put));
        self.propose(&mut worker.rng, txn).await?.ok()
    }

    async fn release(&mut self, worker: &mut Worker, grant: &Grant) {
        if let Some((_host, node)) = self.clients.random_node(&mut worker.rng) {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let resigned = node.resign(&Principal::Anonymous, &grant.key, grant.token, deadline);
            let _ignored = resigned.await;
        }
    }
}

pub(super) fn request(name: &'static [u8], lease: i64) -> Claim {
    Claim {
        principal: Principal::Anonymous,
        name: name.into(),
        lease: ClaimLease::Named(lease),
        kind: ClaimKind::Lock,
    }
}
