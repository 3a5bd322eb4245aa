//! Controls an `hstore-server` process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use hstore_client::local::RunningNode;
use hstore_harness::launch;
use hstore_proto::etcdserverpb::StatusResponse;
use hstore_proto::hstore::v1::{MemberStatus, NodeStatusResponse, Role};

use super::{Args, CommandOutput, Kv, Process, World, cli_binary, clients, until};

pub(crate) struct Node {
    pub(crate) name: String,
    /// The data directory.
    pub(crate) data: PathBuf,
    pub(crate) process: Process,
    world: World,
    record: Option<RunningNode>,
}

impl Node {
    /// Runs a `start` or `join` command as the node `name`, without waiting for it.
    pub(crate) fn start(world: &World, name: &str, command: &mut Command, data: &Path) -> Node {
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
    pub(crate) fn ready(mut self) -> Node {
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
    pub(crate) fn restart(&mut self) {
        restart_all(std::slice::from_mut(self));
    }

    pub(crate) fn cli_command(&self, args: impl Args) -> Command {
        let mut command = self.world.command(cli_binary(), &["-h", &self.address()]);
        command.args(args.words());
        command
    }

    /// Runs `hstore-cli` against this node.
    pub(crate) fn cli(&self, args: impl Args) -> CommandOutput {
        self.world.run(&mut self.cli_command(args))
    }

    pub(crate) fn cli_with_input(&self, args: impl Args, input: &str) -> CommandOutput {
        self.world
            .run_with_input(&mut self.cli_command(args), input)
    }

    /// Enables authentication with the users `root`, `app` and `idle`, whose passwords are their
    /// names. `app` may use the keys under `app/`, and `idle` has no role.
    pub(crate) fn enable_auth(&self) {
        for user in ["root", "app", "idle"] {
            self.cli_with_input(format!("user add {user}"), user).ok();
        }
        let script = "user grant root root\nrole add app\nrole grant app both app/ --prefix\n\
                      user grant app app\nauth enable\n";
        self.cli_with_input("", script).ok();
    }

    /// Runs `hstore-cli` as a user whose password is its name.
    pub(crate) fn cli_as(&self, user: &str, args: impl Args) -> CommandOutput {
        let mut command = self.cli_command(args);
        self.world
            .run(command.env("HSTORE_USER", format!("{user}:{user}")))
    }

    /// Writes a key, which must succeed, and returns the revision.
    #[track_caller]
    pub(crate) fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> i64 {
        self.kv().put(key, value).unwrap()
    }

    /// Reads a key, which must exist.
    #[track_caller]
    pub(crate) fn get(&self, key: &str) -> Bytes {
        self.kv().get(key).unwrap().expect("the key exists")
    }

    #[track_caller]
    pub(crate) fn scan(&self, prefix: &[u8]) -> BTreeMap<Bytes, Bytes> {
        self.kv().scan(prefix).unwrap()
    }

    pub(crate) fn etcd_status(&self) -> StatusResponse {
        clients::etcd_status(&self.address())
    }

    /// Returns the client address.
    pub(crate) fn address(&self) -> String {
        self.record().client_address.clone()
    }

    /// Returns the node's registry entry.
    pub(crate) fn record(&self) -> &RunningNode {
        self.record.as_ref().expect("`ready` must be called first")
    }

    pub(crate) fn kv(&self) -> Kv {
        Kv::connect(&self.address())
    }

    pub(crate) fn members(&self) -> Option<Vec<MemberStatus>> {
        clients::members(&self.address())
    }

    pub(crate) fn status(&self) -> Option<NodeStatusResponse> {
        clients::status(&self.address())
    }

    /// Returns whether the node considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.status()
            .is_some_and(|status| status.role() == Role::Leader)
    }

    /// Waits until the node sees a leader and exactly `voters` members, all reachable voters.
    #[track_caller]
    pub(crate) fn await_voters(&self, voters: usize) {
        until(&format!("{voters} reachable voters"), || {
            let rows = self.members()?;
            let reachable = rows.iter().filter(|row| row.reachable && row.voter).count();
            let has_leader = rows.iter().any(|row| row.role() == Role::Leader);
            (rows.len() == voters && reachable == voters && has_leader).then_some(())
        });
    }

    pub(crate) fn output(&self) -> String {
        self.process.output()
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Suspends or resumes the process.
    pub(crate) fn pause(&self, pause: bool) {
        self.process.set_paused(pause).unwrap();
    }

    /// Waits for the process to exit, and returns its exit code and output.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self) -> (i32, String) {
        (self.process.await_exit(), self.output())
    }

    /// Shuts the node down gracefully and asserts that it exits with code 0.
    #[track_caller]
    pub(crate) fn stop(&mut self) {
        assert_eq!(self.process.await_stop(), 0, "graceful shutdown failed");
    }
}

/// Restarts stopped nodes together, because each waits for a majority before it is ready.
#[track_caller]
pub(crate) fn restart_all(nodes: &mut [Node]) {
    let launch = |node: &Node| node.world.launch_in(&node.name, &node.data, "start");
    let started: Vec<_> = nodes.iter().map(launch).collect();
    for (node, started) in nodes.iter_mut().zip(started) {
        *node = started.ready();
    }
}

/// Waits for a leader and returns its index.
#[track_caller]
pub(crate) fn await_leader(nodes: &[Node]) -> usize {
    until("a leader", || nodes.iter().position(Node::is_leader))
}

/// Returns the client addresses, separated by commas.
pub(crate) fn host_list(nodes: &[Node]) -> String {
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    addresses.join(",")
}
