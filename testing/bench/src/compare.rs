//! `cargo xtask bench`: benchmarks hstore and other stores in turn on the same machine.
//!
//! Invariants:
//! - All etcd-compatible systems get the same load generator, keys, values and phase order.
//! - Each reported value is the median over all rounds.
//! - The report states the command, versions and hardware, and contains only results of that run.
//! - If a system other than etcd or hstore fails, the failure is printed and the benchmark
//!   continues.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::FutureExt as _;
use hstore_harness::process;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::custom::CustomServer;
use crate::generator::{Load, Pace, REQUEST_TIMEOUT, Servers};
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::results::{Metric, Phase, ResultKey, ResultKind, Results, medians};
use crate::setup::Setup;
use crate::system::System;
use crate::{document, kubernetes, operation, plan, report, watch};

pub(crate) const KEY_BYTES: u64 = 16;

/// How long a phase may overrun. Without this limit, a server that keeps sending frames but never
/// responds would stall the benchmark forever.
const PHASE_GRACE: Duration = Duration::from_mins(2);

/// Number of clients that check that every node has the loaded keys.
const PROBE_CLIENTS: usize = 100;

/// Options of `bench`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Measure the operations that Kubernetes depends on, with and without TLS, instead of puts,
    /// gets and recovery.
    #[arg(long, conflicts_with_all = ["value_bytes", "rivals", "nodes", "phase", "tls"])]
    kubernetes: bool,
    /// Number of rounds to take the median of.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Duration of each phase, in seconds. With `--kubernetes`, the default is 5.
    #[arg(
        long,
        default_value_t = 3.0,
        default_value_if("kubernetes", "true", "5")
    )]
    pub(crate) seconds: f64,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    pub(crate) keys: u64,
    /// Value size, in bytes.
    #[arg(long, default_value_t = 256, value_parser = operation::parse_value_bytes)]
    pub(crate) value_bytes: usize,
    /// Run one short round with few keys as a smoke test.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Also measure an etcd-compatible server that accepts etcd's flags. PATH must be the binary,
    /// not a wrapper script. May be repeated.
    #[arg(long = "rival", value_name = "NAME=PATH", value_parser = CustomServer::parse)]
    pub(crate) rivals: Vec<&'static CustomServer>,
    /// Measure only these comma-separated systems: `etcd`, `hstore` or a `--rival` name.
    #[arg(long, value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// Measure only this cluster layout: `1`, `3` or `3-apart`.
    #[arg(long, value_parser = Layout::parse)]
    pub(crate) nodes: Option<Layout>,
    /// Run only phases whose table row contains this string, such as `put | 64`. This also selects
    /// the phases of `--kubernetes`. May be repeated.
    #[arg(long)]
    pub(crate) phase: Vec<String>,
    /// Use mutual TLS on the client and peer ports.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Write the report to this file [default: its section of docs/benchmarks.md, or no file with
    /// `--quick`, `--only`, `--nodes`, `--phase`, `--tls` or `--server`].
    #[arg(long)]
    output: Option<PathBuf>,
    #[command(flatten)]
    setup: Setup,
}

impl Options {
    fn is_full_run(&self) -> bool {
        let is_filtered = !self.only.is_empty() || self.nodes.is_some() || !self.phase.is_empty();
        !(self.quick || self.tls || is_filtered)
    }

    /// Returns the selected systems in measurement order.
    pub(crate) fn systems(&self) -> Vec<System> {
        let custom = self.rivals.iter().copied().map(System::Custom);
        let mut systems: Vec<_> = System::ALL.into_iter().chain(custom).collect();
        systems.retain(|system| {
            self.only.is_empty() || self.only.iter().any(|only| only == system.name())
        });
        systems
    }

    pub(crate) fn phases(&self, layout: Layout) -> Vec<Phase> {
        let mut phases = if self.phase.is_empty() {
            plan::phases(layout)
        } else {
            plan::all_phases()
        };
        phases.retain(|phase| {
            let label = phase.to_string();
            self.phase.is_empty() || self.phase.iter().any(|part| label.contains(part))
        });
        phases
    }

    /// Rejects options that would measure nothing, before the build takes its time.
    fn validate(&self) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        ensure!(
            Duration::try_from_secs_f64(self.seconds).is_ok_and(|time| !time.is_zero()),
            "--seconds must be positive"
        );
        ensure!(
            !self.kubernetes || self.keys >= kubernetes::KEYS_MIN,
            "--kubernetes needs at least {} keys",
            kubernetes::KEYS_MIN
        );
        let names: BTreeSet<_> = self.rivals.iter().map(|rival| &rival.name).collect();
        ensure!(
            names.len() == self.rivals.len(),
            "each --rival needs its own name"
        );
        let systems = self.systems();
        for only in &self.only {
            ensure!(
                systems.iter().any(|system| system.name() == only),
                "there is no benchmark of `{only}`: only servers with etcd's API are measured; \
                 pass `etcd`, `hstore` or the name of a --rival to --only"
            );
        }
        let labels: Vec<_> = plan::all_phases().iter().map(Phase::to_string).collect();
        for part in &self.phase {
            ensure!(
                labels.iter().any(|label| label.contains(part)),
                "no phase contains `{part}`; the phases are:\n{}",
                labels.join("\n")
            );
        }
        Ok(())
    }
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(mut options: Options) -> Result<()> {
    options.validate()?;
    if options.quick {
        options.rounds = 1;
        options.seconds = options.seconds.min(0.5);
        options.keys = options.keys.min(10_000);
    }
    options.setup.run(&options.systems(), async |binaries| {
        let (section, text) = if options.kubernetes {
            ("operations", kubernetes::measure(&options, binaries).await?)
        } else {
            ("bench", measure(&options, binaries).await?)
        };
        println!("{text}");
        if let Some(path) = &options.output {
            std::fs::write(path, text)?;
            println!("written to {}", path.display());
        } else if options.is_full_run() && options.setup.is_own_build() {
            document::write_section(document::PATH, section, &text)?;
        }
        Ok(())
    })
}

/// Measures puts, gets and recovery on new clusters, and returns the report.
async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let mut systems = Vec::new();
    let mut versions = Vec::new();
    for system in options.systems() {
        if let Some(version) = skip_if_optional(system, system.version(binaries).await)? {
            systems.push(system);
            versions.push(version);
        }
    }
    ensure!(
        !systems.is_empty(),
        "nothing to measure: no selected --rival could be started"
    );
    let mut layouts = Layout::ALL.to_vec();
    layouts.retain(|layout| options.nodes.is_none_or(|only| only == *layout));
    let start = Instant::now();
    let mut rounds = Vec::new();
    for round in 1..=options.rounds {
        let mut results = Results::new();
        for layout in layouts.iter().copied() {
            for system in systems.iter().filter(|system| system.supports(layout)) {
                println!(
                    "round {round} of {}: {} with {layout} nodes ({:.0} s so far)",
                    options.rounds,
                    system.name(),
                    start.elapsed().as_secs_f64()
                );
                let result =
                    measure_cluster(round, *system, layout, options, binaries, &mut results)
                        .await
                        .with_context(|| format!("{} with {layout} nodes", system.name()));
                skip_if_optional(*system, result)?;
            }
        }
        rounds.push(results);
        systems.reverse();
    }
    report::render(
        options,
        &versions,
        &medians(&rounds),
        report::sync_ms(binaries)?,
    )
}

/// Prints and ignores the error of an optional system. Errors of required systems are returned.
fn skip_if_optional<T>(system: System, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if !system.is_required() => {
            println!("not measured: {error:#}");
            Ok(None)
        }
        result => result.map(Some),
    }
}

async fn measure_cluster(
    round: usize,
    system: System,
    layout: Layout,
    options: &Options,
    binaries: &Path,
    results: &mut Results,
) -> Result<()> {
    let dataset = Dataset {
        first_key: 0,
        keys: options.keys,
        value_bytes: options.value_bytes,
    };
    let mut record = |kind, value: f64| {
        let key = ResultKey {
            system,
            layout,
            kind,
        };
        results.insert(key, value);
    };
    let mut cluster = Cluster::start(system, layout, options.tls, binaries).await?;
    record(ResultKind::FirstWrite, cluster.first_write.as_secs_f64());
    record(ResultKind::AllVoters, cluster.all_voters.as_secs_f64());
    let mut servers = cluster.servers();
    // A single client uses the first address, which must have the same role in etcd and hstore.
    let leader = if system.is_required() {
        cluster.leader().await?
    } else {
        0
    };
    servers
        .addresses
        .rotate_left((leader + round) % layout.nodes);
    // Reading the counter syncs the whole file system, which is too slow for a run of single phases.
    let written_bytes = || {
        let written = options.phase.is_empty().then(|| cluster.written_bytes());
        written.transpose().map(Option::flatten)
    };
    let written = written_bytes()?;
    timeout(LONG_TIMEOUT, servers.load(dataset))
        .await
        .context("timed out loading the keys")??;
    cluster.wait_until_idle().await?;
    let loaded = dataset.keys * (KEY_BYTES + dataset.value_bytes as u64);
    if let (Some(before), Some(after)) = (written, written_bytes()?) {
        record(
            ResultKind::WriteAmplification,
            (after - before) as f64 / loaded as f64,
        );
    }
    wait_for_keys(&servers, dataset).await?;
    record(
        ResultKind::Resident,
        cluster.resident_bytes()? as f64 / f64::from(1 << 20),
    );
    let duration = Duration::from_secs_f64(options.seconds);
    for phase in options.phases(layout) {
        let result = measure_phase(system, &cluster, &servers, phase, dataset, duration)
            .await
            .with_context(|| phase.to_string());
        let Some(metrics) = skip_if_optional(system, result)? else {
            // Give up on an unresponsive system instead of timing out in every remaining phase.
            wait_for_keys(&servers, dataset).await?;
            continue;
        };
        for (metric, value) in metrics {
            record(ResultKind::Load(phase, metric), value);
        }
    }
    if system.is_required() && options.phase.is_empty() {
        record(ResultKind::Restart, cluster.restart().await?.as_secs_f64());
        if layout.nodes > 1 {
            record(
                ResultKind::LeaderKilled,
                cluster.kill_leader().await?.as_secs_f64(),
            );
        }
    }
    Ok(())
}

/// Waits until every node serves the loaded keys. This rejects a system that does not replicate.
async fn wait_for_keys(servers: &Servers, dataset: Dataset) -> Result<()> {
    let load = Load {
        operation: Operation::Get,
        pace: Pace::Closed(PROBE_CLIENTS),
        dataset,
        duration: Duration::ZERO,
    };
    let start = Instant::now();
    loop {
        let read = timeout(REQUEST_TIMEOUT, servers.drive(load)).await;
        match read.map_err(anyhow::Error::from).flatten() {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() > REQUEST_TIMEOUT => {
                return Err(error.context("a node does not serve the loaded keys"));
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Runs one phase and prints its metrics.
pub(crate) async fn measure_phase(
    system: System,
    cluster: &Cluster,
    servers: &Servers,
    phase: Phase,
    dataset: Dataset,
    duration: Duration,
) -> Result<BTreeMap<Metric, f64>> {
    let running = match phase {
        Phase::Watchers(watchers) => {
            watch::drive(servers, watchers, watch::Streams::Shared, dataset, duration).boxed_local()
        }
        Phase::WatchStreams(count) => {
            watch::drive(servers, count, watch::Streams::PerWatch, dataset, duration).boxed_local()
        }
        Phase::Clients(operation, pace) => {
            let load = Load {
                operation,
                pace,
                dataset,
                duration,
            };
            servers.prepare(load).await?.run().boxed_local()
        }
    };
    let start = Instant::now();
    let (servers_before, generator_before) = (cluster.cpu_seconds()?, process::own_cpu_seconds()?);
    let result = timeout(duration + PHASE_GRACE, running)
        .await
        .context("the phase timed out")??;
    let cpu = cluster.cpu_seconds()? - servers_before;
    let generator = process::own_cpu_seconds()? - generator_before;
    // CPU time includes watch setup, which `seconds` excludes.
    let elapsed = start.elapsed().as_secs_f64();
    let (operations, seconds) = (result.operations as f64, result.seconds);
    let quantile = |fraction| result.latency.value_at_quantile(fraction) as f64 / 1000.0;
    let (rate, cpu_us) = (operations / seconds, cpu * 1e6 / operations);
    println!(
        "  {} | {phase}: {rate:.0}/s, {cpu_us:.2} µs of CPU each; busy cores: servers {:.2}, \
         generator {:.2}",
        system.name(),
        cpu / elapsed,
        generator / elapsed
    );
    Ok(BTreeMap::from([
        (Metric::PerSecond, rate),
        (Metric::P50, quantile(0.5)),
        (Metric::P99, quantile(0.99)),
        (Metric::Cpu, cpu_us),
        (Metric::GeneratorCores, generator / elapsed),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Task;

    fn parse(line: &str) -> Result<Options> {
        let Task::Bench(options) = Task::parse_line(line)? else {
            panic!("{line} is another task");
        };
        options.validate().map(|()| options)
    }

    #[test]
    fn released_alias_keeps_its_flags_and_defaults() {
        let settings = |line| {
            let options = parse(line).unwrap();
            let load = (options.rounds, options.seconds.to_string(), options.keys);
            (options.kubernetes, load, options.systems().len())
        };
        assert_eq!(settings("bench"), (false, (3, "3".into(), 100_000), 2));
        for line in ["bench-goals", "bench --kubernetes"] {
            assert_eq!(settings(line), (true, (3, "5".into(), 100_000), 2));
        }
        let all = "bench-goals --rounds 1 --seconds 2 --keys 1000 --only etcd --server x --built";
        assert_eq!(settings(all), (true, (1, "2".into(), 1000), 1));
        for flags in [
            "--rounds 0",
            "--seconds 0",
            "--keys 999",
            "--tls",
            "--nodes 1",
        ] {
            parse(&format!("bench-goals {flags}")).unwrap_err();
        }
    }

    #[test]
    fn only_must_name_a_measured_system() {
        for name in ["redis", "consul", "ectd"] {
            let error = parse(&format!("bench --only hstore,{name}"))
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(&format!("no benchmark of `{name}`")),
                "{error}"
            );
        }
        // Tests run in the crate directory.
        parse("bench --only etcd,mine --rival mine=Cargo.toml").unwrap();
    }
}
