//! Simulated clients that send requests and record a history.
//!
//! The lease, lock and auth workloads come from `hstore-workload`. This module implements its
//! client traits on simulated nodes.

mod auth_admin;
mod change;
mod client;
mod config;
mod learners;
mod lease;
mod lock;
mod lock_invariants;
mod login;
mod mix;
mod renewal;
mod watcher;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_check::change::Change;
use hstore_check::history::{Call, ClientId, History, LogEntry};
use hstore_core::auth::Principal;
use hstore_core::command::Compact;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_node::Node;
use hstore_workload::{SharedRecorder, Worker, kv};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

use self::auth_admin::AuthAdmin;
use self::client::{Client, Route};
use self::config::ConfigClient;
use self::learners::LearnerUse;
use self::lease::Proposer;
use self::login::Login;
pub use self::mix::Mix;
use self::mix::{key, put, randomize_padding};
use self::renewal::CheckedRenewals;
pub use self::watcher::WatchMix;
use self::watcher::Watcher;
use crate::ledger::{Ledger, applied};
use crate::operator::Operator;
use crate::world::World;

/// The number of writes, and of reads, in the final availability check.
const PROBES: u32 = 10;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

struct Shared {
    world: World,
    mix: Mix,
    recorder: SharedRecorder,
    /// Present only if the run checks responses against the log.
    ledger: Option<Ledger>,
    clients: AtomicU64,
    /// Every key that may have been in the lock queue.
    lock_keys: Mutex<BTreeSet<Bytes>>,
    /// The highest revision collected by the observer. Clients never compact beyond it.
    collected: AtomicU64,
    /// The highest acknowledged settings version.
    settings: AtomicU64,
    /// Makes generated setting values unique.
    setting_values: AtomicU64,
    /// Whether the run has clients that send changes.
    has_changes: bool,
    /// Whether clients send a write again after the next one, like a delayed duplicate.
    repeats_writes: AtomicBool,
    /// The completed changes.
    changes: Mutex<Vec<Change>>,
    renewals: CheckedRenewals,
    learners: Mutex<LearnerUse>,
}

/// The state shared by all clients of a run. Clones share it too.
#[derive(Clone)]
pub struct Clients {
    shared: Arc<Shared>,
}

impl Clients {
    /// Creates the shared state, including a ledger if `checks_log` is set.
    pub fn new(world: World, mix: Mix, checks_log: bool) -> Clients {
        Clients::with_changes(world, mix, checks_log, false)
    }

    /// Like [`Clients::new`], for a run that may include atomic changes.
    pub(crate) fn with_changes(
        world: World,
        mix: Mix,
        checks_log: bool,
        has_changes: bool,
    ) -> Clients {
        let trace = world.trace.clone();
        Clients {
            shared: Arc::new(Shared {
                world,
                mix,
                recorder: SharedRecorder::new(move || trace.elapsed()),
                ledger: checks_log.then(Ledger::default),
                clients: AtomicU64::new(0),
                lock_keys: Mutex::default(),
                collected: AtomicU64::new(0),
                settings: AtomicU64::new(0),
                setting_values: AtomicU64::new(0),
                has_changes,
                repeats_writes: AtomicBool::new(false),
                changes: Mutex::default(),
                renewals: CheckedRenewals::default(),
                learners: Mutex::default(),
            }),
        }
    }

    pub(crate) fn repeat_writes(&self) {
        self.shared.repeats_writes.store(true, Ordering::Relaxed);
    }

    fn recorder(&self) -> &SharedRecorder {
        &self.shared.recorder
    }

    fn worker(&self, stop: watch::Receiver<bool>) -> Worker {
        Worker::new(self.recorder(), self.shared.world.random(), stop)
    }

    /// Picks a running node and returns it with its host.
    fn random_node(&self, rng: &mut StdRng) -> Option<(usize, Node)> {
        let running = self.shared.world.running_hosts();
        let host = *running.get(rng.random_range(0..running.len().max(1)))?;
        Some((host, self.shared.world.node(host)?))
    }

    /// Returns the ledger, if the run checks responses against the log.
    pub fn ledger(&self) -> Option<&Ledger> {
        self.shared.ledger.as_ref()
    }

    /// Returns a principal that passes all permission checks. It is anonymous in runs without
    /// users.
    fn unrestricted_principal(&self) -> Principal {
        if self.shared.mix.auth_admins > 0 {
            Principal::Node
        } else {
            Principal::Anonymous
        }
    }

    /// Returns the lowest log index at which a read starting now may be served, or `None` without a
    /// ledger. A linearizable read must reflect every entry applied by any node.
    fn min_read_index(
        &self,
        node: &Node,
        consistency: hstore_node::Consistency,
    ) -> Option<LogIndex> {
        self.ledger()?;
        let local = applied(node);
        if consistency == hstore_node::Consistency::Serializable {
            return Some(local);
        }
        let nodes = self.shared.world.running();
        Some(nodes.iter().map(applied).fold(local, LogIndex::max))
    }

    fn next_client_id(&self) -> ClientId {
        ClientId(self.shared.clients.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn client(&self, idempotent: bool) -> Client {
        let number = self.next_client_id();
        let seed = self.shared.world.random();
        Client::new(self.clone(), number, idempotent, seed)
    }

    /// Runs a key-value client until `stop` is set.
    pub async fn run(self, stop: watch::Receiver<bool>) {
        let mut client = self.client(true);
        let mut rng = StdRng::seed_from_u64(self.shared.world.random());
        client.set_idempotent(rng.random_range(0..3) < 2);
        let is_user = self.shared.mix.auth_admins > 0 && rng.random_range(0..10) < 8;
        if is_user {
            client.set_login(Login::new(auth_admin::random_user(&mut rng)));
        }
        while !*stop.borrow() {
            let pause = self.shared.mix.pause;
            sleep(rng.random_range(Duration::ZERO..2 * pause)).await;
            let unique = self.recorder().unique_value();
            let mut call = self
                .shared
                .mix
                .random_call(&mut rng, client.last_seen(), &unique);
            if is_user {
                call = self.shared.mix.maybe_nest(&mut rng, call, &unique);
            }
            if self.shared.mix.rough {
                randomize_padding(&mut call);
            }
            if let Call::Compact(compact) = &mut call {
                // Revisions must stay readable until the observer has collected them.
                let collected = self.shared.collected.load(Ordering::Relaxed) as i64;
                compact.revision = Revision(compact.revision.0.min(collected));
                if compact.revision.0 < 2 {
                    continue;
                }
            }
            let first = rng.random_range(0..64);
            let timeout = Duration::from_millis(rng.random_range(1_500..8_000));
            client.call(call, Route::any_node(first, timeout)).await;
        }
    }

    /// Runs a lease client until `stop` is set.
    pub async fn run_leases(self, nth: u32, stop: watch::Receiver<bool>) {
        let key = key(self.shared.mix.keys.max(1) + nth);
        let client = self.client(false);
        let worker = self.worker(stop);
        hstore_workload::lease::run(worker, Proposer::any_host(self), client, key).await;
    }

    /// Creates the initial users and roles and enables authentication.
    pub async fn set_up_auth(&self) {
        AuthAdmin::new(self.clone()).set_up().await;
    }

    /// Runs a client that changes users and roles until `stop` is set.
    pub async fn run_auth_admin(self, stop: watch::Receiver<bool>) {
        let worker = self.worker(stop);
        let admin = AuthAdmin::new(self);
        admin.workload().run(worker, admin).await;
    }

    /// Runs a client that changes settings until `stop` is set.
    pub async fn run_config(self, operator: Operator, stop: watch::Receiver<bool>) {
        ConfigClient::new(self, operator).run(stop).await;
    }

    /// Describes a setting that has not yet taken effect on a node or in the membership.
    pub fn pending_setting(&self) -> Option<String> {
        self.shared
            .world
            .running()
            .iter()
            .find_map(|node| config::pending_setting(node, self.shared.world.election_timeout()))
    }

    /// Deletes all keys through `host` and returns whether it responded. To free the space, collect
    /// the writes and then compact.
    pub async fn delete_all(&self, host: usize) -> bool {
        let mut client = self.client(true);
        let delete = Call::Delete(kv::delete(KeyRange::all(), false));
        let route = Route::pinned(host, REQUEST_TIMEOUT);
        client.call(delete, route).await
    }

    /// Runs a lock client until `stop` is set.
    pub async fn run_locks(self, stop: watch::Receiver<bool>) {
        hstore_workload::lock::run(self.worker(stop), Proposer::running_host(self)).await;
    }

    fn lock_keys(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        let keys = &self.shared.lock_keys;
        keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a watcher until it reaches the revision sent on `finish`. Returns a violation if it
    /// does not catch up in time.
    pub async fn run_watcher(
        self,
        nth: u32,
        finish: watch::Receiver<Option<Revision>>,
    ) -> Option<String> {
        let id = self.next_client_id();
        Watcher::new(self, id, nth, finish).run().await
    }

    /// Runs the final lease and lock checks on `node`. Returns their violations and those that
    /// clients detected directly.
    pub async fn final_violations(&self, node: Option<&Node>) -> Vec<String> {
        let mut violations = Vec::new();
        if let Some(node) = node {
            violations.extend(lease::check_all_expire(self, node).await);
            if self.shared.mix.lockers > 0 {
                violations.extend(lock_invariants::check(self, node).await);
            }
        }
        [self.recorder().violations(), violations].concat()
    }

    /// Sends `count` concurrent writes to one host. Returns the number that succeeded or were
    /// rejected for overload or lack of space.
    pub async fn burst(&self, host: usize, count: usize, bytes: usize, salt: u64) -> usize {
        let mut rng = StdRng::seed_from_u64(salt);
        let keys = self.shared.mix.keys.max(1);
        let writes = (0..count).map(|_nth| {
            let unique = self.recorder().unique_value();
            let key = key(rng.random_range(0..keys));
            let mut client = self.client(false);
            async move {
                let call = Call::Put(put(key, &unique, bytes, false));
                let route = Route::pinned(host, Duration::from_secs(4));
                client.call(call, route).await
            }
        });
        let responded = join_all(writes).await;
        responded.into_iter().filter(|responded| *responded).count()
    }

    /// Compacts `strength` percent, at least half, of the collected history.
    pub async fn compact(&self, host: usize, strength: u32) -> bool {
        let collected = self.shared.collected.load(Ordering::Relaxed) as i64;
        let revision = Revision(collected * i64::from(strength.max(50)) / 100);
        if revision.0 < 2 {
            return false;
        }
        let call = Call::Compact(Compact { revision });
        let route = Route::pinned(host, Duration::from_secs(4));
        self.client(false).call(call, route).await
    }

    /// Sends ten writes and ten reads, spread over `members`, and returns the number that succeeded
    /// in time. Rejections do not count.
    pub async fn probe(&self, members: &[usize]) -> u32 {
        let mut client = self.client(true);
        for nth in 0..PROBES {
            let host = members[nth as usize % members.len()];
            let unique = self.recorder().unique_value();
            let key = key(nth % self.shared.mix.keys.max(1));
            let write = Call::Put(put(key, &unique, 0, true));
            for call in [write, kv::read(KeyRange::all())] {
                client
                    .call(call, Route::pinned(host, REQUEST_TIMEOUT))
                    .await;
            }
        }
        client.successes()
    }

    /// Records newly applied revisions so that the checker knows their writes.
    pub fn collect(&self, entries: Vec<LogEntry>) {
        let mut collected = self.shared.collected.load(Ordering::Relaxed);
        for entry in &entries {
            collected = collected.max(entry.revision.0 as u64);
        }
        self.shared.collected.store(collected, Ordering::Relaxed);
        self.recorder().log(entries);
    }

    /// Returns the highest collected revision.
    pub fn collected(&self) -> Revision {
        let collected = self.shared.collected.load(Ordering::Relaxed);
        Revision((collected as i64).max(Revision::EMPTY.0))
    }

    /// Returns every key that may have been written.
    pub fn keys(&self) -> Vec<Bytes> {
        let leased = self.shared.mix.tenants;
        let keys = (0..self.shared.mix.keys.max(1) + leased).map(key);
        let changed = change::KEYS.into_iter().filter(|_| self.shared.has_changes);
        keys.chain(changed.map(Bytes::from)).collect()
    }

    /// Returns the numbers of successful writes, including lock grants, and reads.
    pub fn counts(&self) -> (u64, u64) {
        let stats = self.recorder().stats();
        let grants = self.recorder().lock_grants();
        (stats.writes + grants.len() as u64, stats.reads)
    }

    /// Returns the recorded history.
    pub fn history(&self) -> History {
        self.recorder().history()
    }
}
