//! Every sync of a majority is slow, as on throttled volumes, and the leader changes.
//!
//! A write must succeed within a number of syncs, and the leader must then stay. Once the disks
//! have recovered, a failover must be as fast as before.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{Checked, POLL, Script, ensure};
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
    fn choose(script: &mut Script<'_>) -> Incident {
        let sync_max = Duration::from_millis(script.rng.random_range(300..=3_300).min(3_000));
        let spared = script.rng.random_range(0..script.voters);
        Incident {
            voters: script.voters,
            sync_min: sync_max / script.pick(&[1, 2]),
            sync_max,
            spared: script.pick(&[None, None, Some(spared)]),
            is_idle: script.rng.random_ratio(1, 3),
            change: script.pick(&[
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

    /// Returns whether the voters are too many to probe each other.
    fn backs_off(self) -> bool {
        self.voters > 9
    }

    fn failover_time(self) -> Duration {
        let syncs = if self.backs_off() {
            BACKOFF_SYNCS
        } else {
            FAILOVER_SYNCS
        };
        DETECTION_TIME + syncs * self.sync_max
    }

    fn slow_down(self, script: &Script<'_>, host: usize) {
        if self.spared != Some(host) {
            let latency = script.world.disk_latency(host);
            latency.slow_syncs(self.sync_min, self.sync_max);
        }
    }

    async fn start(self, script: &Script<'_>, host: usize) {
        script.world.start(host).await;
        self.slow_down(script, host);
    }
}

pub(super) async fn run(script: &mut Script<'_>) -> Checked {
    let incident = Incident::choose(script);
    script.world.trace.record(&format!("{incident:?}"));
    let result = observe(script, incident).await;
    result.map_err(|violation| format!("{violation}: {incident:?}"))
}

async fn observe(script: &mut Script<'_>, incident: Incident) -> Checked {
    let world = script.world;
    world.cluster(script.voters).await;
    sleep(20 * POLL + POLL * script.rng.random_range(0..100) / 50).await;
    (0..script.voters).for_each(|host| incident.slow_down(script, host));
    if !incident.is_idle {
        keep_writing(script, incident).await?;
    }
    let leader = world.wait_leader().await;
    let client = (leader + script.rng.random_range(1..script.voters)) % script.voters;
    if !incident.is_idle {
        // The change interrupts a sync.
        let node = script.node(leader);
        tokio::spawn(async move { write_by(&node, "k", "v", soon()).await });
        sleep(incident.sync_max * script.rng.random_range(0..100) / 100).await;
    }
    let started_at = change_leader(script, incident, leader).await;
    let deadline = started_at + incident.failover_time();
    write(script, client, deadline).await?;
    keep_writing(script, incident).await?;

    for host in 0..script.voters {
        world.disk_latency(host).fast();
    }
    script.require_healing().await?;
    for _ in 0..60 {
        write(script, client, soon()).await?;
        sleep(POLL).await;
    }
    let leader = world.wait_leader().await;
    world.crash(leader).await;
    let deadline = Instant::now() + HEALTHY_FAILOVER_TIME;
    let written = write(script, (leader + 1) % script.voters, deadline).await;
    written.map_err(|violation| format!("{violation}, although the disks have recovered"))
}

/// Writes for a while. Leadership may move once, and only to a healthy disk.
async fn keep_writing(script: &mut Script<'_>, incident: Incident) -> Checked {
    let term = script.newest_term();
    let mut serving_terms = BTreeSet::from([term]);
    let limit = match incident.spared {
        Some(_) => incident.failover_time(),
        None => WRITE_SYNCS * incident.sync_max,
    };
    for _ in 0..8 {
        let host = script.pick(&script.world.running_hosts());
        let is_serving = script.node(host).status().leader_state.quorum;
        let limit = if is_serving {
            limit
        } else {
            incident.failover_time()
        };
        write(script, host, Instant::now() + limit).await?;
        serving_terms.insert(script.newest_term());
    }
    // A timer that backs off needs failed elections to grow.
    let elections = if incident.backs_off() {
        serving_terms.len() as u64 - 1
    } else {
        script.newest_term() - term
    };
    ensure(elections <= u64::from(incident.spared.is_some()), || {
        format!("leader_stability: there were {elections} elections")
    })
}

/// Returns the time from which the failover counts.
async fn change_leader(script: &Script<'_>, incident: Incident, leader: usize) -> Instant {
    let world = script.world;
    let started_at = Instant::now();
    match incident.change {
        Change::Transfer => {
            let term = script.newest_term();
            let _may_be_refused = script.node(leader).transfer_leader(None, soon()).await;
            // A leader that finds no successor with a healthy disk stays.
            if script.newest_term() == term {
                return Instant::now();
            }
        }
        Change::Stop => {
            let deadline = Instant::now() + 5 * incident.sync_max;
            script.node(leader).stop(deadline).await;
            world.kill(leader).await;
        }
        Change::Kill => world.kill(leader).await,
        Change::Restart => {
            world.kill(leader).await;
            sleep(5 * POLL).await;
            incident.start(script, leader).await;
        }
        Change::PowerLoss => world.crash(leader).await,
        Change::Pause => {
            let generation = world.generation(leader);
            world.pause(leader);
            sleep(30 * POLL).await;
            world.resume(leader, generation);
        }
        Change::RestartAll => {
            (0..script.voters).for_each(|host| world.kill_now(host));
            sleep(5 * POLL).await;
            for host in 0..script.voters {
                incident.start(script, host).await;
            }
        }
    }
    started_at
}

/// Writes a new key, and repeats that while its outcome is unknown.
async fn write(script: &mut Script<'_>, host: usize, deadline: Instant) -> Checked {
    let node = script.node(host);
    let started_at = Instant::now();
    let key = format!("k{}", script.expected.len());
    // The interrupted write has this key and value, whether or not it was applied.
    let key = if script.expected.is_empty() {
        "k"
    } else {
        &key
    };
    while let Err(error) = write_by(&node, key, "v", deadline).await {
        ensure(Instant::now() < deadline, || {
            let waited = started_at.elapsed();
            format!("progress: no write through host {host} succeeded in {waited:?}: {error}")
        })?;
        sleep(POLL).await;
    }
    let pair = (Bytes::from(key.to_owned()), Bytes::from("v"));
    script.expected.extend([pair]);
    Ok(())
}
