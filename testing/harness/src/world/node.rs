//! Controls an `hstore-server` process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use hstore_client::local::RunningNode;
use hstore_proto::etcdserverpb::StatusResponse;
use hstore_proto::hstore::v1::{MemberStatus, NodeStatusResponse, Role};
use serde_json::Value;

use super::{Args, CommandOutput, Kv, Process, World, cli_binary, clients, parse_json, until};
use crate::launch;

pub struct Node {
    pub name: String,
    /// The data directory.
    pub data: PathBuf,
    pub process: Process,
    world: World,
    record: Option<RunningNode>,
}

impl Node {
    /// Runs a `start` or `join` command as the node `name`, without waiting for it.
    pub fn start(world: &World, name: &str, command: &mut Command, data: &Path) -> Node {
        launch::hstore(command, name, data, &world.addresses(name));
        Node {
            name: name.to_owned(),
            data: data.to_owned(),
            process: Process::start_detached(command, &world.path(&format!("{name}.log"))).unwrap(),
            world: world.clone(),
            record: None,
        }
    }

    /// Waits for the startup banner, which the node prints once it is serving.
    #[track_caller]
    pub fn ready(mut self) -> Node {
        self.process.await_ready();
        let find = || {
            self.world
                .running()
                .into_iter()
                .find(|node| node.data == self.data)
        };
        self.record = Some(until("the node is registered", find));
        self
    }

    /// Starts a stopped node again with default settings, and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self) {
        restart_all(std::slice::from_mut(self));
    }

    pub fn cli_command(&self, args: impl Args) -> Command {
        let mut command = self.world.command(cli_binary(), &["-h", &self.address()]);
        command.args(args.words());
        command
    }

    /// Runs `hstore-cli` against this node.
    pub fn cli(&self, args: impl Args) -> CommandOutput {
        self.world.run(&mut self.cli_command(args))
    }

    pub fn cli_with_input(&self, args: impl Args, input: &str) -> CommandOutput {
        self.world
            .run_with_input(&mut self.cli_command(args), input)
    }

    /// Enables authentication with the users `root`, `app` and `idle`, whose passwords are their
    /// names. `app` may use the keys under `app/`, and `idle` has no role.
    pub fn enable_auth(&self) {
        for user in ["root", "app", "idle"] {
            self.cli_with_input(format!("user add {user}"), user).ok();
        }
        let script = "user grant root root\nrole add app\nrole grant app both app/ --prefix\n\
                      user grant app app\nauth enable\n";
        self.cli_with_input("", script).ok();
    }

    /// Runs `hstore-cli` as a user whose password is its name.
    pub fn cli_as(&self, user: &str, args: impl Args) -> CommandOutput {
        let mut command = self.cli_command(args);
        self.world
            .run(command.env("HSTORE_USER", format!("{user}:{user}")))
    }

    /// Writes a key, which must succeed, and returns the revision.
    #[track_caller]
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> i64 {
        self.kv().put(key, value).unwrap()
    }

    /// Reads a key, which must exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> Bytes {
        self.kv().get(key).unwrap().expect("the key exists")
    }

    #[track_caller]
    pub fn scan(&self, prefix: &[u8]) -> BTreeMap<Bytes, Bytes> {
        self.kv().scan(prefix).unwrap()
    }

    /// Returns all key-value pairs with their revisions, versions and leases.
    pub fn dump(&self) -> Vec<Value> {
        let listed = self.cli("read --output json").ok();
        listed.lines().map(parse_json).collect()
    }

    /// Starts `hstore-cli` against this node in the background, with raw output in `NAME.log`.
    pub fn spawn_cli(&self, name: &str, line: &str) -> Process {
        self.world
            .spawn(name, &mut self.cli_command(format!("-o raw {line}")))
    }

    pub fn etcd_status(&self) -> StatusResponse {
        self.kv().status().unwrap()
    }

    /// Returns the client address.
    pub fn address(&self) -> String {
        self.record().client_address.clone()
    }

    /// Returns the node's registry entry.
    pub fn record(&self) -> &RunningNode {
        self.record.as_ref().expect("`ready` must be called first")
    }

    pub fn kv(&self) -> Kv {
        Kv::connect(&self.address())
    }

    pub fn members(&self) -> Option<Vec<MemberStatus>> {
        clients::members(&self.address())
    }

    pub fn status(&self) -> Option<NodeStatusResponse> {
        clients::status(&self.address())
    }

    /// Returns whether the node considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.status()
            .is_some_and(|status| status.role() == Role::Leader)
    }

    /// Waits until the node sees a leader and exactly `voters` members, all reachable voters.
    #[track_caller]
    pub fn await_voters(&self, voters: usize) {
        until(&format!("{voters} reachable voters"), || {
            let rows = self.members()?;
            let reachable = rows.iter().filter(|row| row.reachable && row.voter).count();
            let has_leader = rows.iter().any(|row| row.role() == Role::Leader);
            (rows.len() == voters && reachable == voters && has_leader).then_some(())
        });
    }

    pub fn output(&self) -> String {
        self.process.output()
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Suspends or resumes the process.
    pub fn pause(&self, pause: bool) {
        self.process.set_paused(pause).unwrap();
    }

    /// Waits for the process to exit, and returns its exit code and output.
    #[track_caller]
    pub fn wait_exit(&mut self) -> (i32, String) {
        (self.process.await_exit(), self.output())
    }

    /// Shuts the node down gracefully and asserts that it exits with code 0.
    #[track_caller]
    pub fn stop(&mut self) {
        assert_eq!(self.process.await_stop(), 0, "graceful shutdown failed");
    }
}

/// Restarts stopped nodes together, because each waits for a majority before it is ready.
#[track_caller]
pub fn restart_all(nodes: &mut [Node]) {
    let launch = |node: &Node| node.world.launch_in(&node.name, &node.data, "start");
    let started: Vec<_> = nodes.iter().map(launch).collect();
    for (node, started) in nodes.iter_mut().zip(started) {
        *node = started.ready();
    }
}

/// Waits for a leader and returns its index.
#[track_caller]
pub fn await_leader(nodes: &[Node]) -> usize {
    until("a leader", || nodes.iter().position(Node::is_leader))
}

/// Returns the client addresses, separated by commas.
pub fn host_list(nodes: &[Node]) -> String {
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    addresses.join(",")
}
