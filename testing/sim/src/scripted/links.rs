//! A returning or joining member catches up over a slow link, while the others accept writes.

use std::time::Duration;

use hstore_core::id::Revision;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{Checked, POLL, Script, ensure};
use crate::net::LinkSpec;
use crate::world::soon;

/// The time for the member to be noticed and to apply its data. A transfer also gets
/// `START_ROUND_TRIPS` to reach its full rate, as TCP needs them.
const START_TIME: Duration = Duration::from_millis(1500);
const START_ROUND_TRIPS: u32 = 14;

/// The time for the transport to notice a connection that has failed silently.
const RECONNECT_TIME: Duration = Duration::from_secs(7);

/// The slowest write of a majority that does not need the member.
const WRITE_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Member {
    Joining,
    Replica,
    Returning,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Log,
    Snapshot,
    /// The connection fails halfway, when the leader has a newer snapshot.
    InterruptedSnapshot,
}

#[derive(Debug)]
struct Transfer {
    link: LinkSpec,
    member: Member,
    source: Source,
    backlog_bytes: u64,
    value_bytes_max: usize,
}

impl Transfer {
    fn choose(script: &mut Script<'_>) -> Transfer {
        let link = LinkSpec {
            bytes_per_second: script.pick(&[1, 1, 4, 10, 50, 1000]) * 125_000,
            queue: Duration::from_millis(script.pick(&[20, 200, 3_000])),
            round_trip: Duration::from_millis(script.pick(&[0, 20, 200])),
            loss_percent: script.pick(&[0, 1]),
        };
        Transfer {
            link,
            member: if script.voters >= 3 && script.rng.random() {
                Member::Returning
            } else {
                script.pick(&[Member::Joining, Member::Replica])
            },
            source: script.pick(&[
                Source::Log,
                Source::Log,
                Source::Snapshot,
                Source::InterruptedSnapshot,
            ]),
            backlog_bytes: (30 * link.bytes_per_second).min(8 << 20),
            value_bytes_max: script.pick(&[30_000, 1_400_000]),
        }
    }

    /// Returns the time that the backlog takes at 80% of the bandwidth.
    fn time_max(&self) -> Duration {
        let start = START_TIME + START_ROUND_TRIPS * self.link.round_trip;
        let overhead = match self.source {
            Source::Log | Source::Snapshot => start,
            Source::InterruptedSnapshot => 2 * start + RECONNECT_TIME,
        };
        overhead + self.link.time_for(self.backlog_bytes) * 5 / 4
    }
}

pub(super) async fn run(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    let transfer = Transfer::choose(script);
    world.trace.record(&format!("{transfer:?}"));
    if transfer.source != Source::Log {
        world.configure(|config| {
            config.snapshot_log_bytes_min = 1024;
            config.log_keep_bytes_max = 64 * 1024;
        });
    }
    let leader = world.cluster(script.voters).await.swap_remove(0);
    let host = if transfer.member == Member::Returning {
        script.stop(1).await;
        if script.voters == 5 {
            script.stop(4).await;
        }
        1
    } else {
        world.add_host()
    };
    script
        .fill(transfer.backlog_bytes as usize, transfer.value_bytes_max)
        .await?;
    sleep(Duration::from_secs(3)).await;
    let target = leader.status().store.revision;
    let term = leader.status().leader_state.term;
    world.net.set_link(&world.address(host), transfer.link);
    if transfer.member == Member::Replica {
        world.make_replica(host);
    }
    if transfer.member == Member::Returning {
        world.start(host).await;
    } else {
        script.start_new(host, &leader).await?;
        let world = world.clone();
        let leader = leader.clone();
        let deadline = soon() + transfer.time_max();
        tokio::spawn(async move { world.add_member(host, &leader, deadline).await });
    }
    let result = observe(script, &transfer, host, target).await;
    result.map_err(|violation| format!("{violation}: {transfer:?}"))?;
    ensure(leader.status().leader_state.term == term, || {
        format!("leader_stability: there was an election: {transfer:?}")
    })?;
    script.require_healing().await
}

/// Checks the transfer until the member on `host` has reached the revision `target`.
async fn observe(
    script: &mut Script<'_>,
    transfer: &Transfer,
    host: usize,
    target: Revision,
) -> Checked {
    let world = script.world;
    let leader = script.node(0);
    let member = script.node(host);
    let is_behind = || member.status().store.revision < target;
    let started_at = Instant::now();
    let backlog = transfer.backlog_bytes;
    let mut must_interrupt = transfer.source == Source::InterruptedSnapshot;
    let mut bytes_max = backlog * 6 / 5;
    while is_behind() {
        let elapsed = started_at.elapsed();
        let sent = world.net.link_bytes();
        ensure(elapsed < transfer.time_max(), || {
            format!("catch_up_rate: still behind after {elapsed:?} and {sent} bytes")
        })?;
        ensure(sent <= bytes_max, || {
            format!("catch_up_bytes: {sent} bytes were sent")
        })?;
        if must_interrupt && sent > backlog / 2 {
            must_interrupt = false;
            world.net.blackhole(&world.address(host));
            // The bytes in flight are lost.
            bytes_max += sent.saturating_sub(member.snapshot_progress());
        }
        let is_counted = match transfer.member {
            Member::Returning => {
                leader
                    .may_stop(&[world.id(2)], Instant::now() + 5 * POLL)
                    .await
                    == Ok(true)
            }
            Member::Joining | Member::Replica => leader
                .status()
                .leader_state
                .membership
                .is_voter(world.id(host)),
        };
        ensure(!is_counted || !is_behind(), || {
            "caught_up: the quorum relies on a member that is behind".to_owned()
        })?;
        let written_at = Instant::now();
        script.write(8).await?;
        ensure(
            written_at.elapsed() < WRITE_TIME_MAX || !is_behind(),
            || format!("write_latency: a write took {:?}", written_at.elapsed()),
        )?;
        sleep(2 * POLL).await;
    }
    let elapsed = started_at.elapsed();
    let sent = world.net.link_bytes();
    world
        .trace
        .record(&format!("caught up after {elapsed:?} and {sent} bytes"));
    Ok(())
}
