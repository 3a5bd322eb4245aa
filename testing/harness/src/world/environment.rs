//! An isolated test environment with its own directory and node registry, and no inherited
//! settings.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::PipeWriter;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hstore_client::local::{Registry, RunningNode};
use hstore_links::{Addresses, Proxy, take_port};
use tempfile::{NamedTempFile, TempDir};
use tokio::runtime::Runtime;

use super::{CommandOutput, Node, Process, Signal, poll};
use crate::launch;

/// Timeout for commands that run to completion.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);

/// Command-line arguments: a list, or a string that is split at whitespace.
pub trait Args {
    fn words(&self) -> Vec<&str>;
}

impl Args for &str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Args for String {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Args for &[&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Args for &[&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

/// Commands run in the world's directory, so they can name its files by relative paths.
#[derive(Clone)]
pub struct World {
    dir: Arc<TempDir>,
    addresses: Arc<Mutex<BTreeMap<String, Addresses>>>,
    has_early_elections: bool,
}

impl World {
    pub fn new() -> World {
        // Each reserved port holds a descriptor until the process exits. Without nextest, one
        // process runs all tests, and reserves about as many as the usual soft limit of 1024.
        crate::process::raise_open_file_limit().unwrap();
        World {
            dir: Arc::new(TempDir::with_prefix("hstore-it-").unwrap()),
            addresses: Arc::default(),
            has_early_elections: false,
        }
    }

    /// Like `new`, with the early elections that users have. It is for tests of failover, which
    /// must not depend on which node leads.
    pub fn with_default_failover() -> World {
        World {
            has_early_elections: true,
            ..World::new()
        }
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the data directory of the node `name`.
    pub fn data(&self, name: &str) -> PathBuf {
        self.path(&format!("data-{name}"))
    }

    /// Returns the addresses reserved for the node `name`. Nodes that picked the first free port would
    /// take the ports of a node that is down.
    pub fn addresses(&self, name: &str) -> Addresses {
        self.reserve(name, || Addresses::take(1, false).unwrap())
    }

    /// Like `addresses`, with a custom allocation on first use.
    pub fn reserve(&self, name: &str, take: impl FnOnce() -> Addresses) -> Addresses {
        let mut reserved = self.addresses.lock().unwrap();
        *reserved.entry(name.to_owned()).or_insert_with(take)
    }

    /// Creates a command that is isolated from the host's hstore and etcd settings.
    pub fn command(&self, program: impl AsRef<OsStr>, args: impl Args) -> Command {
        let mut command = launch::isolated(program, self.dir());
        // Stating the default disables early elections. A debug build can be busy for longer than
        // they allow, and most tests need a stable leader.
        if !self.has_early_elections {
            command.env("HSTORE_HEARTBEAT", "100ms");
        }
        // Only a `Host` may use multicast, which cannot leave its network.
        command.env("HSTORE_NO_MDNS", "true");
        command.args(args.words());
        command
    }

    /// Creates a command that runs the server with a fault injected into the given system calls.
    pub fn strace(&self, calls: &str, fault: &str) -> Command {
        let mut command = self.command("strace", "-f --seccomp-bpf -o /dev/null");
        command.args([
            format!("-etrace={calls}"),
            format!("-einject={calls}:{fault}"),
        ]);
        command.arg(server_binary());
        command
    }

    /// Runs `hstore-server` to completion.
    pub fn server(&self, args: impl Args) -> CommandOutput {
        self.run(&mut self.command(server_binary(), args))
    }

    /// Runs `hstore-cli` to completion.
    pub fn cli(&self, args: impl Args) -> CommandOutput {
        self.run(&mut self.command(cli_binary(), args))
    }

    pub fn etcdctl_command(&self, endpoints: &str, args: impl Args) -> Command {
        let mut command = self.command("etcdctl", &["--endpoints", endpoints]);
        command.args(args.words());
        command
    }

    /// Runs `etcdctl` to completion.
    pub fn etcdctl(&self, endpoints: &str, args: impl Args) -> CommandOutput {
        self.run(&mut self.etcdctl_command(endpoints, args))
    }

    /// Starts `command` in the background, with its output in `NAME.log`.
    pub fn spawn(&self, name: &str, command: &mut Command) -> Process {
        Process::start(command, &self.path(&format!("{name}.log"))).unwrap()
    }

    /// Starts `hstore-cli` in a pseudo-terminal, and returns the screen and the keyboard. It needs
    /// the program `script`, whose death also ends the CLI.
    pub fn terminal(&self, args: &str) -> (Process, PipeWriter) {
        self.terminal_of(&cli_binary(), args)
    }

    /// Like [`World::terminal`], for any program.
    pub fn terminal_of(&self, program: &Path, args: &str) -> (Process, PipeWriter) {
        let (stdin, keyboard) = std::io::pipe().unwrap();
        let run = format!("stty rows 30 cols 100; exec \"$PROGRAM\" {args}");
        let mut command = self.command("script", "--quiet --return --flush --command");
        command
            .args([&run, "/dev/null"])
            .env("PROGRAM", program)
            .env("HSTORE_HISTORY", "")
            .env("SHELL", "/bin/sh")
            .env("TERM", "xterm")
            .stdin(stdin);
        (self.spawn("screen", &mut command), keyboard)
    }

    /// Runs `command` to completion. Panics after `COMMAND_TIMEOUT`.
    pub fn run(&self, command: &mut Command) -> CommandOutput {
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new_in(self.dir()).unwrap());
        command.stdout(stdout.reopen().unwrap());
        let mut process = Process::start_logging_stderr(command, stderr.path()).unwrap();
        let condition = format!("{command:?} exits");
        let status = poll(&condition, COMMAND_TIMEOUT, || process.exit_status()).unwrap();
        let stdout_bytes = fs::read(stdout).unwrap();
        CommandOutput {
            code: status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&stdout_bytes).into_owned(),
            stdout_bytes,
            stderr: process.output(),
        }
    }

    /// Like `run`, with `input` on stdin.
    pub fn run_with_input(&self, command: &mut Command, input: &str) -> CommandOutput {
        self.run(command.stdin(fs::File::open(self.file("input", input.as_bytes())).unwrap()))
    }

    /// Starts a node with the given subcommand and flags, without waiting for it.
    pub fn launch(&self, name: &str, args: impl Args) -> Node {
        self.launch_with(name, self.command(server_binary(), ""), args)
    }

    /// Like `launch`, through a `command` that ends with the server binary.
    pub fn launch_with(&self, name: &str, mut command: Command, args: impl Args) -> Node {
        Node::start(self, name, command.args(args.words()), &self.data(name))
    }

    /// Like `launch`, with a custom data directory.
    pub fn launch_in(&self, name: &str, data: &Path, args: impl Args) -> Node {
        Node::start(self, name, &mut self.command(server_binary(), args), data)
    }

    /// Starts a node that bootstraps a cluster or resumes, and waits until it is ready.
    pub fn start(&self, name: &str, flags: &str) -> Node {
        self.launch(name, format!("start {flags}")).ready()
    }

    /// Starts a node that joins through another, and waits until it is ready.
    pub fn join(&self, name: &str, seed: &Node, flags: &str) -> Node {
        let address = seed.address();
        self.launch(name, format!("join {address} {flags}")).ready()
    }

    /// Starts `count` nodes named n1, n2, ..., and waits until all are voters and one is the
    /// leader.
    pub fn cluster(&self, count: usize, flags: &str) -> Vec<Node> {
        let mut nodes = vec![self.start("n1", flags)];
        for n in 2..=count {
            let node = self.join(&format!("n{n}"), &nodes[0], flags);
            nodes.push(node);
        }
        nodes[0].await_voters(count);
        nodes
    }

    /// Starts the voters n1, n2 and n3, whose links pass through `proxy` under the same numbers.
    pub fn proxied_cluster(&self, runtime: &Runtime, proxy: &mut Proxy, flags: &str) -> Vec<Node> {
        let mut nodes: Vec<Node> = Vec::new();
        for number in 1..=3 {
            let name = format!("n{number}");
            let addresses = self.reserve(&name, || Addresses::take(number, true).unwrap());
            let added = runtime.block_on(async { proxy.add_node(number, &addresses) });
            added.unwrap();
            let subcommand = match nodes.first() {
                None => "start".to_owned(),
                Some(first) => format!("join {}", first.address()),
            };
            let node = self.launch(&name, format!("{subcommand} {flags}"));
            proxy.origins().register_process(number, node.process.id());
            nodes.push(node.ready());
        }
        nodes[0].await_voters(3);
        nodes
    }

    /// Starts three nodes with a cluster CA, and leaves their join token in the file `token`.
    pub fn secure_cluster(&self) -> Vec<Node> {
        let mut nodes = vec![self.start("n1", "--tls")];
        let created = self.server("token create --output json").json();
        self.file("token", created["token"].as_str().unwrap().as_bytes());
        for name in ["n2", "n3"] {
            nodes.push(self.launch(name, "join --token-file token").ready());
        }
        nodes
    }

    /// Returns the running nodes in this world's registry.
    pub fn running(&self) -> Vec<RunningNode> {
        Registry::at(self.path("runtime")).running()
    }

    /// Writes a file and returns its path.
    pub fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, content).unwrap();
        path
    }
}

/// Kills the world's detached nodes on drop.
pub struct DetachedGuard<'a> {
    pub world: &'a World,
}

impl Drop for DetachedGuard<'_> {
    fn drop(&mut self) {
        for node in self.world.running() {
            let pid = i32::try_from(node.pid)
                .ok()
                .and_then(rustix::process::Pid::from_raw);
            if let Some(pid) = pid {
                let _killed = rustix::process::kill_process(pid, Signal::KILL);
            }
        }
    }
}

pub fn server_binary() -> PathBuf {
    crate::tools::under_test("hstore-server")
}

pub fn cli_binary() -> PathBuf {
    crate::tools::under_test("hstore-cli")
}

/// Returns an address that is reserved for this test and has no listener.
pub fn closed_address() -> String {
    format!("127.0.0.1:{}", take_port(&[Ipv4Addr::LOCALHOST]).unwrap())
}

/// Returns the files at any depth under `dir`, in path order. A missing directory has none.
pub fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.path() {
            path if path.is_dir() => paths.extend(files_under(&path)),
            path => paths.push(path),
        }
    }
    paths.sort();
    paths
}
