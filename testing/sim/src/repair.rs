//! Damages running nodes, requests scrubs and checks that self-repair succeeds (ADR 0021).
//!
//! Each round waits for the repair of the previous one. The operator checks the restarts that a
//! repair causes, and this module checks its result:
//!
//! 1. `repair_liveness`: after the faults end, every damaged node finishes a scrub that leaves no
//!    damage.
//! 2. `repair_completeness`: such a node's WAL and newest snapshot can be recovered.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hstore_node::WallClock as _;
use hstore_storage::engine::{EngineSource as _, WriteBatch};
use hstore_storage::snapshot;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::invariants::DurableLog;
use crate::nemesis::damageable_files;
use crate::operator::Operator;
use crate::world::{World, data_dir};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pause before a scrub that left damage is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time for a round to finish after the fault phase.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);

/// The minimum number of rounds for a valid run.
pub(crate) const ROUNDS_MIN: u64 = 2;

/// The first byte of a block's engine key (docs/formats.md).
const BLOCK_PREFIX: u8 = 1;

/// What a round damages. Each needs a different remedy.
#[derive(Clone, Copy, Debug)]
enum Damage {
    /// A WAL segment or the newest snapshot of one node, which a new snapshot supersedes.
    File,
    /// The stores of all nodes, which must be rebuilt without losing the majority.
    AllStores,
    /// A file and the store of one node, which must rejoin under a new ID.
    BothCopies,
}

/// Runs rounds of damage and repair.
pub(crate) struct RepairTest {
    world: World,
    operator: Operator,
    stop: watch::Receiver<bool>,
    rng: StdRng,
}

impl RepairTest {
    pub(crate) fn new(world: World, operator: Operator, stop: watch::Receiver<bool>) -> RepairTest {
        let rng = StdRng::seed_from_u64(world.random());
        RepairTest {
            world,
            operator,
            stop,
            rng,
        }
    }

    /// Runs until `stop` is set. Returns the number of rounds, or the first violation.
    pub(crate) async fn run(mut self) -> Result<u64, String> {
        let kinds = [Damage::File, Damage::AllStores, Damage::BothCopies];
        let first = self.rng.random_range(0..kinds.len());
        let mut rounds = 0;
        loop {
            sleep(Duration::from_millis(self.rng.random_range(200..1_500))).await;
            if *self.stop.borrow() {
                return Ok(rounds);
            }
            let damage = kinds[(first + rounds as usize) % kinds.len()];
            let hosts = self.inject(damage);
            if hosts.is_empty() {
                continue;
            }
            self.world
                .trace
                .record(&format!("damage {damage:?} at {hosts:?}"));
            let repairs = hosts.iter().map(|host| self.wait_for_repair(*host));
            futures::future::try_join_all(repairs).await?;
            rounds += 1;
        }
    }

    /// Returns the hosts that were damaged, which are none if the cluster is not ready for it.
    fn inject(&mut self, damage: Damage) -> Vec<usize> {
        let mut hosts = self.world.running_hosts();
        // A running scrub may have verified a file already, and would then trust it.
        hosts.retain(|host| {
            let node = self.world.node(*host);
            node.is_some_and(|node| !node.scrub_status().is_running)
        });
        if matches!(damage, Damage::AllStores) {
            hosts.retain(|host| self.damage_store(*host));
        } else {
            let host = hosts.choose(&mut self.rng).copied();
            let host = host.filter(|host| self.damage_file(*host));
            if let (Some(host), Damage::BothCopies) = (host, damage) {
                self.damage_store(host);
            }
            hosts = Vec::from_iter(host);
        }
        for host in &hosts {
            self.operator.begin_repair(*host);
        }
        hosts
    }

    /// Flips a bit in the WAL or the newest snapshot. Returns whether that was possible.
    fn damage_file(&mut self, host: usize) -> bool {
        let disk = self.world.disk(host);
        let (dir, mut files) = (data_dir().join("snapshots"), damageable_files(&disk));
        let snapshots = files.iter().filter(|(path, _len)| path.starts_with(&dir));
        let newest = snapshots.max().cloned();
        files.retain(|(path, _len)| !path.starts_with(&dir));
        files.extend(newest);
        let Some((path, len)) = files.choose(&mut self.rng) else {
            return false;
        };
        if !self.operator.try_reserve_disk_loss(host) {
            return false;
        }
        let (offset, bit) = (self.rng.random_range(0..*len), self.rng.random_range(0..8));
        let flip = format!("flip {} at {offset}", path.display());
        assert!(disk.flip(path, offset, 1 << bit), "cannot {flip}");
        self.world.trace.record(&flip);
        self.operator.mark_damaged(host);
        true
    }

    /// Flips a bit in the oldest block of the store. Returns whether there is one.
    fn damage_store(&self, host: usize) -> bool {
        let engines = self.world.engines(host);
        let Ok(Some(number)) = engines.current() else {
            return false;
        };
        let mut oldest = None;
        let engine = engines.open(number, &mut |key, value| {
            if key.first() != Some(&BLOCK_PREFIX) {
                return ControlFlow::Continue(());
            }
            oldest = Some((Bytes::copy_from_slice(key), value.to_vec()));
            ControlFlow::Break(())
        });
        let (Ok(engine), Some((key, mut block))) = (engine, oldest) else {
            return false;
        };
        *block.last_mut().expect("a block has a header") ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(key, block.into());
        engine.write(batch).is_ok()
    }

    /// Requests scrubs until one finds the host intact or repairs it, then verifies its files.
    async fn wait_for_repair(&self, host: usize) -> Result<(), String> {
        // The process that was asked to scrub, and the wall clock time of the request.
        let mut request: Option<(u64, Duration)> = None;
        let mut deadline = Instant::now() + REPAIR_TIMEOUT;
        loop {
            let node = self.world.node(host);
            let status = node.as_ref().map(hstore_node::Node::scrub_status);
            if let (Some(node), Some(status)) = (&node, &status)
                && !status.is_running
                && self.operator.members().contains(&host)
            {
                let (generation, now) = (
                    self.world.generation(host),
                    self.world.clock(host).since_epoch(),
                );
                let requested_at = request.filter(|it| it.0 == generation).map(|it| it.1);
                let finished_at = Duration::from_millis(status.finished_ms);
                let is_intact =
                    status.skipped.is_empty() && status.damage.iter().all(|it| it.is_repaired);
                if is_intact && requested_at.is_some_and(|at| finished_at > at) {
                    self.world
                        .trace
                        .record(&format!("repaired {host}: {} repairs", status.repairs));
                    self.operator.end_repair(host);
                    return self.verify_files(host);
                }
                if requested_at.is_none_or(|at| now >= at + RETRY_DELAY)
                    && node.start_scrub().is_ok()
                {
                    request = Some((generation, now));
                }
            }
            if !*self.stop.borrow() {
                deadline = Instant::now() + REPAIR_TIMEOUT;
            } else if Instant::now() >= deadline {
                return Err(format!(
                    "repair_liveness: host {host} after {REPAIR_TIMEOUT:?}: {status:?}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn verify_files(&self, host: usize) -> Result<(), String> {
        let disk = self.world.disk(host).copy();
        let newest = snapshot::newest_valid(&disk, &data_dir().join("snapshots"));
        let error = match newest.map(|mut newest| newest.damaged.pop()) {
            Ok(Some((_, error))) | Err(error) => Some(error.to_string()),
            Ok(None) => DurableLog::read(&disk).err(),
        };
        error.map_or(Ok(()), |error| {
            Err(format!(
                "repair_completeness: host {host} reports no damage, but {error}"
            ))
        })
    }
}
