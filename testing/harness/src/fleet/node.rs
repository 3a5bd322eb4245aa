//! One node of a fleet: its process across restarts, its disk and an optional `strace` process.
//!
//! Invariants:
//! - At most one process uses a data directory.
//! - A paused process is resumed or killed before the injection that paused it returns.
//! - Only the first start of the first node bootstraps a cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hstore_links::{Addresses, Origins, Proxy};

use super::{Flavor, FleetConfig, certificates};
use crate::disk::Disk;
use crate::launch;
use crate::process::{Process, tail};

const IMAGE_MIB: u64 = 1_200;
/// The server's own shutdown timeout plus a margin.
const STOP_TIMEOUT: Duration = Duration::from_secs(13);
const NOT_RUNNING: &str = "the node is not running";

#[derive(Clone, Copy, Debug)]
pub enum StartMode {
    /// Bootstrap a cluster, or resume from existing data.
    Start,
    /// Join through the node at this address: its peer address in a TLS fleet, otherwise its client
    /// address.
    Join(SocketAddr),
}

pub struct Node {
    // The processes are declared first so that they are dropped before the disk.
    tracer: Option<Process>,
    process: Option<Process>,
    pub disk: Disk,
    pub addresses: Addresses,
    /// Whether the data directory belongs to a cluster member.
    pub joined: bool,
    /// Whether a request to remove this node has an unknown outcome.
    pub maybe_removed: bool,
    /// The binary that the next start runs.
    pub server: PathBuf,
    /// Further flags for every start.
    pub flags: Vec<String>,
    number: u32,
    name: String,
    log: PathBuf,
    /// Whether `kill` ended the process, which is kept for its output.
    killed: bool,
    /// The fleet's directory.
    dir: PathBuf,
    config: FleetConfig,
    /// The initial members, which etcd needs on its command line.
    pub(super) members: Vec<Addresses>,
    /// The registry that the proxy uses to map processes to nodes.
    origins: Option<Arc<Origins>>,
    /// Whether the node uses the certificates in `dir`.
    pub(super) uses_tls: bool,
}

impl Node {
    pub(super) fn new(
        number: u32,
        addresses: Addresses,
        config: &FleetConfig,
        parent: &Path,
    ) -> Result<Node> {
        let name = format!("n{number}");
        let disk = if config.images {
            Disk::image(parent, &name, IMAGE_MIB)?
        } else {
            Disk::directory(parent, &name)?
        };
        let mut node = Node {
            tracer: None,
            process: None,
            disk,
            addresses,
            joined: false,
            maybe_removed: false,
            number,
            server: config.server.clone(),
            flags: Vec::new(),
            log: parent.join(format!("{name}.log")),
            killed: false,
            dir: parent.to_owned(),
            config: config.clone(),
            members: Vec::new(),
            origins: None,
            uses_tls: false,
            name,
        };
        node.shift_clock(0)?;
        Ok(node)
    }

    pub fn name(&self) -> String {
        self.name.clone()
    }

    /// Replaces the default name, for a data directory that was written elsewhere.
    pub fn rename(&mut self, name: &str) {
        name.clone_into(&mut self.name);
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref().filter(|_| !self.killed)
    }

    /// Makes the proxy attribute the connections of future processes to node 0. If all nodes are
    /// hidden, it does not scan `/proc` for each connection.
    pub fn hide_origin(&mut self) {
        self.origins = None;
    }

    /// Reverses `hide_origin`.
    pub fn show_origin(&mut self, proxy: &Proxy) {
        self.origins = Some(Arc::clone(proxy.origins()));
    }

    /// Starts the process without waiting for it to become ready.
    pub fn start(&mut self, mode: &StartMode) -> Result<()> {
        let mut command = launch::command(&self.server, &self.dir);
        if self.config.flavor == Flavor::Etcd {
            let index = self.number as usize - 1;
            let scheme = if self.uses_tls { "https" } else { "http" };
            let data = self.data();
            let schemes = (scheme, scheme);
            launch::etcd_with_schemes(&mut command, &data, &self.members, index, schemes);
            // Benchmarks may exceed the default of 2 GiB. This is etcd's suggested maximum.
            command.env("ETCD_QUOTA_BACKEND_BYTES", (8_u64 << 30).to_string());
        } else {
            match mode {
                StartMode::Start => command.arg("start"),
                StartMode::Join(host) => command
                    .args(["join", &host.to_string()])
                    .args(self.uses_tls.then_some("--join-peers")),
            };
            launch::hstore(&mut command, &self.name(), &self.data(), &self.addresses);
        }
        if self.uses_tls {
            certificates::add_flags(&mut command, &self.dir);
        }
        command.args(&self.flags);
        command.args(self.config.quiet.then_some("--log-level=error"));
        if let Some((name, password)) = &self.config.credentials {
            command.env("HSTORE_USER", name);
            command.env("HSTORE_PASSWORD", password);
        }
        if let Some(library) = &self.config.preload {
            command.env("LD_PRELOAD", library);
            command.env("CLOCK_SHIFT_FILE", self.log.with_extension("clock"));
        }
        self.spawn(&mut command)
    }

    /// Runs an arbitrary command as the node's process.
    pub fn spawn(&mut self, command: &mut Command) -> Result<()> {
        if self.is_running() {
            bail!("{} is already running", self.name());
        }
        // The node would found an empty cluster, which the checkers would report as lost data.
        if self.disk.is_detached() {
            bail!("the disk of {} is not mounted", self.name());
        }
        let process = Process::start_detached(command, &self.log)?;
        self.killed = false;
        if let Some(origins) = &self.origins {
            origins.register_process(self.number, process.id());
        }
        self.process = Some(process);
        Ok(())
    }

    /// Restarts the node. If it is not a member, it joins through the first of `others`.
    pub fn resume(&mut self, others: &[SocketAddr]) -> Result<()> {
        let mode = match (self.joined, others.first()) {
            (true, _) => StartMode::Start,
            (false, Some(host)) => StartMode::Join(*host),
            (false, None) => bail!("{} has no peer to join through", self.name()),
        };
        self.start(&mode)
    }

    /// Returns whether the process exited on its own, or `false` if there is no process.
    pub fn has_exited(&mut self) -> bool {
        !self.killed && self.process.as_mut().is_some_and(Process::has_exited)
    }

    pub fn is_running(&mut self) -> bool {
        self.process().is_some() && !self.has_exited()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.untrace();
        self.killed = true;
        if let Some(process) = &mut self.process {
            process.kill();
        }
    }

    /// Stops the node gracefully. After `STOP_TIMEOUT`, kills it and returns an error.
    pub async fn stop(&mut self) -> Result<()> {
        self.stop_within(STOP_TIMEOUT).await
    }

    /// Like `stop`, with a custom timeout.
    pub async fn stop_within(&mut self, timeout: Duration) -> Result<()> {
        let process = self.process.as_mut().filter(|_| !self.killed);
        let has_exited = process.context(NOT_RUNNING)?.stop_within(timeout).await?;
        self.kill();
        let name = self.name();
        ensure!(has_exited, "{name} did not stop within {timeout:?}");
        Ok(())
    }

    pub async fn exits_within(&mut self, timeout: Duration) -> bool {
        match &mut self.process {
            Some(process) if !self.killed => process.exits_within(timeout).await,
            _ => false,
        }
    }

    pub fn pause(&self) -> Result<()> {
        self.process().context(NOT_RUNNING)?.set_paused(true)
    }

    pub fn unpause(&self) -> Result<()> {
        self.process().context(NOT_RUNNING)?.set_paused(false)
    }

    /// Applies an `strace` injection expression to the node's fsync calls until `untrace`.
    pub fn trace(&mut self, injection: &str) -> Result<()> {
        let id = self.process().context(NOT_RUNNING)?.id();
        let mut command = Command::new("strace");
        command
            .args(["-f", "-q", "-e", "trace=fdatasync,fsync"])
            .args(["-e", &format!("inject=fdatasync,fsync:{injection}")])
            .args(["-p", &id.to_string()]);
        let log = self.log.with_extension("strace");
        self.tracer = Some(Process::start_detached(&mut command, &log)?);
        Ok(())
    }

    /// Returns whether `strace` has made a call fail since `trace`.
    pub fn saw_injected_error(&self) -> bool {
        let output = self.tracer.as_ref().map(Process::output);
        output.is_some_and(|output| output.contains("(INJECTED)"))
    }

    /// Detaches `strace`. The node keeps running.
    pub fn untrace(&mut self) {
        // The kernel detaches the tracee when the tracer dies.
        self.tracer = None;
    }

    /// Sets the offset of the node's wall clock.
    pub fn shift_clock(&mut self, seconds: i64) -> Result<()> {
        if self.config.preload.is_some() {
            use std::os::unix::fs::FileExt as _;
            let mut options = std::fs::OpenOptions::new();
            let file = options
                .create(true)
                .truncate(false)
                .write(true)
                .open(self.log.with_extension("clock"))?;
            file.write_all_at(&seconds.to_ne_bytes(), 0)?;
        }
        Ok(())
    }

    /// Deletes the data directory. The node must join again.
    pub fn wipe(&mut self) -> Result<()> {
        std::fs::remove_dir_all(self.data())?;
        self.joined = false;
        Ok(())
    }

    /// Returns the last log lines of the most recent process.
    pub fn log_tail(&self) -> String {
        let output = self.process.as_ref().map(Process::output);
        tail(&output.unwrap_or_default())
    }

    pub fn data(&self) -> PathBuf {
        self.disk.path().join("data")
    }
}
