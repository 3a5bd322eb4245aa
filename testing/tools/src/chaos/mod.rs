//! `cargo xtask chaos`: injects faults into a real cluster and checks the client history.
//!
//! Clients run a mixed workload while a nemesis follows a seeded fault schedule. Afterward the
//! cluster is healed, every node must serve requests, the log is read back from each node, and the
//! history is checked.
//!
//! Invariants:
//! - Processes, mounts and directories are cleaned up on exit, including on Ctrl-C, panic or
//!   failure.
//! - Faults that the host does not support are reported and counted as not run.
//! - The task succeeds only if every requested fault ran and no check failed.

mod auth_admin;
mod auth_user;
mod demotion;
mod fault;
mod inject;
mod learner_clients;
mod load;
mod log_reader;
mod nemesis;
mod progress;
mod recovery;
mod rounds;
mod schedule;
mod summary;
pub(crate) mod takeover;
pub(crate) mod upgrade;
mod users;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hstore_check::checker::check_history;
use hstore_check::history::{ClientId, History};
use hstore_check::permissions;
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_harness::{interrupt, shell};
use hstore_term::units::duration_arg;
use hstore_workload::grpc::watcher;
use rand::TryRng as _;
use rand::rngs::StdRng;
use rand::rngs::SysRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::fault::{Fault, HostCapabilities, Requirement};
use self::load::Load;
use self::log_reader::LogReader;
use self::nemesis::World;
use self::schedule::Rounds;
use self::summary::Summary;
use self::users::Connector;

/// How long the workload runs before the first measurement and the first fault.
const WARM_UP: Duration = Duration::from_secs(2);
/// Client ID for the final writes.
const FINAL_WRITER: u64 = 4_000_000;

/// Options of `chaos`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Pass `list` to print the faults and whether this machine supports them.
    #[arg(value_parser = ["list"])]
    action: Option<String>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,
    /// How long to inject faults, such as 90s or 5m.
    #[arg(long, default_value = "1m", value_parser = duration_arg, conflicts_with = "rounds")]
    duration: Duration,
    /// Inject only these faults: comma-separated names or prefixes, such as kill,net-cut.
    #[arg(long, value_name = "FAULTS", conflicts_with = "rounds")]
    faults: Option<String>,
    /// Inject faults one at a time until each has hit COUNT targets, such as kill=200,power=60.
    #[arg(long, value_name = "FAULT=COUNT,...")]
    rounds: Option<String>,
    /// Give each direction of each link its own latency, from 1 to 20 ms.
    #[arg(long)]
    unequal_links: bool,
    #[command(flatten)]
    load: LoadOptions,
    /// Test a debug build: slower, but with debug assertions and shared with the test suite.
    #[arg(long)]
    checked: bool,
    /// Skip the build and use the binaries next to this executable.
    #[arg(long, hide = true)]
    built: bool,
    /// Path of the server binary [default: next to this executable].
    #[arg(long, hide = true, requires = "built")]
    server: Option<PathBuf>,
}

impl Options {
    fn given_server(&self) -> Option<PathBuf> {
        let built = || Some(shell::given_programs()?.join("hstore-server"));
        self.server.clone().or_else(built)
    }
}

/// The workload options that `chaos` and `upgrade` share.
#[derive(Clone, Debug, clap::Args)]
struct LoadOptions {
    /// Seed for the fault schedule and the workload [default: random].
    #[arg(long)]
    seed: Option<u64>,
    /// Number of key-value clients.
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Leave authentication disabled and skip the permission workload.
    #[arg(long)]
    open: bool,
    /// Save the history and node logs to this directory, even if the run passes.
    #[arg(long, value_name = "DIR")]
    history: Option<PathBuf>,
}

impl LoadOptions {
    /// The credentials that nodes join with.
    fn credentials(&self) -> Option<(String, String)> {
        let (name, password) = users::ROOT;
        (!self.open).then(|| (name.to_owned(), password.to_owned()))
    }

    /// Chooses the seed and returns the empty summary of a run.
    fn summary(&self, nodes: u32) -> Result<Summary> {
        let seed = match self.seed {
            Some(seed) => seed,
            // 32 bits keep the seed easy to type.
            None => u64::from(SysRng.try_next_u32()?),
        };
        Ok(Summary {
            seed,
            nodes,
            clients: self.clients,
            ..Summary::default()
        })
    }
}

/// Runs the chaos test and prints its summary.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.action.is_some() {
        list(&HostCapabilities::probe(options.given_server().as_deref()));
        return Ok(());
    }
    let rounds = options
        .rounds
        .as_deref()
        .map(schedule::parse_rounds)
        .transpose()?;
    let selected = options
        .faults
        .as_deref()
        .map(Fault::parse_list)
        .transpose()?;
    if !options.built {
        let profile = if options.checked { "dev" } else { "release" };
        return shell::rebuild_and_exec(profile, options.given_server().is_none());
    }
    let runtime = hstore_harness::runtime()?;
    let summary = runtime.block_on(interrupt::cancel_on_signal(run_faults(
        options, rounds, selected,
    )))?;
    println!("\n{summary}");
    if summary.passed() {
        Ok(())
    } else {
        bail!(
            "the chaos test failed; repeat this fault schedule with --seed {}",
            summary.seed
        )
    }
}

fn list(capabilities: &HostCapabilities) {
    for fault in Fault::ALL {
        println!("{:<16} {}", fault.name(), fault.description());
        if let Some(reason) = capabilities.unsupported_reason(*fault) {
            println!("{:<16} unsupported here: {reason}", "");
        }
    }
}

/// Starts a cluster and injects the requested faults under load.
async fn run_faults(
    options: &Options,
    rounds: Option<Vec<Rounds>>,
    selected: Option<Vec<Fault>>,
) -> Result<Summary> {
    let capabilities = HostCapabilities::probe(options.given_server().as_deref());
    let requested = match (&rounds, &selected) {
        (Some(rounds), _) => rounds.iter().flat_map(|r| r.faults.clone()).collect(),
        (None, Some(selected)) => selected.clone(),
        (None, None) => Fault::ALL.to_vec(),
    };
    let by_name = rounds.is_some() || selected.is_some();
    let skip_reason = |fault: &Fault| {
        capabilities
            .unsupported_reason(*fault)
            .map(ToOwned::to_owned)
    };
    let mut summary = Summary {
        not_run: requested
            .iter()
            .filter_map(|fault| Some((*fault, skip_reason(fault)?, by_name)))
            .collect(),
        ..options.load.summary(options.nodes)?
    };
    let faults: Vec<Fault> = requested
        .into_iter()
        .filter(|f| skip_reason(f).is_none())
        .collect();
    println!("chaos: seed {}, {} nodes", summary.seed, options.nodes);

    // The library must outlive the processes that load it.
    let library = tempfile::Builder::new().prefix("hstore-clock-").tempdir()?;
    let needs = |requirement: Requirement| {
        capabilities.meets(requirement) && faults.iter().any(|f| f.requirement() == requirement)
    };
    let config = FleetConfig {
        server: match options.given_server() {
            Some(server) => server,
            None => shell::sibling_binary("hstore-server")?,
        },
        nodes: options.nodes,
        proxied: true,
        images: needs(Requirement::Images),
        preload: if needs(Requirement::Compiler) {
            Some(hstore_harness::clock::compile_shim(library.path())?)
        } else {
            None
        },
        credentials: options.load.credentials(),
        ..FleetConfig::default()
    };
    let world = Arc::new(World::new(Fleet::start(&config).await?));
    let seed = summary.seed;
    if options.unequal_links {
        set_latencies(&world.fleet, seed);
    }
    let scenario = async {
        if let Some(rounds) = rounds {
            rounds::run(&world, seed, &rounds, &faults).await
        } else {
            let plan = schedule::generate(seed, &faults, options.duration);
            nemesis::run(&world, plan, options.duration).await
        }
    };
    run_under_load(&options.load, &world, scenario, &mut summary).await;
    Ok(summary)
}

fn set_latencies(fleet: &Fleet, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes = (1..=fleet.nodes.len() as u32).collect::<Vec<_>>();
    for link in hstore_links::between(&nodes, &nodes) {
        let latency = Duration::from_millis(rng.random_range(1..=20));
        fleet.proxy.links().set_latency(vec![link], latency);
    }
}

/// Runs `scenario` under load, then heals the cluster and checks the recorded history.
async fn run_under_load(
    options: &LoadOptions,
    world: &Arc<World>,
    scenario: impl Future<Output = Result<()>>,
    summary: &mut Summary,
) {
    let (stop, stopped) = watch::channel(false);
    let connector = Connector::new(&world.fleet, !options.open);
    if connector.auth_enabled() {
        let result = connector.set_up_auth(&world.fleet, &world.recorder).await;
        if summary.check(result).is_none() {
            return;
        }
    }
    let load = Load {
        connector: world.connector.get_or_init(|| connector.clone()),
        route: &world.route,
        recorder: &world.recorder,
        nodes: &world.fleet.connections,
        seed: summary.seed,
    };
    let (last_writes, writes) = watch::channel(None);
    let clients = summary.check(load.spawn_clients(options.clients, &stopped));
    let watchers = summary.check(load.spawn_watchers(&writes));
    let (Some(mut clients), Some(mut watchers)) = (clients, watchers) else {
        return;
    };
    let log_reader =
        LogReader::default().run(connector.clone(), world.recorder.clone(), stopped.clone());
    let log_reader = tokio::spawn(log_reader);
    tokio::time::sleep(WARM_UP).await;
    let first = summary.check(recovery::measure(world).await);

    let start = Instant::now();
    let outcome = scenario.await;
    summary.duration = start.elapsed();
    summary.check(outcome);

    // From here on, errors are only recorded, so the history is always checked and saved.
    let healed = summary.check(recovery::heal(world).await).is_some();
    let last = if healed {
        summary.check(recovery::measure(world).await)
    } else {
        None
    };
    summary.usage = first
        .unwrap_or_default()
        .into_iter()
        .zip(last.unwrap_or_default())
        .collect();
    stop.send_replace(true);
    while let Some(joined) = clients.join_next().await {
        summary.check(joined.map_err(Into::into));
    }
    let log_reader = summary.check(log_reader.await.map_err(Into::into).flatten());
    if healed {
        drain_watchers(world, &connector, &last_writes, &mut watchers, summary).await;
    }
    watchers.shutdown().await;
    let mut log = Vec::new();
    if let Some(mut log_reader) = log_reader
        && healed
        // A partially read log would be misreported as lost writes.
        && summary.check(check_nodes(options, world, &mut log_reader).await).is_some()
    {
        let (entries, violations) = log_reader.finish();
        summary.errors.extend(violations);
        log = entries;
    } else {
        let caveat = "the log was not read back, so lease expiries may be reported as violations";
        summary.errors.push(caveat.to_owned());
    }
    let history = load.finish(log);
    let stats = world.recorder.stats();
    summary.acknowledged = stats.writes;
    summary.fenced = (stats.fenced_applied, stats.fenced_rejected);
    summary.errors.extend(world.recorder.violations());
    tokio::task::block_in_place(|| {
        summary.report = check_history(&history);
        summary.auth = permissions::check(&connector.auth_history());
    });
    summary.stats = world.stats().clone();
    let saved = save_history(options, world, &history, summary).await;
    summary.check(saved);
}

/// Waits for all leases to expire, writes the final values, and waits for watchers to receive them.
async fn drain_watchers(
    world: &World,
    connector: &Connector,
    last_writes: &watch::Sender<watcher::FinalWrites>,
    watchers: &mut JoinSet<Result<()>>,
    summary: &mut Summary,
) {
    summary.check(load::wait_for_expiry(connector).await);
    let writes = recovery::write_final_values(world, ClientId(FINAL_WRITER), connector).await;
    let Some(writes) = summary.check(writes) else {
        return;
    };
    last_writes.send_replace(Some(Arc::new(writes)));
    while let Some(joined) = watchers.join_next().await {
        summary.check(joined.map_err(Into::into).flatten());
    }
}

/// Checks that every node serves requests and has the same state and log.
async fn check_nodes(
    options: &LoadOptions,
    world: &World,
    log_reader: &mut LogReader,
) -> Result<()> {
    recovery::check_serving(world, options.clients).await?;
    recovery::converge(world).await?;
    for (position, node) in world.fleet.connections.iter().enumerate() {
        log_reader
            .read_back(node, &format!("n{}", position + 1))
            .await?;
    }
    Ok(())
}

/// Saves the history and node logs if `--history` is set or the run failed.
async fn save_history(
    options: &LoadOptions,
    world: &World,
    history: &History,
    summary: &Summary,
) -> Result<()> {
    let dir = match &options.history {
        Some(dir) => dir.clone(),
        None if summary.passed() => return Ok(()),
        None => shell::target()?
            .join("chaos")
            .join(summary.seed.to_string()),
    };
    std::fs::create_dir_all(&dir)?;
    let path = dir.join(format!("chaos-{}.jsonl", summary.seed));
    write(history, &path).with_context(|| format!("cannot write {}", path.display()))?;
    println!(
        "history saved; check it again with: hstore-check {}",
        path.display()
    );
    world.fleet.save_logs(&dir).await
}

fn write(history: &History, path: &Path) -> Result<()> {
    let mut file = std::io::BufWriter::new(File::create(path)?);
    history.write(&mut file)?;
    file.flush()?;
    Ok(())
}
