//! Something is slow or half broken, while a healthy majority has the capacity for the load.
//!
//! Every client must then be served at close to its rate, and the leader must stay. A run has two
//! phases: the condition alone, and after a change of the leader.

use std::time::Duration;

use hstore_core::id::Revision;
use rand::RngExt;
use tokio::time::{Instant, sleep, sleep_until};

use super::open_loop::Client;
use super::{Checked, Script, ensure};
use crate::tail::Tail;
use crate::world::soon;

/// The time in which a leader that cannot commit must have given way.
const GIVE_WAY_TIME: Duration = Duration::from_secs(5);

/// The time after a change of the leader, whose first successor may have to give way.
const CHANGE_TIME: Duration = Duration::from_secs(9);

/// Longer than the interval at which the write window measures its baseline.
const CHECKED_TIME: Duration = Duration::from_secs(11);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    UnevenSyncs(Tail),
    UnevenDelays(Tail),
    SlowConnections(Duration),
    /// The links of one host lose large packets.
    WrongMtu {
        host: usize,
        path: Path,
        has_tls: bool,
    },
    /// All links do, so only reads can be served.
    WrongMtuEverywhere,
    SmallMember {
        host: usize,
        index_bytes_max: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    Outbound,
    Inbound,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderChange {
    Transfer,
    Restart,
    Kill,
}

#[derive(Clone, Copy, Debug)]
struct Incident {
    condition: Condition,
    change: LeaderChange,
    /// The delay of every link in each direction. With a long one, followers commit.
    latency: Duration,
}

impl Incident {
    /// Host 0 leads at first. Only it and host 1 are ever faulty.
    fn choose(script: &mut Script<'_>) -> Incident {
        let ms = Duration::from_millis;
        let spikes = |percent, delay| Tail::Spikes {
            percent,
            delay: ms(delay),
        };
        let exponential = |mean| Tail::Exponential(ms(mean));
        let host = script.pick(&[0, 0, 1]);
        let condition = match script.rng.random_range(0..12) {
            0..3 => Condition::UnevenSyncs(script.pick(&[
                exponential(20),
                exponential(50),
                spikes(50, 100),
                spikes(20, 100),
                spikes(3, 300),
            ])),
            3..5 => Condition::UnevenDelays(script.pick(&[
                exponential(10),
                exponential(25),
                spikes(20, 65),
            ])),
            5 => Condition::SlowConnections(ms(script.pick(&[300, 1_200, 2_200]))),
            6..9 => Condition::WrongMtu {
                host,
                path: script.pick(&[Path::Outbound, Path::Inbound, Path::Both]),
                has_tls: script.rng.random(),
            },
            9 => Condition::WrongMtuEverywhere,
            _ => Condition::SmallMember {
                host,
                index_bytes_max: script.pick(&[20_000, 100_000]),
            },
        };
        Incident {
            condition,
            change: script.pick(&[
                LeaderChange::Transfer,
                LeaderChange::Restart,
                LeaderChange::Kill,
            ]),
            latency: ms(script.pick(&[0, 0, 10])),
        }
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
    let condition = incident.condition;
    world.cluster(script.voters).await;
    for (from, to) in links(script) {
        world
            .net
            .set_latency(world.address(from), world.address(to), incident.latency);
    }
    if let Condition::SmallMember {
        host,
        index_bytes_max,
    } = condition
    {
        restart_with_less_memory(script, host, index_bytes_max).await?;
    }
    let started_at = Instant::now() + Duration::from_secs(3);
    let period = |from: Instant| from..from + CHECKED_TIME;
    let alone = period(started_at + GIVE_WAY_TIME);
    // The last requests of the first phase must not meet the change.
    let changed_at = alone.end + Duration::from_secs(2);
    let changed = period(changed_at + CHANGE_TIME);
    let clients =
        clients(script, condition).map(|it| (it, tokio::spawn(it.run(world.clone(), changed.end))));
    sleep_until(started_at).await;
    let term = script.newest_term();
    impose(script, condition);
    sleep_until(alone.start).await;
    // Only a leader with faulty links has to go at first.
    let is_leader_faulty = matches!(condition, Condition::WrongMtu { host: 0, .. });
    let term = if is_leader_faulty {
        script.newest_term()
    } else {
        term
    };
    sleep_until(alone.end).await;
    let mut elections = script.newest_term() - term;
    sleep_until(changed_at).await;
    change_leader(script, incident).await;
    sleep_until(changed.start).await;
    let term = script.newest_term();
    sleep_until(changed.end).await;
    elections += script.newest_term() - term;
    for (client, running) in clients {
        let results = running.await.expect("a client does not panic");
        let can_read = client.value_bytes.is_none() && has_committed_entries(script, client.host);
        if condition != Condition::WrongMtuEverywhere || can_read {
            results.check(&alone)?;
            results
                .check(&changed)
                .map_err(|it| format!("{it} after the change"))?;
        }
    }
    // A small member hands over once, when its index has grown beyond its budget.
    let expected = u64::from(matches!(condition, Condition::SmallMember { .. }));
    ensure(elections <= expected, || {
        format!("leader_stability: there were {elections} elections")
    })?;
    let compacted = script.node(2).status().store.compacted;
    ensure(compacted == Revision(0), || {
        format!("history_retention: compacted up to {compacted}")
    })
}

/// Returns the clients, on a host that is not faulty.
fn clients(script: &mut Script<'_>, condition: Condition) -> [Client; 3] {
    let host = match condition {
        Condition::WrongMtu { .. } | Condition::SmallMember { .. } => 2,
        _ => script.pick(&[0, 2]),
    };
    // Only the write window needs a load that would fill it.
    let value_bytes = match condition {
        Condition::UnevenSyncs(_) | Condition::UnevenDelays(_) => 40_000,
        _ => script.pick(&[2_000, 2_000, 40_000]),
    };
    [
        ("heavy", 50, Some(value_bytes)),
        ("light", 2, Some(8)),
        ("reader", 10, None),
    ]
    .map(|(name, per_second, value_bytes)| Client {
        name,
        host,
        per_second,
        value_bytes,
    })
}

fn links(script: &Script<'_>) -> impl Iterator<Item = (usize, usize)> + use<> {
    let voters = script.voters;
    (0..voters).flat_map(move |from| (0..voters).map(move |to| (from, to)))
}

async fn restart_with_less_memory(
    script: &Script<'_>,
    host: usize,
    index_bytes_max: usize,
) -> Checked {
    let world = script.world;
    script.stop(host).await;
    world.shrink_memory(host, index_bytes_max);
    world.start(host).await;
    world.settle().await;
    let moved = script
        .node(2)
        .transfer_leader(Some(world.id(0)), soon())
        .await;
    moved
        .map(drop)
        .map_err(|error| format!("availability: a transfer failed: {error}"))
}

fn impose(script: &Script<'_>, condition: Condition) {
    let world = script.world;
    let net = &script.world.net;
    let drop_large = |(from, to)| net.drop_large_frames(&world.address(from), &world.address(to));
    match condition {
        Condition::UnevenSyncs(tail) => {
            (0..script.voters).for_each(|it| world.disk_latency(it).add_tail(tail));
        }
        Condition::UnevenDelays(tail) => net.add_delay_tail(tail),
        Condition::SlowConnections(delay) => net.delay_connections(delay),
        Condition::WrongMtu {
            host,
            path,
            has_tls,
        } => {
            let is_affected = |&(from, to): &(usize, usize)| {
                from == host && path != Path::Inbound || to == host && path != Path::Outbound
            };
            links(script).filter(is_affected).for_each(drop_large);
            if has_tls {
                net.use_large_handshakes();
            }
        }
        Condition::WrongMtuEverywhere => links(script).for_each(drop_large),
        Condition::SmallMember { .. } => {}
    }
}

async fn change_leader(script: &Script<'_>, incident: Incident) {
    let world = script.world;
    // No new leader could commit the entries that it inherits, which it must do before a read.
    if incident.condition == Condition::WrongMtuEverywhere {
        return;
    }
    let leader = world.wait_leader().await;
    match incident.change {
        LeaderChange::Transfer => {
            // The progress of the clients shows whether it did harm.
            let deadline = Instant::now() + GIVE_WAY_TIME;
            return drop(script.node(leader).transfer_leader(None, deadline).await);
        }
        LeaderChange::Restart => script.stop(leader).await,
        LeaderChange::Kill => world.kill(leader).await,
    }
    sleep(Duration::from_millis(500)).await;
    world.start(leader).await;
    if let Condition::UnevenSyncs(tail) = incident.condition {
        world.disk_latency(leader).add_tail(tail);
    }
}

/// Returns false if a host lacks an entry that the others had committed when its links broke.
fn has_committed_entries(script: &Script<'_>, host: usize) -> bool {
    let last = script.node(host).status().last;
    let nodes = script.world.running();
    let mut committed = nodes.iter().filter_map(|it| it.status().committed);
    committed.all(|id| Some(id.index) <= last)
}
