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

use super::{Checked, Script, ensure};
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

pub(super) async fn run(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    let voters = script.voters;
    world.cluster(voters).await;
    sleep(NOTICE_TIME).await;
    let is_minority = voters >= 3 && script.rng.random();
    let faulty = if is_minority { voters / 2 } else { voters };
    let mut moments = vec![write(script).await?];
    for _ in 0..ROUNDS {
        disturb(script, faulty, !is_minority).await;
        for _ in 0..script.rng.random_range(0..3) {
            moments.push(write(script).await?);
        }
        let moment = script.pick(&moments);
        let host = script.rng.random_range(0..voters);
        if is_minority {
            check(script, host, moment, true).await?;
        }
        check_compaction(script, host, &moments).await?;
    }
    for host in 0..voters {
        world.clock(host).set_skew(0);
    }
    sleep(NOTICE_TIME).await;
    for &moment in &moments {
        let host = script.rng.random_range(0..voters);
        check(script, host, moment, is_minority).await?;
    }
    // By then, no time has been shown twice.
    sleep(Duration::from_secs(45)).await;
    let recovered = write(script).await?;
    write(script).await?;
    check(script, 0, recovered, true).await
}

/// Applies one fault to the first `faulty` hosts, or changes the leader.
async fn disturb(script: &mut Script<'_>, faulty: usize, may_affect_all: bool) {
    let world = script.world;
    let host = script.rng.random_range(0..faulty);
    let is_for_all = may_affect_all && script.rng.random();
    let hosts = if is_for_all {
        0..faulty
    } else {
        host..host + 1
    };
    let skew_ms = 1000 * script.pick(&SKEWS_S);
    match script.rng.random_range(0..6) {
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
            sleep(Duration::from_secs(script.pick(&[0, 3, 20]))).await;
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

async fn write(script: &mut Script<'_>) -> Checked<Moment> {
    script.write(8).await?;
    let leader = script.node(script.world.wait_leader().await);
    let revision = leader.status().store.revision;
    sleep(MARGIN).await;
    let true_ms = script.world.clock(0).true_ms();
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
fn as_age(script: &Script<'_>, node: &Node, true_ms: u64) -> TimeQuery {
    let age_ms = script.world.clock(0).true_ms() - true_ms;
    TimeQuery {
        time_ms: node.cluster_time().now_ms().saturating_sub(age_ms),
        is_age: true,
    }
}

async fn check(script: &Script<'_>, host: usize, moment: Moment, must_select: bool) -> Checked {
    let node = script.node(host);
    let absolute = TimeQuery {
        time_ms: moment.true_ms,
        is_age: false,
    };
    for query in [absolute, as_age(script, &node, moment.true_ms)] {
        let found = select(&node, query, false).await?;
        let is_right = found.map_or(!must_select, |it| it.revision == moment.revision);
        ensure(is_right, || {
            format!("selection_by_time: host {host} gives {found:?} for {query:?} at {moment:?}")
        })?;
    }
    Ok(())
}

/// Checks that a compaction by age would keep everything within that age, whatever the clocks show.
async fn check_compaction(script: &mut Script<'_>, host: usize, moments: &[Moment]) -> Checked {
    let node = script.node(host);
    let moment = script.pick(moments);
    let found = select(&node, as_age(script, &node, moment.true_ms), true).await?;
    ensure(!found.is_ok_and(|it| it.revision > moment.revision), || {
        format!("retention_by_time: host {host} would compact to {found:?} for {moment:?}")
    })
}
