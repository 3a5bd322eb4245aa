//! Runs many seeds of the `hstore-e2e` network simulation test in an optimized build, and fails
//! if the test does. It covers the whole request path: client library, HTTP/2 and listeners.

use anyhow::{Result, ensure};
use clap::Args;
use hstore_harness::shell;

/// The test that reads its seed range from the environment.
const TEST: &str = "client_guarantees_hold_under_faults";

/// Options of `sim weather`.
#[derive(Args)]
pub(super) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this seed.
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
}

/// Builds the test and runs the seeds.
pub(super) fn run(options: &Options) -> Result<()> {
    let (from, seeds) = match options.seed {
        Some(seed) => (seed, 1),
        None => (options.from, options.seeds),
    };
    let test = |flag: &str| {
        let mut cargo = shell::cargo();
        cargo
            .args(["test", "--package", "hstore-e2e", "--test", "network_sim"])
            .args(["--profile", "sim", "--locked", "--", "--exact", TEST, flag])
            .env("HSTORE_WEATHER_FROM", from.to_string())
            .env("HSTORE_WEATHER_SEEDS", seeds.to_string())
            .stderr(std::process::Stdio::inherit());
        cargo
    };
    // A filter that matches no test would pass.
    let listed = shell::read(&mut test("--list"))?;
    ensure!(listed.contains(TEST), "network_sim has no test `{TEST}`");
    shell::run(&mut test("--nocapture"))
}
