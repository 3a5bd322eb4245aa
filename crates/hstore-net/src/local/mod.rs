//! A registry of the current user's nodes on this host, stored as one small file per node.
//!
//! A server writes its record once it is listening, and the record stays when it stops. The CLI
//! reads the records so that users need not type an address. Records are only hints: readers still
//! verify the node's identity. This module must never open a socket.
//!
//! Each record is written twice: to the runtime directory, where earlier releases look for it, and
//! to a directory that does not depend on the login session.
//!
//! Invariants:
//! - Records are written to a temporary file and renamed, so readers never see a partial one.
//! - A process that has exited is never reported as running, even if its PID has been reused
//!   or the host has rebooted.
//! - A user's registry is not trusted if another user owns it or can write to it.

mod host;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::platform::{self, State};
use crate::tls::{NODE_NAME, Tls};

const SERVICE_DIR: &str = "/run/hstore";

/// Larger files are not records and are skipped.
const RECORD_BYTES_MAX: u64 = 64 * 1024;
/// Only this many records are read from a directory, in file name order.
const RECORDS_MAX: usize = 1024;

/// The record that a running node publishes to other programs of the same user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    /// The node's name, unique in its cluster.
    pub name: String,
    /// The process ID.
    pub pid: u32,
    /// The result of [`process_start`], used to detect PID reuse. 0 if unavailable.
    pub process_start: u64,
    /// The client address, as `host:port`.
    pub client_address: String,
    /// The peer address, as `host:port`.
    pub peer_address: String,
    /// The cluster ID, as 16 hexadecimal digits.
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The node ID.
    pub node_id: u64,
    /// The absolute path of the data directory.
    pub data: PathBuf,
    /// The server version.
    pub version: String,
    /// Whether the client address required TLS when the record was written.
    #[serde(default)]
    pub requires_tls: bool,
}

impl RunningNode {
    /// Returns whether the process that wrote the record is still running.
    pub fn is_alive(&self) -> bool {
        match process_start(self.pid) {
            None => false,
            Some(start) => self.process_start == 0 || start == 0 || start == self.process_start,
        }
    }

    /// Returns the administrator's credentials from the node's data directory, or `None` if the
    /// cluster has no CA of its own. They are valid for every member.
    pub fn tls(&self) -> Option<Tls> {
        let ca = self.data.join("tls/ca.pem");
        let admin = self.data.join("tls/admin.pem");
        let tls = Tls::from_files(Some(&ca), Some((&admin, &admin))).ok()?;
        Some(tls.with_server_name(NODE_NAME))
    }

    /// Returns whether the node serves its clients without TLS. That counts as `http://` for the
    /// addresses in its record.
    pub fn is_plaintext(&self) -> bool {
        // A running cluster can move to TLS.
        !self.requires_tls && !self.data.join("tls/ca.pem").exists()
    }

    fn file_name(&self) -> String {
        let id: String = self
            .cluster_id
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .collect();
        format!("{id}-{}.json", self.node_id)
    }
}

/// The parts of a record that follow the node's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// The client addresses of the other members.
    pub peers: Vec<String>,
    /// The node's own client addresses, if it lists them.
    pub addresses: Vec<String>,
    /// Whether the node may still be receiving its first copy of the data. Commands use such a node
    /// only if there is no other.
    pub is_joining: bool,
}

/// The contents of a record's file. Earlier releases read and write only `node`.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    node: RunningNode,
    #[serde(default)]
    boot_id: String,
    #[serde(flatten)]
    details: Details,
    /// The file's time, in seconds and nanoseconds.
    #[serde(skip)]
    modified: (i64, i64),
}

/// One user's node records.
#[derive(Clone, Debug)]
pub struct Registry {
    dir: PathBuf,
    /// Directories that outlive a login session. The first writable one gets a copy of each record.
    durable: Vec<PathBuf>,
    /// Where earlier releases register in a login session, if this process is outside of one.
    session: Option<PathBuf>,
    /// Whether the directory may belong to another user.
    is_service: bool,
    /// Whether this is the view that [`Registry::waiting`] returns.
    is_waiting: bool,
}

impl Registry {
    /// Returns the current user's registry: only `HSTORE_RUNTIME_DIR` if set. Otherwise it consists
    /// of `$XDG_RUNTIME_DIR/hstore`, `~/.local/state/hstore/nodes` and `/tmp/hstore-<uid>`.
    pub fn for_current_user() -> Registry {
        let env_path = |variable: &str| {
            std::env::var_os(variable)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        if let Some(dir) = env_path("HSTORE_RUNTIME_DIR") {
            return Registry::at(dir);
        }
        let uid = rustix::process::getuid().as_raw();
        let temp = std::env::temp_dir().join(format!("hstore-{uid}"));
        let home = env_path("HOME").and_then(|home| host::dir_in(&home));
        let (dir, session) = match env_path("XDG_RUNTIME_DIR") {
            Some(runtime) => (runtime.join("hstore"), None),
            None => (temp.clone(), Some(format!("/run/user/{uid}/hstore").into())),
        };
        Registry {
            durable: home.into_iter().chain([temp]).collect(),
            session,
            ..Registry::at(dir)
        }
    }

    /// Returns the registry of the packaged systemd service if the current user is root. Only root
    /// can create it, but the service's user writes its records: use them to connect to the node,
    /// never to signal or start a process.
    pub fn for_system_service() -> Option<Registry> {
        rustix::process::getuid().is_root().then(|| Registry {
            is_service: true,
            ..Registry::at(SERVICE_DIR)
        })
    }

    /// Returns the registry stored in `dir`.
    pub fn at(dir: impl Into<PathBuf>) -> Registry {
        Registry {
            dir: dir.into(),
            durable: Vec::new(),
            session: None,
            is_service: false,
            is_waiting: false,
        }
    }

    /// Returns the registry of the processes that wait for their cluster to form. Their records have
    /// another extension, so that no reader takes them for members.
    #[must_use]
    pub fn waiting(&self) -> Registry {
        Registry {
            is_waiting: true,
            ..self.clone()
        }
    }

    /// Returns the registry's runtime directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the [`Details::is_joining`] of the node's latest record.
    pub fn is_joining(&self, node: &RunningNode) -> bool {
        self.record(node).is_some_and(|it| it.details.is_joining)
    }

    /// Writes a node's record, replacing any previous one.
    pub fn publish(&self, node: &RunningNode, details: Details) -> io::Result<()> {
        let record = Record {
            node: node.clone(),
            boot_id: platform::boot_id(),
            details,
            ..Record::default()
        };
        // The home directory of a service's user can be the data directory.
        let mut durable = self
            .durable
            .iter()
            .filter(|dir| !dir.starts_with(&record.node.data));
        let has_copy = durable.any(|dir| self.write(dir, &record).is_ok());
        let result = self.write(&self.dir, &record);
        if has_copy { Ok(()) } else { result }
    }

    /// Returns the client addresses of the other members, as `node` last knew them.
    pub fn peers(&self, node: &RunningNode) -> Vec<String> {
        self.record(node)
            .map(|it| it.details.peers)
            .unwrap_or_default()
    }

    /// Returns the node's advertised client addresses that have the scheme of its main one.
    pub fn addresses(&self, node: &RunningNode) -> Vec<String> {
        self.record(node)
            .map(|it| it.details.addresses)
            .unwrap_or_default()
    }

    fn record(&self, node: &RunningNode) -> Option<Record> {
        let copies = self
            .dirs()
            .filter_map(|dir| read(&dir.join(self.file_name(node))));
        current(copies)
    }

    /// Removes a node's record, unless another running process has since replaced it.
    pub fn withdraw(&self, node: &RunningNode) -> io::Result<()> {
        let mut result = Ok(());
        for path in self.dirs().map(|dir| dir.join(self.file_name(node))) {
            if read(&path).is_some_and(|it| it.node.pid == node.pid || !it.node.is_alive())
                && let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                result = Err(error);
            }
        }
        result
    }

    /// Returns all records, including stale ones, sorted by cluster name and node name. A cluster's
    /// joining nodes come last. A missing directory counts as empty.
    pub fn known(&self) -> Vec<RunningNode> {
        let mut copies: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        let extension = if self.is_waiting { "waiting" } else { "json" };
        for record in self.dirs().flat_map(|dir| read_all(dir, extension)) {
            copies
                .entry(self.file_name(&record.node))
                .or_default()
                .push(record);
        }
        let mut records: Vec<Record> = copies.into_values().filter_map(current).collect();
        records.sort_by_cached_key(|record| {
            let node = &record.node;
            let cluster = (node.cluster_name.clone(), node.cluster_id.clone());
            (
                cluster,
                record.details.is_joining,
                node.name.clone(),
                node.node_id,
            )
        });
        records.into_iter().map(|record| record.node).collect()
    }

    /// Returns the records of running nodes.
    pub fn running(&self) -> Vec<RunningNode> {
        let mut nodes = self.known();
        nodes.retain(RunningNode::is_alive);
        nodes
    }

    /// Returns the running node that `host` refers to: by its client address, by its port on a
    /// loopback address, or by its port alone.
    pub fn find(&self, host: &str) -> Option<RunningNode> {
        let wanted: Address = match host.parse::<u16>() {
            Ok(port) => format!("localhost:{port}").parse().ok()?,
            Err(_) => host.parse().ok()?,
        };
        let matches = self.running().into_iter().filter_map(|node| {
            let address: Address = node.client_address.parse().ok()?;
            let is_same_port = wanted.is_loopback() && wanted.port() == address.port();
            (address == wanted || is_same_port).then_some((address != wanted, node))
        });
        let (_, node) = matches.min_by_key(|(is_inexact, _)| *is_inexact)?;
        Some(node)
    }

    /// Like [`Registry::find`], but also returns a running node whose record lists `host` as another
    /// address of its own or as that of another member.
    pub fn find_in_cluster_of(&self, host: &str) -> Option<RunningNode> {
        self.find(host).or_else(|| {
            let wanted: Address = host.parse().ok()?;
            self.running().into_iter().find(|node| {
                let mut listed = self.addresses(node).into_iter().chain(self.peers(node));
                listed.any(|it| it.parse::<Address>().is_ok_and(|it| it == wanted))
            })
        })
    }

    /// Returns the [`RunningNode::tls`] of the node that [`Registry::find`] returns.
    pub fn tls_for(&self, host: &str) -> Option<Tls> {
        self.find(host)?.tls()
    }

    /// Returns one [`RunningNode::tls`] for each cluster that has a node on this host. Running nodes
    /// take precedence, because their certificates are current.
    pub fn any_tls(&self) -> Vec<Tls> {
        let mut nodes = self.known();
        nodes.sort_by_cached_key(|node| Reverse(node.is_alive()));
        let mut clusters = BTreeSet::new();
        let first_of_cluster =
            |node: RunningNode| node.tls().filter(|_| clusters.insert(node.cluster_id));
        nodes.into_iter().filter_map(first_of_cluster).collect()
    }

    fn file_name(&self, node: &RunningNode) -> String {
        if self.is_waiting {
            return format!("{}.waiting", node.pid);
        }
        node.file_name()
    }

    /// Returns the directories that exist and can be trusted.
    fn dirs(&self) -> impl Iterator<Item = &Path> {
        let others = self
            .durable
            .iter()
            .chain(&self.session)
            .filter(|dir| **dir != self.dir);
        let all = others.chain([&self.dir]).map(PathBuf::as_path);
        all.filter(|dir| self.check_owner(dir).is_ok())
    }

    fn write(&self, dir: &Path, record: &Record) -> io::Result<()> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        self.check_owner(dir)?;
        let text = serde_json::to_vec_pretty(record).map_err(io::Error::other)?;
        let target = dir.join(self.file_name(&record.node));
        let temp_path = target.with_extension(format!("{}.tmp", std::process::id()));
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temp_path)?;
        // The record is not synced, because it is only a hint, and each start writes it again.
        file.write_all(&text)
            .and_then(|()| fs::rename(&temp_path, &target))
            .inspect_err(|_| drop(fs::remove_file(&temp_path)))
    }

    /// Rejects a directory that another user could have written to.
    fn check_owner(&self, dir: &Path) -> io::Result<()> {
        let metadata = fs::metadata(dir)?;
        let is_owner = metadata.uid() == rustix::process::getuid().as_raw();
        if (is_owner || self.is_service) && metadata.mode() & 0o022 == 0 {
            return Ok(());
        }
        let dir = dir.display();
        let message = format!("{dir} is owned or writable by another user");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }
}

/// Returns a process's start time, or 0 if the system does not report it. On Linux, it is in clock
/// ticks since boot. Returns `None` if the process does not exist or is a zombie.
pub fn process_start(pid: u32) -> Option<u64> {
    let process = platform::process(pid)?;
    (process.state != State::Exited).then_some(process.start)
}

/// Selects among the copies of a record. They differ if the node has run in several environments
/// or releases.
fn current(copies: impl IntoIterator<Item = Record>) -> Option<Record> {
    copies
        .into_iter()
        .max_by_key(|record| (record.node.is_alive(), record.modified))
}

fn read_all(dir: &Path, extension: &str) -> Vec<Record> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|path| path.extension() == Some(extension.as_ref()))
        .collect();
    paths.sort();
    paths.truncate(RECORDS_MAX);
    paths.iter().filter_map(|path| read(path)).collect()
}

fn read(path: &Path) -> Option<Record> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if !metadata.is_file() || metadata.len() > RECORD_BYTES_MAX {
        return None;
    }
    let mut record: Record = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    record.modified = (metadata.mtime(), metadata.mtime_nsec());
    let boot_id = platform::boot_id();
    // A reboot empties that directory, and in a container the service may see another boot ID.
    if !path.starts_with(SERVICE_DIR)
        && !record.boot_id.is_empty()
        && !boot_id.is_empty()
        && record.boot_id != boot_id
    {
        // PIDs and start times repeat after a reboot, but no process has this start time.
        record.node.process_start = u64::MAX;
    }
    Some(record)
}

#[cfg(test)]
mod tests;
