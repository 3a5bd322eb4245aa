//! A registry of the current user's nodes on this host, stored as one small file per node.
//!
//! A server writes its record once it is listening and removes it on clean shutdown. The CLI reads
//! the records so that users need not type an address. Records are only hints: readers still verify
//! the node's identity. This module must never open a socket.
//!
//! Invariants:
//! - Records are written to a temporary file and renamed, so readers never see a partial one.
//! - A process that has exited is never reported as running, even if its PID has been reused.
//! - A user's registry is not trusted if another user owns it or can write to it.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::tls::{NODE_NAME, Tls};

/// Larger files are not records and are skipped.
const RECORD_BYTES_MAX: u64 = 64 * 1024;
/// Only this many records are read, in file name order.
const RECORDS_MAX: usize = 1024;

/// The record that a running node publishes to other programs of the same user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    /// The node's name, unique in its cluster.
    pub name: String,
    /// The process ID.
    pub pid: u32,
    /// The process start time in clock ticks since boot, used to detect PID reuse. 0 if
    /// unavailable.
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
        let (ca, admin) = (
            self.data.join("tls/ca.pem"),
            self.data.join("tls/admin.pem"),
        );
        let tls = Tls::from_files(Some(&ca), Some((&admin, &admin))).ok()?;
        Some(tls.with_server_name(NODE_NAME))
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

/// One user's directory of node records.
#[derive(Clone, Debug)]
pub struct Registry {
    dir: PathBuf,
    /// Whether the directory may belong to another user.
    is_service: bool,
}

impl Registry {
    /// Returns the current user's registry: `HSTORE_RUNTIME_DIR` if set, otherwise
    /// `$XDG_RUNTIME_DIR/hstore`, otherwise `/tmp/hstore-<uid>`.
    pub fn for_current_user() -> Registry {
        let env_path = |variable: &str| {
            std::env::var_os(variable)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let dir = env_path("HSTORE_RUNTIME_DIR")
            .or_else(|| env_path("XDG_RUNTIME_DIR").map(|dir| dir.join("hstore")))
            .unwrap_or_else(|| {
                std::env::temp_dir().join(format!("hstore-{}", rustix::process::getuid().as_raw()))
            });
        Registry::at(dir)
    }

    /// Returns the registry of the packaged systemd service if the current user is root. Only root
    /// can create it, but the service's user writes its records: use them to connect to the node,
    /// never to signal or start a process.
    pub fn for_system_service() -> Option<Registry> {
        rustix::process::getuid().is_root().then(|| Registry {
            dir: "/run/hstore".into(),
            is_service: true,
        })
    }

    /// Returns the registry stored in `dir`.
    pub fn at(dir: impl Into<PathBuf>) -> Registry {
        Registry {
            dir: dir.into(),
            is_service: false,
        }
    }

    /// Returns the registry directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes a node's record, replacing any previous one.
    pub fn publish(&self, node: &RunningNode) -> io::Result<()> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        self.check_owner()?;
        let text = serde_json::to_vec_pretty(node).map_err(io::Error::other)?;
        let target = self.dir.join(node.file_name());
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

    /// Removes a node's record, unless another process has since replaced it.
    pub fn withdraw(&self, node: &RunningNode) -> io::Result<()> {
        let target = self.dir.join(node.file_name());
        match read(&target) {
            Some(record) if record.pid != node.pid => Ok(()),
            _ => match fs::remove_file(&target) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        }
    }

    /// Returns all records, including stale ones, sorted by cluster name and node name. A missing
    /// directory counts as empty.
    pub fn known(&self) -> Vec<RunningNode> {
        let Ok(entries) = self.check_owner().and_then(|()| fs::read_dir(&self.dir)) else {
            return Vec::new();
        };
        let mut paths: Vec<PathBuf> = entries
            .filter_map(|entry| entry.ok().map(|entry| entry.path()))
            .filter(|path| path.extension() == Some("json".as_ref()))
            .collect();
        paths.sort();
        paths.truncate(RECORDS_MAX);
        let mut nodes: Vec<RunningNode> = paths.iter().filter_map(|path| read(path)).collect();
        nodes.sort_by_cached_key(|node| {
            let cluster = (node.cluster_name.clone(), node.cluster_id.clone());
            (cluster, node.name.clone(), node.node_id)
        });
        nodes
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

    /// Returns the [`RunningNode::tls`] of the node that [`Registry::find`] returns.
    pub fn tls_for(&self, host: &str) -> Option<Tls> {
        self.find(host)?.tls()
    }

    /// Returns one [`RunningNode::tls`] for each cluster that has a running node on this host.
    pub fn any_tls(&self) -> Vec<Tls> {
        let nodes = self.running();
        let clusters = nodes.chunk_by(|a, b| a.cluster_id == b.cluster_id);
        clusters
            .filter_map(|nodes| nodes.iter().find_map(RunningNode::tls))
            .collect()
    }

    /// Rejects a directory that another user could have written to.
    fn check_owner(&self) -> io::Result<()> {
        let metadata = fs::metadata(&self.dir)?;
        let is_owner = metadata.uid() == rustix::process::getuid().as_raw();
        if (is_owner || self.is_service) && metadata.mode() & 0o022 == 0 {
            return Ok(());
        }
        let dir = self.dir.display();
        let message = format!("{dir} is owned or writable by another user");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
    }
}

/// Returns a process's start time in clock ticks since boot, or 0 if the system does not report it.
/// Returns `None` if the process does not exist or is a zombie.
pub fn process_start(pid: u32) -> Option<u64> {
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).ok()?)?;
    match fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())) {
        Ok(stat) => {
            // Field 2 is the command name in parentheses and may contain any character, so parse
            // from the last `)`. Field 3 is the state and field 22 the start time.
            let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
            if matches!(fields.next()?, "Z" | "X") {
                return None;
            }
            fields.nth(18)?.parse().ok()
        }
        Err(_) if Path::new("/proc/self/stat").exists() => None,
        Err(_) => match rustix::process::test_kill_process(pid) {
            Ok(()) | Err(rustix::io::Errno::PERM) => Some(0),
            Err(_) => None,
        },
    }
}

fn read(path: &Path) -> Option<RunningNode> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if !metadata.is_file() || metadata.len() > RECORD_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, id: u64) -> RunningNode {
        let pid = std::process::id();
        RunningNode {
            name: name.to_owned(),
            pid,
            process_start: process_start(pid).expect("this process is running"),
            client_address: "127.0.0.1:2379".to_owned(),
            peer_address: "127.0.0.1:2380".to_owned(),
            cluster_id: "00000000000000c1".to_owned(),
            cluster_name: "k7f2".to_owned(),
            node_id: id,
            data: PathBuf::from("/tmp/data"),
            version: "0.1.0".to_owned(),
        }
    }

    #[test]
    fn publishes_and_withdraws_records() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let registry = Registry::at(dir.path().join("below"));
        assert_eq!(registry.running(), vec![]);
        let (one, two) = (record("n1", 1), record("n2", 7));
        registry.publish(&two).expect("published");
        registry.publish(&one).expect("published");
        registry.publish(&one).expect("published again");
        assert_eq!(registry.running(), vec![one.clone(), two.clone()]);
        registry.withdraw(&one).expect("withdrawn");
        registry.withdraw(&one).expect("withdraw is idempotent");
        assert_eq!(registry.known(), vec![two]);
    }

    #[test]
    fn exited_process_is_known_but_not_running() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let registry = Registry::at(dir.path().join("below"));
        let mut exited = record("n1", 1);
        exited.process_start += 1; // Simulate PID reuse.
        registry.publish(&exited).expect("published");
        assert_eq!(registry.known().len(), 1);
        assert_eq!(registry.running(), vec![]);
    }

    #[test]
    fn withdraw_keeps_record_of_another_process() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let registry = Registry::at(dir.path().join("below"));
        let node = record("n1", 1);
        registry.publish(&node).expect("published");
        let previous = RunningNode {
            pid: node.pid + 1,
            ..node.clone()
        };
        registry.withdraw(&previous).expect("no error");
        assert_eq!(registry.known(), vec![node]);
    }

    #[test]
    fn failed_publication_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let node = record("n1", 1);
        fs::create_dir(dir.path().join(node.file_name())).expect("created");
        let error = Registry::at(dir.path()).publish(&node).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(&dir).expect("listed").count(), 1);
    }

    #[test]
    fn skips_invalid_files() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let registry = Registry::at(dir.path().join("below"));
        let node = record("n1", 1);
        registry.publish(&node).expect("published");
        fs::write(registry.dir().join("a.json"), b"{\"name\":").expect("written");
        fs::write(registry.dir().join("b.json"), vec![b' '; 70_000]).expect("written");
        fs::write(registry.dir().join("c.txt"), b"{}").expect("written");
        assert_eq!(registry.known(), vec![node]);
    }

    #[test]
    fn world_writable_directory_is_not_trusted() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("create temp dir");
        let registry = Registry::at(dir.path().join("below"));
        registry.publish(&record("n1", 1)).expect("published");
        fs::set_permissions(registry.dir(), fs::Permissions::from_mode(0o777)).expect("set");
        assert_eq!(registry.known(), vec![]);
        assert!(registry.publish(&record("n2", 2)).is_err());
    }
}
