//! Incidents in which all but one of the conditions for a follower's commit hold (ADR 0037).
//!
//! Most end with a leader that lacks the entries. Whatever the follower has acknowledged or served
//! must be visible to every later linearizable read.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use hstore_node::{Consistency, Node, Role, WatchRequest};
use hstore_workload::kv;
use tokio::time::{Instant, sleep};

use super::{Checked, POLL, Script, ensure};
use crate::net::{LinkSpec, Rule};
use crate::world::{World, read_all, soon};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const THIRD: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Incident {
    /// This host's disk stalls and then loses power.
    Unsynced(usize),
    /// The leader reaches only the follower, which is one of this many voters, or a learner.
    Minority { voters: usize, is_learner: bool },
    /// The leader hears from the follower late, and confirms reads with the third voter.
    LateAcknowledgment,
    /// The leader replicates the entries of its previous term, and fails before its new one.
    EarlierTerm,
    /// The leader does not hear from the follower, and its entries do not reach the third voter.
    StalledLeader,
}

const INCIDENTS: [Incident; 7] = [
    Incident::EarlierTerm,
    Incident::Unsynced(LEADER),
    Incident::Unsynced(FOLLOWER),
    Incident::Minority {
        voters: 5,
        is_learner: false,
    },
    Incident::Minority {
        voters: 4,
        is_learner: true,
    },
    Incident::LateAcknowledgment,
    Incident::StalledLeader,
];

pub(super) async fn run(script: &mut Script<'_>, seed: u64) -> Checked {
    let world = script.world;
    let incident = INCIDENTS[seed as usize % INCIDENTS.len()];
    world.trace.record(&format!("{incident:?}"));
    let (voters, is_learner) = match incident {
        Incident::Minority { voters, is_learner } => (voters, is_learner),
        _ => (script.voters, false),
    };
    let nodes = world.cluster(voters).await;
    if is_learner {
        let changes = vec![SettingChange::set(
            Some(world.id(FOLLOWER)),
            SettingValue::Type(NodeType::Learner),
        )];
        let demoted = nodes[LEADER]
            .change_settings(
                &Principal::Node,
                ChangeSettings {
                    expected: None,
                    changes,
                },
                soon(),
            )
            .await;
        demoted.map_err(|error| format!("availability: cannot demote: {error}"))?;
    }
    world.make_unequal();
    // The follower then waits for the results of a former leader.
    nodes[FOLLOWER].set_adaptive_failover(false);
    sleep(Duration::from_secs(2)).await;
    // A watch makes a follower ask for announcements even if it forwards nothing.
    let mut watches: Vec<_> = nodes.iter().flat_map(Node::watch).collect();
    for stream in &mut watches {
        stream.create(WatchRequest::new(KeyRange::One("unused".into())));
    }
    script.fill(3, 1).await?;
    sleep(2 * POLL).await;

    let visible = if incident == Incident::EarlierTerm {
        replace_earlier_term(world, &nodes).await?
    } else if incident == Incident::StalledLeader {
        read_at_stalled_leader(world, &nodes).await?
    } else {
        let writes = (0..4).map(|number| write_and_read(world, &nodes[FOLLOWER], number));
        let (acknowledged, served) =
            futures::try_join!(try_join_all(writes), inject(script, incident))?;
        acknowledged.into_iter().flatten().chain(served).collect()
    };
    world.net.heal();
    sleep(Duration::from_secs(3)).await;
    let stored = read_all(&script.node(world.wait_leader().await)).await;
    let lost: Vec<_> = visible
        .iter()
        .filter(|key| !stored.contains_key(*key))
        .collect();
    ensure(lost.is_empty(), || {
        format!("acknowledged_data: {incident:?} lost {lost:?}")
    })?;
    script.expected = stored.into_iter().chain(script.expected.clone()).collect();
    script.require_healing().await
}

/// Runs an incident beside the follower's writes, and returns the keys that the follower served.
async fn inject(script: &mut Script<'_>, incident: Incident) -> Checked<BTreeSet<Bytes>> {
    let world = script.world;
    if incident == Incident::LateAcknowledgment {
        world
            .net
            .set_latency(world.address(FOLLOWER), world.address(LEADER), 2 * POLL);
        world.disk_latency(THIRD).stall();
        sleep(8 * POLL).await;
        world.disk_latency(THIRD).resume();
        return Ok(BTreeSet::new());
    }
    partition(world, &[LEADER, FOLLOWER]);
    if let Incident::Unsynced(host) = incident {
        world.disk_latency(host).stall();
    }
    sleep(3 * POLL).await;
    let served = keys(&script.node(FOLLOWER), Consistency::Serializable).await;
    let mut minority = vec![LEADER, FOLLOWER];
    if let Incident::Unsynced(host) = incident {
        minority.retain(|other| *other != host);
        world.crash(host).await;
        // Unlike a cut, this lets the new leader's entries arrive together with its first heartbeat.
        world.net.heal();
        for (from, to) in [host, THIRD]
            .into_iter()
            .flat_map(|it| [(it, minority[0]), (minority[0], it)])
        {
            world.net.add_rule(Rule::Clog {
                from: world.address(from),
                to: world.address(to),
            });
        }
        world.start(host).await;
    }
    // Other writes take the indexes of the discarded ones.
    let successor = script.node(next_leader(world, &minority).await?);
    for _ in 0..4 {
        put(&successor, "other".into(), 1, soon()).await;
    }
    world.net.heal();
    Ok(served.unwrap_or_default())
}

/// Returns the keys that the follower served.
async fn read_at_stalled_leader(world: &World, nodes: &[Node]) -> Checked<BTreeSet<Bytes>> {
    let [leader, follower, third] = [LEADER, FOLLOWER, THIRD].map(|it| world.address(it));
    world.net.drop_large_frames(&leader, &third);
    world.net.add_rule(Rule::Clog {
        from: follower,
        to: leader,
    });
    put(
        &nodes[LEADER],
        "large".into(),
        2_000,
        Instant::now() + 12 * POLL,
    )
    .await;
    let served = keys(&nodes[FOLLOWER], Consistency::Serializable)
        .await
        .unwrap_or_default();
    let read = keys(&nodes[LEADER], Consistency::Linearizable).await;
    ensure(read.is_none_or(|keys| keys.is_superset(&served)), || {
        "acknowledged_data: a read misses an entry that the follower has served".to_owned()
    })?;
    Ok(served)
}

/// Figure 3.7 of Ongaro's thesis. Returns the keys that the follower served.
async fn replace_earlier_term(world: &World, nodes: &[Node]) -> Checked<BTreeSet<Bytes>> {
    partition(world, &[LEADER]);
    // Each of these needs an append of its own.
    let write = |number| {
        put(
            &nodes[LEADER],
            format!("large{number}").into(),
            600_000,
            Instant::now() + POLL,
        )
    };
    join_all((0..3).map(write)).await;
    let rival = next_leader(world, &[LEADER]).await?;
    let other = FOLLOWER + THIRD - rival;
    let before = nodes[FOLLOWER + THIRD - rival].status().last;
    world
        .net
        .cut(&world.address(rival), &[&world.address(other)]);
    sleep(Duration::from_secs(3)).await;

    partition(world, &[rival]);
    let link = LinkSpec {
        bytes_per_second: 1_000_000,
        queue: POLL,
        round_trip: POLL / 10,
        loss_percent: 0,
    };
    world.net.set_link(&world.address(other), link);
    poll("the follower gets an entry", || {
        (nodes[other].status().last > before).then_some(())
    })
    .await?;
    sleep(2 * POLL).await;
    let served = keys(&nodes[other], Consistency::Serializable).await;
    world.net.blackhole(&world.address(LEADER));
    partition(world, &[LEADER]);
    next_leader(world, &[LEADER]).await?;
    sleep(5 * POLL).await;
    Ok(served.unwrap_or_default())
}

/// Writes a key at the follower, then reads it on every node. Returns it if it was acknowledged.
async fn write_and_read(world: &World, follower: &Node, number: u32) -> Checked<Option<Bytes>> {
    sleep((number + 1) * POLL / 5).await;
    let key = Bytes::from(format!("forwarded{number}"));
    if !put(follower, key.clone(), 1, Instant::now() + 60 * POLL).await {
        return Ok(None);
    }
    let nodes = world.running();
    let reads = join_all(
        nodes
            .iter()
            .map(|node| keys(node, Consistency::Linearizable)),
    )
    .await;
    ensure(
        reads.iter().flatten().all(|keys| keys.contains(&key)),
        || format!("acknowledged_data: a read misses {key:?}"),
    )?;
    Ok(Some(key))
}

async fn put(node: &Node, key: Bytes, bytes: usize, deadline: Instant) -> bool {
    let command = Command::Put(kv::put(key, Bytes::from(vec![b'v'; bytes])));
    let written = node.submit(
        Proposal {
            request: None,
            principal: Principal::Node,
            command,
        },
        deadline,
    );
    written
        .await
        .is_ok_and(|(_header, outcome)| outcome.result.is_ok())
}

async fn keys(node: &Node, consistency: Consistency) -> Option<BTreeSet<Bytes>> {
    let all = Range::new(KeyRange::all());
    let deadline = Instant::now() + 10 * POLL;
    let (_header, found) = node
        .range(&Principal::Node, all, consistency, deadline)
        .await
        .ok()?;
    Some(found.ok()?.records.into_iter().map(|it| it.key).collect())
}

/// Replaces all network faults with a partition between `hosts` and the others.
fn partition(world: &World, hosts: &[usize]) {
    world.net.heal();
    for other in (0..world.host_count()).filter(|it| !hosts.contains(it)) {
        for host in hosts {
            world
                .net
                .cut(&world.address(*host), &[&world.address(other)]);
        }
    }
}

async fn next_leader(world: &World, excluded: &[usize]) -> Checked<usize> {
    let leads = |host: &usize| {
        world
            .node(*host)
            .is_some_and(|it| it.status().leader_state.role == Role::Leader)
    };
    poll("the majority elects a leader", || {
        (0..world.host_count())
            .filter(|it| !excluded.contains(it))
            .find(leads)
    })
    .await
}

/// Notices an event before the messages that it causes arrive.
async fn poll<T>(event: &str, condition: impl Fn() -> Option<T>) -> Checked<T> {
    for _ in 0..30_000 {
        if let Some(value) = condition() {
            return Ok(value);
        }
        sleep(Duration::from_millis(1)).await;
    }
    Err(format!("availability: timed out waiting until {event}"))
}
