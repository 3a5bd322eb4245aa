//! `cargo xtask cluster`: starts a local cluster, writes through every node, kills the leader and
//! shows the recovery.
//!
//! Every step uses the `hstore-server` and `hstore-cli` commands, as a user would.
//!
//! Invariants:
//! - All nodes are killed when the task ends.
//! - `--check` fails if any step has an unexpected result.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hstore_harness::process::Process;
use hstore_harness::wait::poll;
use hstore_harness::{launch, shell};

const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// Options of `cluster`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,
    /// Directory for node data [default: a temporary directory, removed on exit].
    #[arg(long)]
    data: Option<PathBuf>,
    /// Use an optimized build.
    #[arg(long)]
    release: bool,
    /// Exit after the walkthrough instead of running until Ctrl-C.
    #[arg(long)]
    check: bool,
}

/// Builds the binaries, starts the cluster and walks through the steps.
pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = LocalCluster::new(options)?;
    let mut nodes = Vec::new();
    for n in 1..=options.nodes {
        nodes.push(cluster.start(n)?);
    }
    print_heading("cluster members");
    print!("{}", cluster.server(&["list"])?);

    print_heading("one write and one read through each node");
    for node in &nodes {
        let key = format!("hello-from-{}", node.name);
        cluster.cli(&node.address, &["set", &key, "world"])?;
        for other in &nodes {
            let value = cluster.cli(&other.address, &["get", &key])?;
            if value.trim_end() != "world" {
                bail!("{} returned {value:?} for {key}", other.name);
            }
        }
        println!(
            "wrote {key} through {} and read it from every node",
            node.name
        );
    }

    print_heading("killing the leader with SIGKILL");
    let leader = cluster.leader(&nodes)?;
    let mut dead = nodes.remove(leader);
    let start = Instant::now();
    dead.process.kill();
    let write = || cluster.cli(&nodes[0].address, &["set", "after", &dead.name]);
    poll(
        "a write succeeds without the old leader",
        STEP_TIMEOUT,
        || write().ok(),
    )?;
    println!(
        "killed {}; the next write was acknowledged {:.2} s later",
        dead.name,
        start.elapsed().as_secs_f64()
    );
    print!(
        "{}",
        cluster.server(&["list", "--host", &nodes[0].address])?
    );

    print_heading("restarting the killed node from its data directory");
    let number = dead.number;
    drop(dead);
    let restarted = cluster.start(number)?;
    for key in ["after".to_owned(), format!("hello-from-{}", restarted.name)] {
        cluster
            .cli(&restarted.address, &["get", &key])
            .with_context(|| format!("cannot read {key} through {}", restarted.name))?;
    }
    nodes.push(restarted);
    print!("{}", cluster.server(&["list"])?);

    if options.check {
        println!("\ncluster: all steps passed");
        return Ok(());
    }
    print_heading("the cluster runs until Ctrl-C; to connect, run this in another terminal");
    println!(
        "HSTORE_RUNTIME_DIR={} {} ",
        cluster.data.join("runtime").display(),
        cluster.binaries.join("hstore-cli").display()
    );
    // Ctrl-C goes to the whole process group, the nodes included, and they stop gracefully.
    cluster.wait_for_shutdown(&mut nodes)
}

struct Node {
    number: u32,
    name: String,
    address: String,
    process: Process,
}

/// The binaries and data directory of the cluster.
struct LocalCluster {
    binaries: PathBuf,
    data: PathBuf,
    temporary: Option<tempfile::TempDir>,
}

impl LocalCluster {
    fn new(options: &Options) -> Result<LocalCluster> {
        let profile = if options.release { "release" } else { "dev" };
        let (data, temporary) = if let Some(data) = &options.data {
            (std::path::absolute(data)?, None)
        } else {
            let dir = tempfile::TempDir::with_prefix("hstore-cluster-")?;
            (dir.path().to_owned(), Some(dir))
        };
        std::fs::create_dir_all(&data)?;
        Ok(LocalCluster {
            binaries: shell::build_programs(profile)?,
            data,
            temporary,
        })
    }

    fn command(&self, program: &str) -> Command {
        launch::command(self.binaries.join(program), &self.data)
    }

    /// Starts a node. A node with data resumes; otherwise node 1 bootstraps and the others join.
    fn start(&self, number: u32) -> Result<Node> {
        let name = format!("n{number}");
        let data = self.data.join(&name);
        let log = self.data.join(format!("{name}.log"));
        let resumes = data.exists();
        let subcommand = if number == 1 || resumes {
            "start"
        } else {
            "join"
        };
        print_heading(&format!("hstore-server {subcommand} --name {name}"));
        let mut command = self.command("hstore-server");
        command
            .args([subcommand, "--name", &name, "--data"])
            .arg(&data);
        let mut process = Process::start(&mut command, &log)?;
        // This is the last line of the banner.
        let ready = process.wait_for_output("add a node", STEP_TIMEOUT);
        let banner = process.output();
        ready.with_context(|| format!("{name} did not start: {banner}"))?;
        let lines = banner
            .lines()
            .skip_while(|line| !line.starts_with("hstore "));
        for line in lines.take_while(|line| line.starts_with([' ', 'h'])) {
            println!("{line}");
        }
        let address = banner
            .lines()
            .find_map(|line| line.trim_start().strip_prefix("client "))
            .and_then(|rest| rest.trim_start().strip_prefix("http://"))
            .and_then(|rest| rest.split_ascii_whitespace().next())
            .with_context(|| format!("{name} did not print its client address"))?
            .to_owned();
        Ok(Node {
            number,
            name,
            address,
            process,
        })
    }

    fn server(&self, arguments: &[&str]) -> Result<String> {
        shell::read(self.command("hstore-server").args(arguments))
    }

    fn cli(&self, address: &str, arguments: &[&str]) -> Result<String> {
        let mut command = self.command("hstore-cli");
        command.args(["-h", address]).args(arguments);
        shell::read(&mut command)
    }

    fn leader(&self, nodes: &[Node]) -> Result<usize> {
        poll("`list` shows a leader", STEP_TIMEOUT, || {
            let table = self.server(&["list"]).ok()?;
            let line = table.lines().find(|line| line.contains("leader"))?;
            nodes
                .iter()
                .position(|node| line.split_whitespace().any(|word| word == node.name))
        })
    }

    /// Waits until all nodes have exited, on their own or after Ctrl-C.
    fn wait_for_shutdown(&self, nodes: &mut [Node]) -> Result<()> {
        let all_exited =
            |nodes: &mut [Node]| nodes.iter_mut().all(|node| node.process.has_exited());
        hstore_harness::runtime()?.block_on(async {
            let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
            while !all_exited(nodes) {
                tokio::select! {
                    result = &mut interrupted => return result,
                    () = tokio::time::sleep(Duration::from_millis(200)) => {}
                }
            }
            Ok(())
        })?;
        poll("all nodes have stopped", STEP_TIMEOUT, || {
            all_exited(nodes).then_some(())
        })?;
        println!("\nall nodes have stopped");
        if self.temporary.is_none() {
            println!("their data is in {}", self.data.display());
        }
        Ok(())
    }
}

fn print_heading(title: &str) {
    println!("\n== {title}");
}
