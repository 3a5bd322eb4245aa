//! The input and the result of running a server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_client::Dial;
use hstore_core::error::IoContext as _;
use hstore_runtime::data_dir::StartMode;
use hstore_storage::disk::Disk;
use hstore_storage::os::OsDisk;
use hstore_term::CommandError;
use hstore_tls::JoinToken;

use super::formation_record::Listed;
use super::progress::Progress;
use crate::settings::{Settings, Sources};

pub(crate) struct ServeOptions {
    pub(crate) mode: StartMode,
    pub(crate) join: JoinOptions,
    /// Set with etcd's command line.
    pub(crate) etcd: Option<EtcdStart>,
    pub(crate) sources: Sources,
    /// Whether to reuse all settings of the previous start.
    pub(crate) recorded: bool,
    /// Whether this is the child process of `--detach`.
    pub(crate) background: bool,
    /// Whether to run the interactive shell.
    pub(crate) shell: bool,
    pub(crate) progress: Progress,
    /// The disk of the WAL and snapshots: the operating system's, or a wrapper around it.
    pub(crate) disk: Arc<dyn Disk>,
    /// Replaces TCP for outgoing peer connections. Only set for demo nodes (docs/adr/0017).
    pub(crate) peer_dialer: Option<Arc<dyn Dial>>,
}

impl ServeOptions {
    /// Returns the configured memory limit, falling back to the system's.
    pub(super) fn memory_bytes(&self, settings: &Settings) -> Option<u64> {
        settings.memory_bytes.or(self.sources.memory_bytes)
    }
}

/// The arguments of `join` that are not settings, and so are never recorded.
#[derive(Debug, Default)]
pub(crate) struct JoinOptions {
    pub(crate) token: Option<JoinToken>,
    /// How long to keep looking for the cluster, if the user has said so.
    pub(crate) wait: Option<Duration>,
}

/// The parts of etcd's command line that apply only until the member has a cluster.
#[derive(Clone, Debug)]
pub(crate) struct EtcdStart {
    /// All of `--initial-cluster`, or none without that flag.
    pub(crate) members: Vec<Listed>,
    /// The name of a new cluster with several members.
    pub(crate) token: Option<String>,
    /// `--initial-cluster-token` as a cluster name, if it is given.
    pub(crate) explicit_token: Option<String>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub(crate) is_joining: bool,
    pub(crate) forces_new_cluster: bool,
    pub(crate) wal_dir: Option<PathBuf>,
}

impl EtcdStart {
    /// Tells later erasures in `data` where etcd's log is.
    pub(super) fn record_wal_dir(&self, data: &Path) -> Result<(), CommandError> {
        let Some(dir) = &self.wal_dir else {
            return Ok(());
        };
        Ok(std::path::absolute(dir)
            .and_then(|dir| hstore_node::record_etcd_wal_dir(&OsDisk::new(), data, &dir))
            .io_context(format!("cannot record --wal-dir in {}", data.display()))?)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServeOutcome {
    Stopped,
    /// The caller must re-execute the process with this data directory.
    Restart {
        data: PathBuf,
    },
}
