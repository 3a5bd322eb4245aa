//! `local`: runs a cluster on this machine and opens the shell on it.
//!
//! The nodes are ordinary background nodes, one per subdirectory, so every other command works on
//! them.
//!
//! Invariants:
//! - A cluster is created only if the directory holds no node.
//! - Leaving the shell stops exactly the nodes that this command started. No data is deleted.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use hstore_cli::shell::Server;
use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::IoContext as _;
use hstore_runtime::{Signals, StartRecord, data_dir};
use hstore_term::{CommandError, ErrorCode, Exit, command_error, output};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};
use tokio::runtime::Handle;
use tokio::task::{block_in_place, spawn_blocking};

use super::{batch, list, stop};
use crate::args::{List, Local, Output};
use crate::ports;
use crate::reach::{discover, registry};
use crate::serve::{self, Progress};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(args: &Local, output: Output) -> Result<Exit, CommandError> {
    let dir = std::path::absolute(&args.data).io_context(args.data.display())?;
    let mut cluster = LocalCluster::open(dir)?;
    let mut signals = Signals::listen(false)?;
    let Some(errors) = cluster.start(args.nodes, &mut signals).await else {
        stop::local_nodes(running_in(&cluster.started), STOP_TIMEOUT, output).await?;
        return Ok(Exit::Interrupted);
    };
    let hosts = running_in(&cluster.nodes).into_iter();
    let hosts: Vec<String> = hosts.map(|node| node.client_address).collect();
    let result = batch::finish(errors, !hosts.is_empty(), output);
    if hosts.is_empty() {
        return result;
    }
    let members = List {
        host: Some(hosts.join(",")),
        cluster: None,
        watch: false,
    };
    let listed = list::run(members, output).await;
    if args.detach {
        return result.and(listed);
    }
    // The remaining nodes are usable, and the shell can help to diagnose the others.
    for error in [result, listed].into_iter().filter_map(Result::err) {
        error.print(output.is_json());
    }
    Progress::from(output).report(&cluster.banner(&hosts));
    let server = running_in(&cluster.nodes)
        .into_iter()
        .next()
        .zip(std::env::current_exe().ok());
    let server = server.map(|(node, program)| Server {
        program: program.into(),
        cluster: node.cluster_id,
    });
    let exit = shell(hosts, server, &mut signals).await;
    stop::local_nodes(running_in(&cluster.started), STOP_TIMEOUT, output).await?;
    Ok(exit)
}

/// Runs the shell until it exits or the process is told to terminate.
async fn shell(hosts: Vec<String>, server: Option<Server>, signals: &mut Signals) -> Exit {
    let terminal = tcgetattr(std::io::stdin());
    // In the shell, Ctrl-C interrupts the current command.
    let terminated = async { while signals.next().await == "SIGINT" {} };
    // The shell has a thread of its own, because a script blocks while it waits for input.
    let run = move || Handle::current().block_on(hstore_cli::shell::start(hosts, server));
    tokio::select! {
        exit = spawn_blocking(run) => exit.unwrap_or(Exit::Failure),
        () = terminated => {
            // The shell is waiting for input, and cannot restore the terminal itself.
            if let Ok(state) = terminal {
                let _may_be_closed = tcsetattr(std::io::stdin(), OptionalActions::Now, &state);
            }
            output::eprint_line("");
            Exit::Ok
        }
    }
}

struct LocalCluster {
    dir: PathBuf,
    /// The data directories of all nodes.
    nodes: Vec<PathBuf>,
    /// Those whose node this command started.
    started: Vec<PathBuf>,
}

impl LocalCluster {
    /// Finds the nodes that earlier runs created in `dir`.
    fn open(dir: PathBuf) -> Result<LocalCluster, CommandError> {
        if StartRecord::read(&dir)?.is_some() {
            let message = "is the data directory of a single node";
            return Err(command_error!(Conflict, "{} {message}", dir.display())
                .hint("pass its parent, or an empty directory, as --data"));
        }
        let mut nodes = Vec::new();
        if dir.exists() {
            for entry in std::fs::read_dir(&dir).io_context(dir.display())? {
                let data = entry.io_context(dir.display())?.path();
                if data.is_dir() && StartRecord::read(&data)?.is_some() {
                    nodes.push(data);
                }
            }
        }
        nodes.sort();
        let mut orphans = registry::running(None);
        orphans.retain(|node| {
            let is_inside = node
                .data
                .parent()
                .is_some_and(|it| data_dir::same_dir(it, &dir));
            is_inside && !nodes.iter().any(|it| data_dir::same_dir(it, &node.data))
        });
        if let Some(node) = orphans.first() {
            let name = &node.name;
            let data = node.data.display();
            let hint = format!("hstore-server stop --all --cluster {}", node.cluster_id);
            return Err(command_error!(
                Conflict,
                "node {name} is still running, but {data} was deleted"
            )
            .hint(hint));
        }
        Ok(LocalCluster {
            dir,
            nodes,
            started: Vec::new(),
        })
    }

    /// Resumes the stopped nodes, adds nodes until there are `count`, and returns the failures.
    ///
    /// Returns `None` after a signal. That takes effect between two steps, when every node is
    /// registered and can be stopped.
    async fn start(&mut self, count: u8, signals: &mut Signals) -> Option<Vec<CommandError>> {
        let mut errors = block_in_place(|| self.resume());
        // The directory of a removed member stays, but does not count.
        let is_removed = |error: &&CommandError| error.code == ErrorCode::NodeRemoved;
        let removed = errors.iter().filter(is_removed).count();
        while signals.next().now_or_never().is_none() {
            if errors.len() > removed || self.nodes.len() >= usize::from(count) + removed {
                return Some(errors);
            }
            errors.extend(self.add_node().await.err());
        }
        None
    }

    /// Starts the stopped nodes together, because each of them waits for a quorum.
    fn resume(&mut self) -> Vec<CommandError> {
        let is_stopped = |data: &&PathBuf| running_in(std::slice::from_ref(data)).is_empty();
        self.started = self.nodes.iter().filter(is_stopped).cloned().collect();
        std::thread::scope(|scope| {
            let start = |data| scope.spawn(move || spawn(&serve::restart_args(data)));
            let threads: Vec<_> = self
                .started
                .iter()
                .map(PathBuf::as_path)
                .map(start)
                .collect();
            let results = threads.into_iter().map(|thread| {
                let result = thread.join();
                result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            results.filter_map(Result::err).collect()
        })
    }

    async fn add_node(&mut self) -> Result<(), CommandError> {
        let name = data_dir::first_free(|name| self.nodes.contains(&self.dir.join(name)));
        let data = self.dir.join(&name);
        let mut arguments: Vec<OsString> = if self.nodes.is_empty() {
            // The user's seeds belong to another cluster.
            vec!["start".into(), "--seeds=".into()]
        } else {
            vec!["join".into(), self.join_host().await?.into()]
        };
        arguments.extend(["--name".into(), name.into(), "--data".into()]);
        arguments.push(data.clone().into());
        self.nodes.push(data.clone());
        self.started.push(data);
        block_in_place(|| spawn(&arguments))
    }

    /// Returns the address of a member that has a leader. A join would wait a minute for one.
    async fn join_host(&self) -> Result<String, CommandError> {
        for node in running_in(&self.nodes) {
            let view = discover::via_hosts(&node.client_address).await?;
            if view.description.leader != 0 {
                return Ok(node.client_address);
            }
        }
        let dir = output::path(&self.dir);
        Err(command_error!(
            NoQuorum,
            "cannot add a node: the nodes in {dir} have no quorum"
        )
        .hint(
            "restore the missing directories, run hstore-server recover on a stopped survivor, or \
             delete all of them to start over",
        ))
    }

    fn banner(&self, hosts: &[String]) -> String {
        let host = &hosts[0];
        let is_tls = running_in(&self.nodes)
            .iter()
            .any(|node| node.tls().is_some());
        let scheme = if is_tls { "https" } else { "http" };
        let on_exit = if self.started.is_empty() {
            "The nodes were already running, and keep running when you leave the shell."
        } else {
            "Leaving the shell stops the nodes that it started. Run this command again to resume."
        };
        let mut text = format!(
            "\n  data       {}\n  dashboard  {scheme}://{host}/\n  try        set foo bar, then kill n1, get foo and restart n1\n\n",
            output::path(&self.dir)
        );
        let known = registry::registered_nodes(&Registry::for_current_user());
        text.extend(ports::default_port_note(hosts, &known).map(|note| note + "\n"));
        text + on_exit
    }
}

/// Starts a background node and waits until it is ready, without printing its progress.
fn spawn(arguments: &[OsString]) -> Result<(), CommandError> {
    serve::spawn(arguments, None, Progress::Json).map(drop)
}

/// Returns the running nodes whose data directory is one of `dirs`.
fn running_in(dirs: &[PathBuf]) -> Vec<RunningNode> {
    let is_listed = |data: &Path| dirs.iter().any(|dir| data_dir::same_dir(dir, data));
    let mut running = registry::running(None);
    running.retain(|node| is_listed(&node.data));
    running
}
