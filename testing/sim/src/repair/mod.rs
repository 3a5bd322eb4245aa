//! Damages running nodes, requests scrubs and checks that self-repair succeeds (ADR 0021).
//!
//! Each round waits for the repair of the previous one. The operator checks the restarts that a
//! repair causes, and this module checks its result:
//!
//! 1. `repair_liveness`: after the faults end, every damaged node finishes a scrub that leaves no
//!    damage.
//! 2. `repair_completeness`: such a node's WAL, newest snapshot and segments can be recovered.

mod blocks;

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use hstore_node::WallClock as _;
use hstore_storage::snapshot;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::blocks::{EngineBlock, SegmentBlock};
use crate::invariants::DurableLog;
use crate::invariants::snapshot::verify_newest;
use crate::nemesis::{damageable_files, segment_files};
use crate::operator::Operator;
use crate::world::{World, data_dir};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pause before a scrub that left damage is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time for a round to finish after the fault phase.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);

/// The minimum number of rounds for a valid run.
pub(crate) const ROUNDS_MIN: u64 = 2;

/// What a round damages. Each needs a different remedy.
#[derive(Clone, Copy, Debug)]
enum Damage {
    /// A WAL segment or the newest snapshot of one node, which a new snapshot supersedes.
    File,
    /// Any byte of a data segment of one node, which rewrites it.
    Segment,
    /// The engines of most nodes, which must be rebuilt without losing the majority.
    Engines,
    /// A block in a segment of every node. No replica is complete, but every revision is intact on
    /// all nodes but one.
    AllSegments,
    /// A file and the engine of one node, which must rejoin under a new ID.
    FileAndEngine,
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
        let kinds = [
            Damage::File,
            Damage::Segment,
            Damage::Engines,
            Damage::AllSegments,
            Damage::FileAndEngine,
        ];
        let first = self.rng.random_range(0..kinds.len());
        let mut rounds = 0;
        loop {
            sleep(Duration::from_millis(self.rng.random_range(200..1_500))).await;
            let damage = kinds[(first + rounds as usize) % kinds.len()];
            let hosts = loop {
                if *self.stop.borrow() {
                    return Ok(rounds);
                }
                match self.inject(damage) {
                    Some(hosts) => break hosts,
                    None => sleep(POLL_INTERVAL).await,
                }
            };
            self.world
                .trace
                .record(&format!("damage {damage:?} at {hosts:?}"));
            let repairs = hosts.iter().map(|host| self.wait_for_repair(*host));
            futures::future::try_join_all(repairs).await?;
            rounds += 1;
        }
    }

    /// Returns the hosts that were damaged, or `None` if the cluster is not ready for it.
    fn inject(&mut self, damage: Damage) -> Option<Vec<usize>> {
        let mut hosts = self.world.running_hosts();
        // A running scrub may have verified a file already, and would then trust it.
        hosts.retain(|host| {
            let node = self.world.node(*host);
            node.is_some_and(|node| !node.scrub_status().is_running)
        });
        let host = *hosts.choose(&mut self.rng)?;
        let hosts = match damage {
            Damage::File => self.damage_file(host).then(|| vec![host])?,
            Damage::Segment => {
                let files = segment_files(&self.world.disk(host));
                let (path, len) = files.choose(&mut self.rng)?;
                self.damage_segment(host, path, 0..*len);
                vec![host]
            }
            Damage::Engines => self.damage_engines(hosts)?,
            Damage::AllSegments => self.damage_all_segments(hosts)?,
            Damage::FileAndEngine => {
                let block = EngineBlock::oldest(&*self.world.engines(host))?;
                self.damage_file(host).then(|| block.damage())?;
                vec![host]
            }
        };
        for host in &hosts {
            self.operator.begin_repair(*host);
        }
        Some(hosts)
    }

    fn flip(&mut self, host: usize, path: &Path, offsets: Range<u64>) {
        let offset = self.rng.random_range(offsets);
        let bit = self.rng.random_range(0..8);
        let flip = format!("flip {} at {offset}", path.display());
        assert!(
            self.world.disk(host).flip(path, offset, 1 << bit),
            "cannot {flip}"
        );
        self.world.trace.record(&flip);
    }

    /// Flips a bit in the WAL or the newest snapshot. Returns whether that was possible.
    fn damage_file(&mut self, host: usize) -> bool {
        let disk = self.world.disk(host);
        let dir = data_dir().join("snapshots");
        let mut files = damageable_files(&disk);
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
        self.flip(host, path, 0..*len);
        self.operator.mark_damaged(host);
        true
    }

    fn damage_segment(&mut self, host: usize, path: &Path, offsets: Range<u64>) {
        self.flip(host, path, offsets);
        self.operator.mark_segment_damaged(host, path);
    }

    /// Damages the engines that have a block, if they are a majority.
    fn damage_engines(&self, hosts: Vec<usize>) -> Option<Vec<usize>> {
        let oldest = |host| Some((host, EngineBlock::oldest(&*self.world.engines(host))?));
        let (hosts, blocks): (Vec<_>, Vec<_>) = hosts.into_iter().filter_map(oldest).unzip();
        (hosts.len() > self.world.host_count() / 2).then(|| {
            blocks.into_iter().for_each(EngineBlock::damage);
            hosts
        })
    }

    /// Damages an uncompacted block on every host, such that no two of them share a revision.
    fn damage_all_segments(&mut self, hosts: Vec<usize>) -> Option<Vec<usize>> {
        if hosts.len() < self.world.host_count() {
            return None;
        }
        let mut revisions = Vec::new();
        let mut targets = Vec::new();
        for host in &hosts {
            let compacted = self.world.node(*host)?.status().store.compacted;
            let disk = self.world.disk(*host).copy();
            let mut blocks = SegmentBlock::all(&disk)?;
            blocks.retain(|block| {
                *block.revisions.end() >= compacted
                    && !revisions.iter().any(|it| block.overlaps(it))
            });
            let block = blocks.choose(&mut self.rng)?;
            revisions.push(block.revisions.clone());
            targets.push(block.locate(&disk)?);
        }
        for (host, (path, offsets)) in hosts.iter().zip(targets) {
            self.damage_segment(*host, &path, offsets);
        }
        Some(hosts)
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
                let generation = self.world.generation(host);
                let now = self.world.clock(host).since_epoch();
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
        let newest = verify_newest(&disk).and(newest);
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
