//! Extrapolates from the runs of `bench replicas`.

use anyhow::{Context, Result};

use super::{Members, Placement};
use crate::markdown;
use crate::rounds::Rounds;

pub(super) const LEADER_CPU: &str = "leader's CPU per put, µs";
pub(super) const EVENTS: &str = "events /s";
pub(super) const REPLICA_CORES: &str = "replicas' cores";

/// Extrapolates the leader's cost and the replicas' watch capacity linearly.
pub(super) fn estimates(sizes: &Rounds<Members>, watches: &Rounds<Placement>) -> Result<String> {
    let missing = "a case was not measured";
    let large = sizes.cases().into_iter().rfind(|it| it.replicas > 0);
    let watched = watches.cases().into_iter().rfind(|it| it.is_on_replicas);
    let (large, watched) = large.zip(watched).context(missing)?;
    let leader_us = |members| sizes.median(members, LEADER_CPU).context(missing);
    let watched = |label| watches.median(watched, label).context(missing);
    let base_us = leader_us(Members::with_replicas(0))?;
    let added_us = leader_us(large)? - base_us;
    let events_per_core = watched(EVENTS)? / watched(REPLICA_CORES)?;
    let rows = [0.0, 1.0, 2.0, 4.0].map(|factor| {
        let replicas = factor * large.replicas as f64;
        let put_us = base_us + factor * added_us;
        let puts = 1e6 / put_us;
        let events = replicas * events_per_core / 1e6;
        format!("{replicas} | {put_us:.1} | {puts:.0} | {events:.1}")
    });
    let labels = format!(
        "replicas: | {LEADER_CPU}: | puts /s with one core for the leader: | \
         million events /s with one core for each replica:"
    );
    Ok(markdown::table(&labels, rows))
}

#[test]
fn estimates_are_linear_in_the_number_of_replicas() {
    use crate::rounds::figure;
    let mut sizes = Rounds::new(1);
    let mut watches = Rounds::new(1);
    for members in super::sizes(24) {
        let leader_us = (members.voters + members.replicas + 13) as f64;
        sizes.record(members, [figure(LEADER_CPU, 0, leader_us)]);
    }
    for placement in super::placements(10_000) {
        let events = figure(EVENTS, 0, 50.0 * placement.watchers_per_key as f64);
        watches.record(placement, [events, figure(REPLICA_CORES, 0, 0.5)]);
    }
    let text = estimates(&sizes, &watches).unwrap();
    assert!(text.ends_with("| 84 | 100.0 | 10000 | 8.4 |\n"), "{text}");
}
