//! Checks the lock invariants against the store's full history after recovery.
//!
//! 1. `lock_exclusion`: the lock has at most one holder at a time.
//! 2. `lock_fencing`: a fenced write succeeds only while its lock key exists, and tokens never
//!    decrease.
//! 3. `lock_cleanup`: no abandoned waiter remains in the queue.
//! 4. `lock_liveness`: after a holder is lost, the waiters acquire the lock in order and in time.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_check::lock::{self, Lock};
use hstore_check::violation::Kind;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, GrantLease, Proposal};
use hstore_core::concurrency;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};
use hstore_workload::lock::{FENCED_KEY, NAME};
use tokio::time::{Instant, sleep, timeout};

use super::lock::request;
use super::{Clients, REQUEST_TIMEOUT};
use crate::content::key_history;

/// Time for the queue to empty after the fault phase. An abandoned key is deleted within 30 seconds
/// or expires with its lease.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Time to acquire a lock whose holder has a two-second lease.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lease IDs for the liveness check. Clients only generate positive IDs.
const PROBE_LEASES: [i64; 3] = [-1, -2, -3];

/// Returns the violations of the lock invariants. A request that fails is a violation too, because
/// the cluster has recovered.
pub(super) async fn check(clients: &Clients, node: &Node) -> Vec<String> {
    let mut violations = Vec::new();
    if let Err(error) = check_queue_drains(node).await {
        violations.push(format!("lock_cleanup: {error}"));
    }
    match read_lock(clients, node).await {
        Ok(lock) => {
            for violation in lock::check(&lock).retained() {
                let invariant = match violation.kind {
                    Kind::FenceBroken | Kind::TokenWentBack => "lock_fencing",
                    _ => "lock_exclusion",
                };
                violations.push(format!("{invariant}: {}", violation.sentence));
            }
        }
        Err(error) => violations.push(format!("lock_exclusion: cannot read the history: {error}")),
    }
    if let Err(error) = check_liveness(clients).await {
        violations.push(format!("lock_liveness: {error:#}"));
    }
    violations
}

async fn read_lock(clients: &Clients, node: &Node) -> Result<Lock> {
    let oldest_first = async |key| {
        let read = key_history(node, key, Consistency::Linearizable, REQUEST_TIMEOUT);
        anyhow::Ok(read.await?.1.into_iter().rev())
    };
    let mut lock = Lock {
        grants: clients.recorder().lock_grants(),
        ..Lock::default()
    };
    let keys = clients.lock_keys().clone();
    for key in keys {
        let history = oldest_first(key.clone()).await?.map(|record| record.meta);
        let history = history.map(|meta| (meta.mod_revision, !meta.is_tombstone()));
        lock.record_key(key, history);
    }
    for record in oldest_first(FENCED_KEY.into()).await? {
        if !record.meta.is_tombstone() {
            lock.record_write(record.meta.mod_revision, &record.value);
        }
    }
    Ok(lock)
}

async fn check_queue_drains(node: &Node) -> Result<()> {
    let until = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let range = Range::new(concurrency::queue_range(NAME));
        let read = node.range(&Principal::Node, range, Consistency::Linearizable, deadline);
        let remaining = read.await?.1?.records;
        if remaining.is_empty() {
            return Ok(());
        }
        ensure!(
            Instant::now() <= until,
            "keys remain after {DRAIN_TIMEOUT:?}: {remaining:?}"
        );
        sleep(REQUEST_TIMEOUT / 10).await;
    }
}

/// Checks that two waiters on other nodes acquire the lock after its holder disappears.
async fn check_liveness(clients: &Clients) -> Result<()> {
    let nodes = clients.shared.world.running();
    let mut waiters = Vec::new();
    for (lease, node) in PROBE_LEASES.into_iter().zip(nodes.iter().cycle()) {
        // The holder's lease is left to expire.
        let ttl = if waiters.is_empty() { 2 } else { 600 };
        propose(node, Command::GrantLease(GrantLease { lease, ttl })).await?;
        let mut pending = node.claim(request(b"last", lease), None, false)?;
        pending.joined().await;
        waiters.push((node, lease, pending));
    }
    for (nth, (node, lease, pending)) in waiters.into_iter().enumerate() {
        timeout(ACQUIRE_TIMEOUT, pending.wait())
            .await
            .with_context(|| format!("waiter {nth} has no lock after {ACQUIRE_TIMEOUT:?}"))?
            .with_context(|| format!("waiter {nth}"))?;
        if nth > 0 {
            propose(node, Command::RevokeLease { lease }).await?;
        }
    }
    Ok(())
}

async fn propose(node: &Node, command: Command) -> Result<()> {
    let proposal = Proposal {
        request: None,
        principal: Principal::Anonymous,
        command,
    };
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    node.submit(proposal, deadline).await?.1.result?;
    Ok(())
}
