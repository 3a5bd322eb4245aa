//! Sends lease requests to simulated nodes, and checks after recovery that all leases expire.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, GrantLease, Proposal};
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};
use hstore_workload::lease::{Lease, LeaseClient, wait_for_expiry};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::learners::Served;
use super::{Clients, REQUEST_TIMEOUT};

/// Time for all leases to expire in a healthy cluster, with a margin.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends each command to one random node, without retries.
pub(super) struct Proposer {
    pub(super) clients: Clients,
    /// Whether hosts that are down are picked too.
    any_host: bool,
}

impl Proposer {
    pub(super) fn any_host(clients: Clients) -> Proposer {
        let any_host = true;
        Proposer { clients, any_host }
    }

    pub(super) fn running_host(clients: Clients) -> Proposer {
        let any_host = false;
        Proposer { clients, any_host }
    }

    /// Returns the command's result, or `None` if the state machine's response did not arrive.
    pub(super) async fn propose(
        &self,
        rng: &mut StdRng,
        command: Command,
    ) -> Option<Result<Reply, Refusal>> {
        let world = &self.clients.shared.world;
        let target = if self.any_host {
            let host = rng.random_range(0..world.host_count());
            world.node(host).map(|node| (host, node))
        } else {
            self.clients.random_node(rng)
        };
        let Some((host, node)) = target else {
            sleep(REQUEST_TIMEOUT / 10).await;
            return None;
        };
        let generation = world.generation(host);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let principal = self.clients.unrestricted_principal();
        let kind = match command {
            Command::GrantLease(_) => Served::LeaseGrant,
            Command::RenewLease { .. } => Served::Renewal,
            _ => Served::Write,
        };
        let response = if let Command::RenewLease { lease } = command {
            node.renew_lease(&principal, lease, deadline).await
        } else {
            let proposal = Proposal {
                request: None,
                principal,
                command,
            };
            node.submit(proposal, deadline).await
        };
        world.wait_unpaused(host).await;
        // The response of a terminated process is lost.
        let result = (world.generation(host) == generation).then_some(response.ok()?.1.result)?;
        Some(result.inspect(|_reply| self.clients.on_served(&node, kind)))
    }
}

impl LeaseClient for Proposer {
    /// The virtual clock advances in whole milliseconds, so nodes round nothing.
    const CLOCK_RESOLUTION: Duration = Duration::ZERO;

    async fn grant(&self, rng: &mut StdRng, suggested: Lease) -> Option<Lease> {
        let lease = suggested.id;
        let ttl = suggested.ttl.as_secs() as i64;
        let grant = Command::GrantLease(GrantLease { lease, ttl });
        self.propose(rng, grant).await?.is_ok().then_some(suggested)
    }

    async fn renew(&self, rng: &mut StdRng, lease: i64) -> Option<bool> {
        let result = self.propose(rng, Command::RenewLease { lease }).await?;
        Some(result.is_ok())
    }

    async fn revoke(&self, rng: &mut StdRng, lease: i64) -> Option<bool> {
        let result = self.propose(rng, Command::RevokeLease { lease }).await?;
        Some(result.is_ok())
    }

    async fn exists(&self, rng: &mut StdRng, lease: i64, with_keys: bool) -> Option<bool> {
        let (_host, node) = self.clients.random_node(rng)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let lookup = node.lease(&Principal::Node, lease, with_keys, deadline);
        Some(lookup.await.ok()?.1.is_some())
    }
}

/// Waits for all leases and their keys to expire. Returns a violation if any remain or the node
/// does not respond.
pub(super) async fn check_all_expire(clients: &Clients, node: &Node) -> Option<String> {
    let result = wait_for_expiry(EXPIRY_TIMEOUT, || remaining(clients, node)).await;
    result.err().map(|error| error.to_string())
}

async fn remaining(clients: &Clients, node: &Node) -> anyhow::Result<Vec<String>> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let (_header, leases) = node.leases(&Principal::Node, deadline).await?;
    let mut remaining: Vec<String> = leases.iter().map(|id| format!("lease {id}")).collect();
    for key in clients.keys() {
        let range = Range::new(KeyRange::One(key));
        let read = node.range(&Principal::Node, range, Consistency::Linearizable, deadline);
        let records = read.await?.1?.records;
        let leased = records.iter().filter(|record| record.meta.lease != 0);
        remaining.extend(leased.map(|record| format!("key {:?}", record.key)));
    }
    Ok(remaining)
}
