//! Deterministic fault simulation of the full network stack: the client library, HTTP/2 and gRPC on
//! both ends, and the client and peer listeners. The network, disks and clock are simulated.
//!
//! Each seed runs in its own process and always produces the same run.
//!
//! ```text
//! cargo xtask test client_guarantees_hold_under_faults
//! HSTORE_WEATHER_SEEDS=200 HSTORE_WEATHER_FROM=1000 cargo xtask test ...     # other seeds
//! cargo xtask sim weather --seeds 1000                                       # many seeds, fast
//! ```
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test harness drives the simulation from outside, and fails by panicking"
)]

mod bad_connections;
mod child;
mod clients;
mod host;
mod nemesis;
mod net;
mod run;

use std::collections::BTreeMap;

use child::{run_all, run_in_process, seeds};

/// Entry point of the child process. Runs the seed from the environment and prints its report.
#[test]
#[ignore = "spawned by the other tests to run one seed"]
fn one_seed() {
    run_in_process();
}

#[tokio::test]
async fn client_guarantees_hold_under_faults() {
    let seeds = seeds();
    let reports = run_all(&seeds, "none").await;
    let mut faults: BTreeMap<String, u64> = BTreeMap::new();
    let mut operations = 0;
    let mut broken = 0;
    let mut seconds = 0.0;
    let mut tasks = 0;
    for report in &reports {
        for (kind, count) in &report.faults {
            *faults.entry(kind.clone()).or_default() += count;
        }
        operations += report.operations;
        broken += report.broken;
        seconds += report.sim_seconds;
        tasks = tasks.max(report.tasks);
    }
    let count = |verdict: &str| reports.iter().filter(|r| r.verdict == verdict).count();
    println!(
        "network_sim: {} seeds, {} passed, {} invalid; {seconds:.0} simulated seconds, \
         {operations} operations checked, {broken} connections broken mid-write, at most {tasks} \
         tasks left in a node; faults: {faults:?}",
        reports.len(),
        count("ok"),
        count("invalid")
    );
    let failed = count("violation") + count("died");
    assert_eq!(
        failed, 0,
        "see above for the commands that rerun the failed seeds"
    );
    assert!(
        10 * count("invalid") <= reports.len(),
        "too many invalid runs"
    );
}

#[tokio::test]
#[cfg_attr(not(tokio_unstable), ignore = "needs --cfg tokio_unstable")]
async fn runs_are_deterministic() {
    let seeds = [3, 4];
    let one = run_all(&seeds, "none").await;
    let two = run_all(&seeds, "none").await;
    for (one, two) in one.iter().zip(&two) {
        assert_ne!(one.hash, "", "{one:?}");
        assert_eq!(one, two);
    }
    assert_ne!(one[0].hash, one[1].hash);
}

#[tokio::test]
async fn injected_client_bugs_are_detected() {
    // Each search starts at a seed that is known to expose the bug, until the timing changes.
    for (bug, first_seed) in [("blind", 4), ("stale", 9)] {
        let is_detection =
            |reason: &String| reason.starts_with("checker: ") || reason.starts_with("duplicate: ");
        for seed in first_seed.. {
            let reports = run_all(&[seed], bug).await;
            if reports[0].reasons.iter().any(is_detection) {
                break;
            }
            assert!(seed < first_seed + 30, "{bug}: the bug was not detected");
        }
    }
}
