//! Runs a single node of etcd, or of a server that accepts etcd's flags.

use std::ffi::OsStr;

use super::{Kv, Process, World, until};
use crate::launch;

/// A short election timeout saves most of a second for each start.
const TIMEOUTS: &str = "--heartbeat-interval 20 --election-timeout 200";

/// A server process, which is killed on drop.
pub struct Etcd {
    _process: Process,
    /// The client address.
    pub address: String,
}

impl Etcd {
    /// Starts the etcd on `PATH`, and waits until it serves reads.
    pub fn start(world: &World, name: &str) -> Etcd {
        Etcd::start_program(world, "etcd", name)
    }

    /// Like `start`, with another program.
    pub fn start_program(world: &World, program: impl AsRef<OsStr>, name: &str) -> Etcd {
        let etcd = Etcd::launch(world, program.as_ref(), name, "http", "");
        until("the server responds to a read", || {
            match etcd.kv().get("k") {
                Err(status) if !status.message().contains("user name is empty") => None,
                _ => Some(()),
            }
        });
        etcd
    }

    /// Starts the etcd on `PATH` with the given client URL scheme, without waiting for it.
    pub fn spawn(world: &World, name: &str, scheme: &str, flags: &str) -> Etcd {
        Etcd::launch(world, "etcd".as_ref(), name, scheme, flags)
    }

    fn launch(world: &World, program: &OsStr, name: &str, scheme: &str, flags: &str) -> Etcd {
        let addresses = world.addresses(name);
        let mut command = world.command(program, format!("{TIMEOUTS} {flags}"));
        let data = world.data(name);
        let log = world.path(&format!("{name}.log"));
        Etcd {
            _process: launch::start_etcd(&mut command, &data, addresses, scheme, &log).unwrap(),
            address: addresses.client.to_string(),
        }
    }

    pub fn kv(&self) -> Kv {
        Kv::connect(&self.address)
    }
}
