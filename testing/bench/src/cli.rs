//! `cargo xtask bench-cli`: measures `hstore-cli` on hstore, and etcdctl on etcd.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};
use hstore_harness::process::children_cpu_seconds;
use hstore_harness::{launch, shell, tools};

use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::results::median;
use crate::setup::Setup;
use crate::system::System;

const NODES: usize = 3;
const COMMANDS: usize = 200;
const LINES: usize = 6000;
const PAIRS: usize = 100_000;
const VALUE_BYTES: usize = 256;

/// Options of `bench-cli`.
#[derive(clap::Args)]
#[command(after_help = "With --server, hstore-cli must be in the same directory.")]
pub(crate) struct Options {
    /// Number of runs of each row to take the median of.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    setup: Setup,
}

struct Job {
    name: &'static str,
    /// The arguments of `hstore-cli`, and of etcdctl if it has the command.
    arguments: [Option<&'static str>; 2],
    processes: usize,
    operations: usize,
}

#[rustfmt::skip]
const JOBS: [Job; 5] = [
    Job { name: "One-shot `put`", arguments: [Some("put a b"); 2], processes: COMMANDS, operations: COMMANDS },
    Job { name: "One-shot `get`", arguments: [Some("get a"); 2], processes: COMMANDS, operations: COMMANDS },
    Job { name: "Script line, `set` or `get`", arguments: [Some(""), None], processes: 1, operations: LINES },
    Job { name: "Imported pair", arguments: [Some(IMPORT), None], processes: 1, operations: PAIRS },
    Job { name: "Exported pair", arguments: [Some("export k"), Some("get k --prefix -w json")], processes: 1, operations: PAIRS },
];

const IMPORT: &str = "import pairs.jsonl";

/// Runs the benchmark and prints the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.setup.is_own_build() {
        shell::build_programs("dist")?;
    }
    let task = format!("bench-cli --rounds {}", options.rounds);
    let measure = async |dir: &Path| measure(options.rounds, dir).await;
    options.setup.print(&task, &System::ALL, measure)
}

async fn measure(rounds: u32, dir: &Path) -> Result<String> {
    fs::write(dir.join("script"), "set a b\nget a\n".repeat(LINES / 2))?;
    let mut pairs = String::new();
    for n in 0..PAIRS {
        writeln!(pairs, r#"{{"key":"k{n:06}","value":"{n:0VALUE_BYTES$}"}}"#)?;
    }
    fs::write(dir.join("pairs.jsonl"), pairs)?;
    let cli = System::Hstore
        .program(dir)
        .canonicalize()?
        .with_file_name("hstore-cli");
    let programs = [cli.clone(), tools::find("etcd", "etcdctl")?];
    let mut clusters = Vec::new();
    for system in [System::Hstore, System::Etcd] {
        let cluster = Cluster::start(system, Layout::local(NODES), false, dir).await?;
        execute(&cli, IMPORT, &cluster, dir)?;
        clusters.push(cluster);
    }
    let mut table = "| Operation | Tool | Per second | Tool's CPU, µs | Servers' CPU, µs |\n\
                     | --- | --- | ---: | ---: | ---: |\n"
        .to_owned();
    for job in JOBS {
        for ((program, cluster), arguments) in programs.iter().zip(&clusters).zip(job.arguments) {
            let Some(arguments) = arguments else { continue };
            let mut samples = Vec::new();
            for _ in 0..rounds {
                cluster.wait_until_idle().await?;
                let (start, tool, servers) = (
                    Instant::now(),
                    children_cpu_seconds()?,
                    cluster.cpu_seconds()?,
                );
                (0..job.processes).try_for_each(|_| execute(program, arguments, cluster, dir))?;
                let elapsed = start.elapsed().as_secs_f64();
                samples.push([
                    elapsed,
                    children_cpu_seconds()? - tool,
                    cluster.cpu_seconds()? - servers,
                ]);
            }
            let micros =
                |at: usize| median(samples.iter().map(|it| it[at])) * 1e6 / job.operations as f64;
            let (name, tool) = (job.name, program.file_name().unwrap_or_default().display());
            writeln!(
                table,
                "| {name} | {tool} | {:.0} | {:.1} | {:.1} |",
                1e6 / micros(0),
                micros(1),
                micros(2)
            )?;
        }
    }
    Ok(table)
}

fn execute(program: &Path, arguments: &str, cluster: &Cluster, dir: &Path) -> Result<()> {
    let status = launch::isolated(program, dir)
        .args(["--endpoints", &cluster.addresses[0]])
        .args(arguments.split_whitespace())
        .current_dir(dir)
        .stdin(File::open(dir.join("script"))?)
        .stdout(Stdio::null())
        .status()?;
    ensure!(status.success(), "{} {arguments} failed", program.display());
    Ok(())
}
