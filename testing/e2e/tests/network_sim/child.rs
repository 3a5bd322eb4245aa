//! Runs each seed in a child process, because thread-local and process-wide state would make a
//! second run in the same process differ.
//!
//! Invariants:
//! - A child that times out is killed and gets the verdict `died`.
//! - A failing seed prints the command that reruns it, and saves its history.

use std::fs::File;
use std::io::BufWriter;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use tokio::process::Command;
use tokio::time::timeout;
use tracing_subscriber::fmt::format::Writer;

use crate::clients::ClientBug;
use crate::run::{Report, run};

/// Environment variables that select a child's seed and injected client bug.
const SEED_VAR: &str = "HSTORE_WEATHER_SEED";
const BUG_VAR: &str = "HSTORE_WEATHER_LIE";

/// Environment variables that select the number of seeds and the first seed.
const SEEDS_VAR: &str = "HSTORE_WEATHER_SEEDS";
const FROM_VAR: &str = "HSTORE_WEATHER_FROM";

const SEEDS_DEFAULT: u64 = 10;

/// Seeds that have failed in the past.
const REGRESSIONS: &str = include_str!("regressions.txt");

/// Wall-clock limit for one run.
const RUN_TIMEOUT: Duration = Duration::from_mins(3);

const PARALLELISM: usize = 2;

const REPORT_PREFIX: &str = "report: ";

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the regression seeds followed by the requested ones.
pub(crate) fn seeds() -> Vec<u64> {
    let lines = REGRESSIONS
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let failed = lines.filter(|line| !line.is_empty());
    let failed = failed.map(|line| line.parse().expect("regressions.txt has one seed per line"));
    let from = env_number(FROM_VAR).unwrap_or(1);
    let requested = from..from + env_number(SEEDS_VAR).unwrap_or(SEEDS_DEFAULT);
    failed.chain(requested).collect()
}

/// Runs the seed from the environment and prints its report.
pub(crate) fn run_in_process() {
    let seed = env_number(SEED_VAR).unwrap_or(1);
    let bug = match std::env::var(BUG_VAR).as_deref() {
        Ok("blind") => ClientBug::BlindRetries,
        Ok("stale") => ClientBug::StaleReads,
        _ => ClientBug::None,
    };
    if std::env::var("RUST_LOG").is_ok() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_timer(SimTime)
            .init();
    }
    let result = run(seed, bug);
    if result.report.verdict == "violation" && bug == ClientBug::None {
        let path = format!("{}/weather-{seed}.jsonl", env!("CARGO_TARGET_TMPDIR"));
        let mut file = BufWriter::new(File::create(&path).unwrap());
        result.history.write(&mut file).unwrap();
        println!("history: {path}");
        for line in &result.fault_log {
            println!("{line}");
        }
    }
    println!(
        "{REPORT_PREFIX}{}",
        serde_json::to_string(&result.report).unwrap()
    );
}

struct SimTime;

impl tracing_subscriber::fmt::time::FormatTime for SimTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:?}", turmoil::sim_elapsed().unwrap_or_default())
    }
}

/// Runs each seed in its own process, and returns the reports sorted by seed.
pub(crate) async fn run_all(seeds: &[u64], bug: &str) -> Vec<Report> {
    let runs = futures::stream::iter(seeds).map(async |&seed| {
        let report = run_child(seed, bug).await.unwrap_or_else(|error| Report {
            seed,
            verdict: "died".to_owned(),
            reasons: vec![format!("{error:#}")],
            ..Report::default()
        });
        if bug == "none" && ["violation", "died"].contains(&report.verdict.as_str()) {
            let reasons = report.reasons.join("\n  ");
            println!("network_sim: seed {seed} failed: {reasons}");
            println!("  cargo xtask sim weather --seed {seed}");
        }
        report
    });
    let mut reports: Vec<Report> = runs.buffer_unordered(PARALLELISM).collect().await;
    reports.sort_by_key(|report| report.seed);
    reports
}

async fn run_child(seed: u64, bug: &str) -> Result<Report> {
    let child = Command::new(std::env::current_exe()?)
        .args(["--exact", "one_seed", "--ignored", "--nocapture"])
        .env(SEED_VAR, seed.to_string())
        .env(BUG_VAR, bug)
        .kill_on_drop(true)
        .output();
    let output = timeout(RUN_TIMEOUT, child).await.context("timed out")??;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(REPORT_PREFIX));
    let line = line.with_context(|| format!("no report in the output: {text}"))?;
    Ok(serde_json::from_str(line)?)
}
