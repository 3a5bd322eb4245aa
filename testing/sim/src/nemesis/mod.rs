//! Injects the faults of a schedule, which may overlap.
//!
//! Invariants:
//! 1. Every fault heals by itself.
//! 2. Faults stay within the tolerance of a correct cluster: at most one member's disk is lost or
//!    damaged at a time, and only with three or more members (see [`crate::operator`]).
//! 3. A fault is counted only if it had an effect.

mod clock;
mod disk;
mod kind;
mod load;
mod members;
mod network;
mod process;
mod schedule;
mod tally;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::disk::{SECTOR_BYTES, damageable_files, segment_files, zero};
pub use self::kind::{Family, Kind};
pub use self::members::MEMBERS_MAX;
pub use self::schedule::{FaultEvent, ScheduleSpec, Target, from_text, to_text};
pub use self::tally::Tally;
use crate::operator::Operator;
use crate::workload::Clients;
use crate::world::World;

/// The maximum number of retries of a fault that had no effect.
const RETRIES_MAX: u32 = 12;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The minimum duration of a retried fault. A fault that hits one frame in a hundred needs enough
/// traffic.
const RETRY_DURATION_MIN_MS: u64 = 2_000;

/// Executes a fault schedule. Clones share state.
#[derive(Clone)]
pub struct Nemesis {
    /// The simulated cluster.
    pub world: World,
    /// The operator, which restarts and replaces nodes.
    pub steward: Operator,
    /// The clients, which generate load faults.
    pub clients: Clients,
    /// Counts the faults that had an effect.
    pub tally: Tally,
    /// Becomes `true` at the end of the fault phase, which ends all active faults.
    pub over: watch::Receiver<bool>,
}

impl Nemesis {
    /// Injects all faults and waits until the last one has healed.
    pub async fn run(self, schedule: Vec<FaultEvent>) {
        let started_at = Instant::now();
        let mut tasks = JoinSet::new();
        for event in schedule {
            sleep_until(started_at + Duration::from_millis(event.at_ms)).await;
            let nemesis = self.clone();
            tasks.spawn(async move { nemesis.inject(event).await });
        }
        while let Some(joined) = tasks.join_next().await {
            if let Err(error) = joined {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }

    /// Injects a fault. If it has no effect, retries on any running node with a minimum duration.
    async fn inject(self, event: FaultEvent) {
        let mut rng = event.rng();
        if self.attempt(&event, &mut rng).await {
            return;
        }
        let retry = FaultEvent {
            whom: Target::Anybody,
            lasts_ms: event.lasts_ms.max(RETRY_DURATION_MIN_MS),
            ..event
        };
        for _ in 0..RETRIES_MAX {
            self.wait(RETRY_DELAY).await;
            if self.is_stopped() || self.attempt(&retry, &mut rng).await {
                return;
            }
        }
    }

    /// Injects a fault once and returns whether it had an effect.
    async fn attempt(&self, event: &FaultEvent, rng: &mut StdRng) -> bool {
        let Some(host) = self.pick_host(event.whom, rng) else {
            return false;
        };
        self.world.trace.record(&format!(
            "inject {} at {host} for {} ms, strength {}",
            event.kind, event.lasts_ms, event.strength
        ));
        let had_effect = match event.kind.family() {
            Family::Network => network::inject(self, event, host, rng).await,
            Family::Disk => disk::inject(self, event, host, rng).await,
            Family::Process => process::inject(self, event, host, rng).await,
            Family::Clock => clock::inject(self, event, host, rng).await,
            Family::Members => members::inject(self, event, host).await,
            Family::Load => load::inject(self, event, host, rng).await,
        };
        if had_effect {
            self.tally.record(event.kind);
        }
        self.world
            .trace
            .record(&format!("healed {} at {host}: {had_effect}", event.kind));
        had_effect
    }

    /// Picks a running host that matches `target`.
    fn pick_host(&self, target: Target, rng: &mut StdRng) -> Option<usize> {
        let running = self.world.running_hosts();
        let leader = self.world.leader();
        let random: u64 = rng.random();
        let pick = |hosts: &[usize]| -> Option<usize> {
            let len = hosts.len() as u64;
            (len > 0).then(|| hosts[(random % len.max(1)) as usize])
        };
        match (target, leader) {
            (Target::Leader, Some(leader)) => Some(leader),
            (Target::Follower, Some(leader)) => {
                let others: Vec<usize> =
                    running.into_iter().filter(|host| *host != leader).collect();
                pick(&others)
            }
            _ => pick(&running),
        }
    }

    /// Waits for the fault's duration or the end of the fault phase.
    async fn wait_out(&self, event: &FaultEvent) {
        self.wait_ms(event.lasts_ms).await;
    }

    async fn wait_ms(&self, millis: u64) {
        self.wait(Duration::from_millis(millis)).await;
    }

    async fn wait(&self, duration: Duration) {
        let mut stop = self.over.clone();
        tokio::select! {
            biased;
            _stop = stop.wait_for(|stop| *stop) => {}
            () = sleep(duration) => {}
        }
    }

    fn is_stopped(&self) -> bool {
        *self.over.borrow()
    }
}
