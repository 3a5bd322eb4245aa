//! Every sync of a majority is slow, as on throttled volumes, and the leader changes.
//!
//! A write must succeed within a number of syncs, and the leader must then stay. Once the disks
//! have recovered, a failover must be as fast as before.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{Checked, Drill, POLL, ensure};
use crate::world::{soon, write_by};

/// The part of a failover that waits for no disk, including the campaigns that a node with an
/// unhealthy disk leaves to the others.
const DETECTION_TIME: Duration = Duration::from_secs(4);

/// A failover and a write take four syncs. The rest allows for other syncs, and a lost election.
const FAILOVER_SYNCS: u32 = 14;

/// The same for a cluster in which not all voters probe each other, so that its timers back off.
const BACKOFF_SYNCS: u32 = 40;

/// A write can wait for the sync in progress, a sync of the clock and its own.
const WRITE_SYNCS: u32 = 4;

const HEALTHY_FAILOVER_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Transfer,
    Stop,
    Kill,
    Restart,
    PowerLoss,
    Pause,
    RestartAll,
}

#[derive(Clone, Copy, Debug)]
struct Incident {
    voters: usize,
    sync_min: Duration,
    sync_max: Duration,
    /// The host whose disk stays healthy.
    spared: Option<usize>,
    /// Whether the cluster writes nothing between the slowdown and the change, and so cannot know.
    is_idle: bool,
    change: Change,
}

impl Incident {
    fn choose(drill: &mut Drill<'_>) -> Incident {
        let sync_max = Duration::from_millis(drill.rng.random_range(300..=3_300).min(3_000));
        let spared = drill.rng.random_range(0..drill.voters);
        Incident {
            voters: drill.voters,
            sync_min: sync_max / drill.pick(&[1, 2]),
            sync_max,
            spared: drill.pick(&[None, None, Some(spared)]),
            is_idle: drill.rng.random_ratio(1, 3),
            change: drill.pick(&[
                Change::Transfer,
                Change::Stop,
                Change::Kill,
                Change::Restart,
                Change::PowerLoss,
                Change::Pause,
                Change::RestartAll,
            ]),
        }
    }

    fn failover_time(self) -> Duration {
        let syncs = if self.voters > 9 {
            BACKOFF_SYNCS
        } else {
            FAILOVER_SYNCS
        };
        DETECTION_TIME + syncs * self.sync_max
    }

    fn slow_down(self, drill: &Drill<'_>, host: usize) {
        if self.spared != Some(host) {
            let latency = drill.world.disk_latency(host);
            latency.slow_syncs(self.sync_min, self.sync_max);
        }
    }

    async fn start(self, drill: &Drill<'_>, host: usize) {
        drill.world.start(host).await;
        self.slow_down(drill, host);
    }
}

pub(super) async fn run(drill: &mut Drill<'_>) -> Checked {
    let incident = Incident::choose(drill);
    drill.world.trace.record(&format!("{incident:?}"));
    let result = observe(drill, incident).await;
    result.map_err(|violation| format!("{violation}: {incident:?}"))
}

async fn observe(drill: &mut Drill<'_>, incident: Incident) -> Checked {
    let world = drill.world;
    world.cluster(drill.voters).await;
    sleep(20 * POLL + POLL * drill.rng.random_range(0..100) / 50).await;
    (0..drill.voters).for_each(|host| incident.slow_down(drill, host));
    if !incident.is_idle {
        keep_writing(drill, incident).await?;
    }
    let leader = world.wait_leader().await;
    let client = (leader + drill.rng.random_range(1..drill.voters)) % drill.voters;
    if !incident.is_idle {
        // The change interrupts a sync.
        let node = drill.node(leader);
        tokio::spawn(async move { write_by(&node, "k", "v", soon()).await });
        sleep(incident.sync_max * drill.rng.random_range(0..100) / 100).await;
    }
    let deadline = Instant::now() + incident.failover_time();
    change_leader(drill, incident, leader).await;
    write(drill, client, deadline).await?;
    keep_writing(drill, incident).await?;

    for host in 0..drill.voters {
        world.disk_latency(host).fast();
    }
    drill.require_healing().await?;
    for _ in 0..60 {
        write(drill, client, soon()).await?;
        sleep(POLL).await;
    }
    let leader = world.wait_leader().await;
    world.crash(leader).await;
    let deadline = Instant::now() + HEALTHY_FAILOVER_TIME;
    let written = write(drill, (leader + 1) % drill.voters, deadline).await;
    written.map_err(|violation| format!("{violation}, although the disks have recovered"))
}

/// Writes for a while. Leadership may move once, and only to a healthy disk.
async fn keep_writing(drill: &mut Drill<'_>, incident: Incident) -> Checked {
    let term = drill.newest_term();
    let limit = match incident.spared {
        Some(_) => incident.failover_time(),
        None => WRITE_SYNCS * incident.sync_max,
    };
    for _ in 0..8 {
        let host = drill.pick(&drill.world.running_hosts());
        let is_serving = drill.node(host).status().standing.quorum;
        let limit = if is_serving {
            limit
        } else {
            incident.failover_time()
        };
        write(drill, host, Instant::now() + limit).await?;
    }
    let elections = drill.newest_term() - term;
    ensure(elections <= u64::from(incident.spared.is_some()), || {
        format!("leader_stability: there were {elections} elections")
    })
}

async fn change_leader(drill: &Drill<'_>, incident: Incident, leader: usize) {
    let world = drill.world;
    match incident.change {
        // The next write shows whether it did harm.
        Change::Transfer => drop(drill.node(leader).transfer_leader(None, soon()).await),
        Change::Stop => {
            let deadline = Instant::now() + 5 * incident.sync_max;
            drill.node(leader).stop(deadline).await;
            world.kill(leader).await;
        }
        Change::Kill => world.kill(leader).await,
        Change::Restart => {
            world.kill(leader).await;
            sleep(5 * POLL).await;
            incident.start(drill, leader).await;
        }
        Change::PowerLoss => world.crash(leader).await,
        Change::Pause => {
            let generation = world.generation(leader);
            world.pause(leader);
            sleep(30 * POLL).await;
            world.resume(leader, generation);
        }
        Change::RestartAll => {
            (0..drill.voters).for_each(|host| world.kill_now(host));
            sleep(5 * POLL).await;
            for host in 0..drill.voters {
                incident.start(drill, host).await;
            }
        }
    }
}

/// Writes a new key, and repeats that while its outcome is unknown.
async fn write(drill: &mut Drill<'_>, host: usize, deadline: Instant) -> Checked {
    let (node, started_at) = (drill.node(host), Instant::now());
    let key = format!("k{}", drill.expected.len());
    // The interrupted write has this key and value, whether or not it was applied.
    let key = if drill.expected.is_empty() { "k" } else { &key };
    while let Err(error) = write_by(&node, key, "v", deadline).await {
        ensure(Instant::now() < deadline, || {
            let waited = started_at.elapsed();
            format!("progress: no write through host {host} succeeded in {waited:?}: {error}")
        })?;
        sleep(POLL).await;
    }
    let pair = (Bytes::from(key.to_owned()), Bytes::from("v"));
    drill.expected.extend([pair]);
    Ok(())
}
