//! Wall clocks step and are skewed, while leaders change and hosts restart.
//!
//! The oracle knows the true time of every write. While only a minority of the clocks is wrong, every
//! time selects its revision. With any clocks, a time selects its revision or is refused, and the
//! times after a correction work again.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::clock_history::TimeQuery;
use hstore_core::id::Revision;
use hstore_node::{Node, Selection, TimeRefusal};
use rand::RngExt;
use tokio::time::sleep;

use super::{Checked, Drill, ensure};
use crate::world::soon;

const ROUNDS: usize = 14;

/// The time in which the voters notice a step, and the leader logs it.
const NOTICE_TIME: Duration = Duration::from_secs(2);

/// The distance of a queried time from every write. It exceeds the error of a probe.
const MARGIN: Duration = Duration::from_millis(300);

const SKEWS_S: [i64; 9] = [0, 0, 0, 40, -40, -120, 7200, -18_000, 63_000_000];

/// A time at which a revision was current.
#[derive(Clone, Copy, Debug)]
struct Moment {
    true_ms: u64,
    revision: Revision,
}

pub(super) async fn run(drill: &mut Drill<'_>) -> Checked {
    let (world, voters) = (drill.world, drill.voters);
    world.cluster(voters).await;
    sleep(NOTICE_TIME).await;
    let is_minority = voters >= 3 && drill.rng.random();
    let faulty = if is_minority { voters / 2 } else { voters };
    let mut moments = vec![write(drill).await?];
    for _ in 0..ROUNDS {
        disturb(drill, faulty, !is_minority).await;
        for _ in 0..drill.rng.random_range(0..3) {
            moments.push(write(drill).await?);
        }
        let (moment, host) = (drill.pick(&moments), drill.rng.random_range(0..voters));
        if is_minority {
            check(drill, host, moment, true).await?;
        }
        check_compaction(drill, host, &moments).await?;
    }
    for host in 0..voters {
        world.clock(host).set_skew(0);
    }
    sleep(NOTICE_TIME).await;
    for &moment in &moments {
        let host = drill.rng.random_range(0..voters);
        check(drill, host, moment, is_minority).await?;
    }
    // By then, no time has been shown twice.
    sleep(Duration::from_secs(45)).await;
    let recovered = write(drill).await?;
    write(drill).await?;
    check(drill, 0, recovered, true).await
}

/// Applies one fault to the first `faulty` hosts, or changes the leader.
async fn disturb(drill: &mut Drill<'_>, faulty: usize, may_affect_all: bool) {
    let (world, host) = (drill.world, drill.rng.random_range(0..faulty));
    let is_for_all = may_affect_all && drill.rng.random();
    let hosts = if is_for_all {
        0..faulty
    } else {
        host..host + 1
    };
    let skew_ms = 1000 * drill.pick(&SKEWS_S);
    match drill.rng.random_range(0..6) {
        0..3 => {
            world
                .trace
                .record(&format!("clocks {hosts:?}: {skew_ms} ms"));
            hosts.for_each(|host| world.clock(host).set_skew(skew_ms));
            // A wrong minority must have no effect even before anyone has noticed it.
            if !may_affect_all {
                return;
            }
        }
        3 | 4 => {
            world.trace.record(&format!("leader {host}"));
            world.prefer_leader(host).await;
        }
        _ => {
            world.trace.record(&format!("restart {hosts:?}"));
            for host in hosts.clone() {
                world.kill(host).await;
            }
            sleep(Duration::from_secs(drill.pick(&[0, 3, 20]))).await;
            // A step while the whole cluster is down cannot be told from downtime.
            if !may_affect_all {
                world.clock(host).set_skew(skew_ms);
            }
            for host in hosts {
                world.start(host).await;
            }
            world.wait_leader().await;
        }
    }
    sleep(NOTICE_TIME).await;
}

async fn write(drill: &mut Drill<'_>) -> Checked<Moment> {
    drill.write(8).await?;
    let leader = drill.node(drill.world.wait_leader().await);
    let revision = leader.status().store.revision;
    sleep(MARGIN).await;
    let true_ms = drill.world.clock(0).true_ms();
    sleep(MARGIN).await;
    Ok(Moment { true_ms, revision })
}

async fn select(
    node: &Node,
    query: TimeQuery,
    is_for_compaction: bool,
) -> Checked<Result<Selection, TimeRefusal>> {
    let found = async {
        node.caught_up(soon()).await?;
        node.revision_at(&Principal::Node, query, is_for_compaction, soon())
            .await
    };
    let found = found.await;
    found.map_err(|error| format!("availability: no search by time: {error}"))
}

/// Returns the query for a true time, as a client with a right clock states it as an age.
fn as_age(drill: &Drill<'_>, node: &Node, true_ms: u64) -> TimeQuery {
    let age_ms = drill.world.clock(0).true_ms() - true_ms;
    TimeQuery {
        time_ms: node.cluster_time().now_ms().saturating_sub(age_ms),
        is_age: true,
    }
}

async fn check(drill: &Drill<'_>, host: usize, moment: Moment, must_select: bool) -> Checked {
    let node = drill.node(host);
    let absolute = TimeQuery {
        time_ms: moment.true_ms,
        is_age: false,
    };
    for query in [absolute, as_age(drill, &node, moment.true_ms)] {
        let found = select(&node, query, false).await?;
        let is_right = found.map_or(!must_select, |it| it.revision == moment.revision);
        ensure(is_right, || {
            format!("selection_by_time: host {host} gives {found:?} for {query:?} at {moment:?}")
        })?;
    }
    Ok(())
}

/// Checks that a compaction by age would keep everything within that age, whatever the clocks show.
async fn check_compaction(drill: &mut Drill<'_>, host: usize, moments: &[Moment]) -> Checked {
    let (node, moment) = (drill.node(host), drill.pick(moments));
    let found = select(&node, as_age(drill, &node, moment.true_ms), true).await?;
    ensure(!found.is_ok_and(|it| it.revision > moment.revision), || {
        format!("retention_by_time: host {host} would compact to {found:?} for {moment:?}")
    })
}
