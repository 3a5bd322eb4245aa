//! The nemesis: runs the fault schedule and restarts nodes that have exited.
//!
//! Invariants:
//! - Each injection reverts its effects before it returns.
//! - At most one injection holds a node at a time.
//! - Skipped injections are counted with their reason.
//! - A node that exits without a process or disk fault fails the run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Result;
use hstore_harness::fleet::{Fleet, Node};
use hstore_workload::SharedRecorder;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::fault::Fault;
use super::inject;
use super::learner_clients::Route;
use super::schedule::Injection;
use super::users::Connector;

/// How often to check for exited nodes.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);
/// Number of unexpected exits reported in detail. Further exits are only counted.
const EXIT_REPORTS_MAX: usize = 3;

/// The shared state of a run.
pub(super) struct World {
    pub(super) fleet: Fleet,
    pub(super) recorder: SharedRecorder,
    pub(super) stats: Mutex<FaultStats>,
    /// Held by every injection, and exclusively by one that checks progress.
    pub(super) exclusion: RwLock<()>,
    /// Set when the workloads start.
    pub(super) connector: OnceLock<Connector>,
    pub(super) route: Route,
}

#[derive(Clone, Debug, Default)]
pub(super) struct FaultStats {
    /// Numbers of injections and of targets hit, by fault.
    pub(super) injected: BTreeMap<Fault, (u64, u64)>,
    /// Number of skipped injections, by fault and reason.
    pub(super) skipped: BTreeMap<(Fault, String), u64>,
    /// Reports of the first unexpected exits, and of failed shutdowns.
    pub(super) exits: Vec<String>,
    /// Total number of unexpected exits.
    pub(super) exit_count: u64,
}

/// The result of an injection.
pub(super) enum Outcome {
    /// The fault hit this number of targets.
    Injected(u64),
    /// The fault had no effect, for this reason.
    Skipped(String),
}

impl World {
    pub(super) fn new(fleet: Fleet) -> World {
        let started_at = Instant::now();
        World {
            fleet,
            recorder: SharedRecorder::new(move || started_at.elapsed()),
            stats: Mutex::default(),
            exclusion: RwLock::default(),
            connector: OnceLock::new(),
            route: Route::default(),
        }
    }

    /// Records the outcome of an injection and returns the number of targets hit.
    pub(super) fn record(&self, fault: Fault, outcome: Outcome) -> u64 {
        let mut stats = self.stats();
        match outcome {
            Outcome::Injected(targets) => {
                let (injections, total) = stats.injected.entry(fault).or_default();
                *injections += 1;
                *total += targets;
                targets
            }
            Outcome::Skipped(reason) => {
                *stats.skipped.entry((fault, reason)).or_default() += 1;
                0
            }
        }
    }

    pub(super) fn stats(&self) -> std::sync::MutexGuard<'_, FaultStats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Restarts exited nodes, except those held by an injection.
    pub(super) async fn restart_exited(&self) -> Result<()> {
        for slot in &self.fleet.nodes {
            let Ok(mut node) = slot.try_lock() else {
                continue;
            };
            if !node.joined
                && let Some(status) = self.fleet.connections[inject::index_of(&node)]
                    .status()
                    .await
            {
                node.joined = status.voter;
            }
            if node.process().is_none() || node.has_exited() {
                self.restart(&mut node).await?;
            }
        }
        Ok(())
    }

    async fn restart(&self, node: &mut Node) -> Result<()> {
        let tail = node.log_tail();
        if node.maybe_removed && tail.contains("node_removed") {
            // The removal request timed out but was applied.
            node.wipe()?;
            node.maybe_removed = false;
        } else if node.joined && node.process().is_some() {
            let mut stats = self.stats();
            stats.exit_count += 1;
            if stats.exits.len() < EXIT_REPORTS_MAX {
                stats
                    .exits
                    .push(format!("{} exited unexpectedly:\n{tail}", node.name()));
            }
        }
        node.resume(&inject::join_addresses(&self.fleet, node.number()).await)
    }
}

/// Starts each injection at its scheduled time until `duration` elapses, then waits for all of
/// them. The schedule pauses during an injection that checks progress.
pub(super) async fn run(
    world: &Arc<World>,
    schedule: Vec<Injection>,
    duration: Duration,
) -> Result<()> {
    let start = Instant::now();
    let mut schedule = schedule.into_iter().peekable();
    let mut in_flight = JoinSet::new();
    let mut health = interval(HEALTH_INTERVAL);
    health.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut delay = Duration::ZERO;
    loop {
        let next = schedule
            .peek()
            .map_or(duration, |injection| injection.at + delay);
        if start.elapsed() >= duration {
            break;
        }
        tokio::select! {
            () = sleep_until(start + next) => {
                // Faults that queued behind an exclusive one would all start at once, and most
                // would find their targets taken.
                if world.exclusion.try_read().is_err() {
                    delay += HEALTH_INTERVAL;
                } else if let Some(injection) = schedule.next() {
                    let world = Arc::clone(world);
                    in_flight.spawn(async move {
                        let outcome = inject::run(&world, &injection).await?;
                        world.record(injection.fault, outcome);
                        anyhow::Ok(())
                    });
                }
            }
            Some(result) = in_flight.join_next() => result??,
            _at = health.tick() => world.restart_exited().await?,
        }
    }
    while let Some(result) = in_flight.join_next().await {
        result??;
    }
    Ok(())
}

/// Waits for `writes` more acknowledged writes. Returns `false` on timeout.
pub(super) async fn wait_for_writes(world: &World, writes: u64, timeout: Duration) -> Result<bool> {
    let start = Instant::now();
    let before = world.recorder.stats().writes;
    while world.recorder.stats().writes < before + writes {
        if start.elapsed() > timeout {
            return Ok(false);
        }
        sleep(Duration::from_millis(5)).await;
        world.restart_exited().await?;
    }
    Ok(true)
}
