//! The servers under comparison: one hstore node and each installed etcd.
//!
//! Dropping a server kills its process and removes its directory.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use hstore_harness::process::Process;
use hstore_harness::tools::{skip, under_test};
use hstore_harness::{launch, shell, tools, wait};
use hstore_links::Addresses;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// The release that the table of differences describes besides the reference.
const OLDER_ETCD: &str = "etcd 3.4.23";

/// An etcd binary that serves as the reference.
#[derive(Debug)]
pub(super) struct Oracle {
    /// For example, `etcd 3.5.30`.
    pub(super) name: String,
    program: PathBuf,
}

impl Oracle {
    fn new(program: PathBuf) -> anyhow::Result<Oracle> {
        let text = shell::read(Command::new(&program).arg("--version"))?;
        let version = text
            .lines()
            .find_map(|line| line.strip_prefix("etcd Version: "));
        let name = format!("etcd {}", version.context("the program is not etcd")?);
        Ok(Oracle { name, program })
    }
}

/// Returns the binary that `COMPAT_ETCD` names. A relative path starts at the workspace's root.
pub(super) fn selected_etcd() -> Option<PathBuf> {
    std::env::var_os("COMPAT_ETCD").map(|path| shell::root().join(path))
}

/// Returns the selected etcd, or else the one on `PATH` and the reference, if they are installed.
pub(super) fn oracles() -> Vec<Oracle> {
    if let Some(program) = selected_etcd() {
        return vec![Oracle::new(program).expect("COMPAT_ETCD is the path of an etcd binary")];
    }
    let report = |case, oracle: anyhow::Result<Oracle>| {
        oracle
            .inspect_err(|error| skip(case, &error.to_string()))
            .ok()
    };
    // Other releases and builds have differences of their own, which say nothing about hstore.
    let older = Oracle::new("etcd".into()).and_then(|oracle| {
        ensure!(
            oracle.name == OLDER_ETCD,
            "it is {}, not {OLDER_ETCD}",
            oracle.name
        );
        Ok(oracle)
    });
    let reference = tools::find("etcd", "etcd").and_then(Oracle::new);
    let oracles = [
        report("comparison with the etcd on PATH", older),
        report("comparison with the reference etcd", reference),
    ];
    oracles.into_iter().flatten().collect()
}

pub(super) struct Server {
    pub(super) name: String,
    pub(super) channel: Channel,
    pub(super) address: String,
    _process: Process,
    _dir: TempDir,
}

/// Starts hstore, then the oracles, with empty stores, and waits until each is listening.
pub(super) fn start(oracles: &[Oracle]) -> Vec<Server> {
    let all = std::iter::once(None).chain(oracles.iter().map(Some));
    let servers: Vec<_> = all.map(spawn).collect();
    for server in &servers {
        wait::until("the server listens", || {
            TcpStream::connect(&server.address).ok()
        });
    }
    servers
}

/// Starts the given etcd, or else hstore.
fn spawn(oracle: Option<&Oracle>) -> Server {
    let dir = TempDir::with_prefix("hstore-compat-").unwrap();
    let data = dir.path().join("data");
    let addresses = Addresses::take(1, false).unwrap();
    let program = oracle.map_or(under_test("hstore-server"), |oracle| oracle.program.clone());
    let mut command = launch::isolated(program, dir.path());
    let log = dir.path().join("output");
    let process = if oracle.is_some() {
        launch::start_etcd(&mut command, &data, addresses, "http", &log).unwrap()
    } else {
        launch::hstore(command.arg("start"), "n1", &data, &addresses);
        let mut process = Process::start(&mut command, &log).unwrap();
        process.await_ready();
        process
    };
    let endpoint = Endpoint::from_shared(format!("http://{}", addresses.client)).unwrap();
    Server {
        name: oracle.map_or("hstore", |oracle| &oracle.name).to_owned(),
        channel: endpoint.tcp_nodelay(true).connect_lazy(),
        address: addresses.client.to_string(),
        _process: process,
        _dir: dir,
    }
}
