//! Builds the data directory of a new single-node cluster from a snapshot or an etcd import.
//!
//! Invariants:
//! - A directory that holds other data is never written to.
//! - An unfinished directory has a marker file. No node starts in it, and rerunning the same
//!   command restarts or resumes the build.
//! - The cluster ID and the incarnation are newly generated.
//! - Root gives its files to the owner of the directory, or of the one in which it creates that.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_core::id::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Term};
use hstore_core::membership::{Member, Membership};
use hstore_core::settings::is_node_name;
use hstore_net::local::Registry;
use hstore_node::Identity;
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::os::{DirectoryLock, OsDisk};
use hstore_storage::store::NewCluster;
use hstore_term::output;

use crate::data_dir::{self, DataDirOptions, lock_error};
use crate::owner;
use crate::random::{random_cluster_id, random_cluster_name, random_nonzero};
use crate::start_record::StartRecord;

/// Marker file that exists until the directory is complete.
const UNFINISHED: &str = "UNFINISHED";
/// File that holds the cluster ID of the import source.
const SOURCE: &str = "FOLLOWS";
/// Content of the `SOURCE` file if the import has diverged and cannot be resumed.
const DIVERGED: &str = "nothing";
/// Subdirectories removed when an unfinished build is restarted.
const SUBDIRS: [&str; 3] = ["snapshots", "store", "wal"];
/// Files removed when an unfinished build is restarted.
const FILES: [&str; 8] = [
    "identity",
    "identity.tmp",
    "import.tmp",
    "settings.toml",
    "settings.toml.copy",
    "settings.toml.copy.tmp",
    "settings.toml.tmp",
    SOURCE,
];
const FIRST_NODE: NodeId = NodeId(1);

/// A data directory under construction. It stays locked until the builder is dropped.
#[derive(Debug)]
pub struct DataDirBuilder {
    /// The absolute path of the directory.
    pub data: PathBuf,
    /// The name of the node.
    pub name: String,
    /// The name of the new cluster.
    pub cluster_name: String,
    cluster: ClusterId,
    incarnation: Incarnation,
    /// Whether the directory did not exist before.
    is_new: bool,
    disk: OsDisk,
    _lock: DirectoryLock,
}

impl DataDirBuilder {
    /// Locks and prepares a directory that is empty or that `command` left unfinished. `command`
    /// and `argument` are written to the marker file.
    pub fn create(
        options: &DataDirOptions,
        command: &str,
        argument: &str,
    ) -> Result<DataDirBuilder, CodedError> {
        for (name, kind) in [(&options.name, "node"), (&options.cluster, "cluster")] {
            if let Some(name) = name.as_deref().filter(|name| !is_node_name(name)) {
                return Err(coded_error!(
                    InvalidArgument,
                    "invalid {kind} name `{name}`: use letters, digits, . _ -"
                ));
            }
        }
        let cwd = data_dir::current_dir()?;
        let registry = Registry::for_current_user();
        let (data, name) = resolve_dir(&cwd, &registry, options, command)?;
        check_empty(&data, command)?;
        let disk = OsDisk::new();
        let first_new = data.ancestors().take_while(|dir| !dir.exists()).last();
        let is_new = first_new.is_some();
        disk.create_dir_all(&data).io_context(data.display())?;
        if let Some(dir) = first_new {
            owner::copy(&dir.join(".."), dir);
        }
        let lock = disk
            .lock(&data)
            .map_err(|error| lock_error(&error, &registry))?;
        owner::copy(&data, &data.join("LOCK"));
        // Another process may have used the directory before it was locked.
        check_empty(&data, command)?;
        let builder = DataDirBuilder {
            data,
            name,
            cluster_name: options.cluster.clone().unwrap_or_else(random_cluster_name),
            cluster: random_cluster_id(),
            incarnation: Incarnation(random_nonzero()),
            is_new,
            disk,
            _lock: lock,
        };
        builder.write_file(UNFINISHED, &format!("{command} {argument}"))?;
        builder.clear().io_context(builder.data.display())?;
        Ok(builder)
    }

    /// Reopens an unfinished import from the cluster `source`. Returns `None` if the import has to
    /// start from scratch.
    pub fn resume(
        options: &DataDirOptions,
        command: &str,
        source: u64,
    ) -> Result<Option<DataDirBuilder>, CodedError> {
        let cwd = data_dir::current_dir()?;
        let registry = Registry::for_current_user();
        let (data, _name) = resolve_dir(&cwd, &registry, options, command)?;
        let Ok(recorded_source) = std::fs::read_to_string(data.join(SOURCE)) else {
            return Ok(None);
        };
        if !is_unfinished(&data, command) {
            return Ok(None);
        }
        let unusable = |text: &str| {
            coded_error!(
                DataUnusable,
                "the data directory {} {text}",
                output::path(&data)
            )
            .hint("remove the directory, or use a different --data")
        };
        if recorded_source.trim() == DIVERGED {
            return Err(unusable("has diverged from its source"));
        }
        if recorded_source.trim() != format!("{source:016x}") {
            return Err(unusable("was imported from another source"));
        }
        let disk = OsDisk::new();
        let lock = disk
            .lock(&data)
            .map_err(|error| lock_error(&error, &registry))?;
        let identity = data_dir::read_identity(&data)?;
        let record = StartRecord::read(&data)?;
        let (Some(identity), Some(record)) = (identity, record) else {
            return Ok(None);
        };
        Ok(Some(DataDirBuilder {
            data,
            name: record.name,
            cluster_name: identity.cluster_name,
            cluster: identity.cluster,
            incarnation: identity.incarnation,
            is_new: false,
            disk,
            _lock: lock,
        }))
    }

    /// Records the source cluster ID, which makes the import resumable.
    pub fn set_source(&self, source: u64) -> Result<(), CodedError> {
        self.write_file(SOURCE, &format!("{source:016x}"))
    }

    /// Prevents the import from being resumed.
    pub fn mark_diverged(&self) -> Result<(), CodedError> {
        self.write_file(SOURCE, DIVERGED)
    }

    fn write_file(&self, name: &str, text: &str) -> Result<(), CodedError> {
        let path = self.data.join(name);
        let result = self.disk.open(&path, OpenMode::Create).and_then(|file| {
            file.set_len(0)?;
            file.write_at(0, text.as_bytes())?;
            file.sync_data()?;
            self.disk.sync_dir(&self.data)
        });
        result.io_context(path.display())
    }

    /// Removes the files that were written so far, or by a previous attempt.
    pub fn clear(&self) -> std::io::Result<()> {
        for dir in SUBDIRS.map(|name| self.data.join(name)) {
            if self.disk.exists(&dir)? {
                self.disk.remove_dir_all(&dir)?;
            }
        }
        for file in FILES.map(|name| self.data.join(name)) {
            if self.disk.exists(&file)? {
                self.disk.remove_file(&file)?;
            }
        }
        self.disk.sync_dir(&self.data)
    }

    /// Removes the files of a build that failed, and the directory if it was created for it. If
    /// that fails too, the directory stays marked as unfinished.
    pub fn abandon(self) {
        let cleared = self.clear();
        let unmarked = cleared.and_then(|()| self.disk.remove_file(&self.data.join(UNFINISHED)));
        if unmarked.is_ok() && self.is_new && !data_dir::is_used(&self.data, &[]) {
            let _ignored = self.disk.remove_dir_all(&self.data).is_err();
        }
    }

    /// Returns the directory for the initial snapshot.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.data.join("snapshots")
    }

    /// Returns the disk that holds the directory.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk)
    }

    /// Returns the cluster metadata for the initial snapshot. The log continues after `last`, but
    /// terms start over: every cluster is bootstrapped in term 0.
    pub fn initial_cluster(&self, last: LogIndex) -> NewCluster {
        let last = LogId {
            term: Term(0),
            leader: NodeId(0),
            index: last,
        };
        let member = Member {
            name: self.name.clone(),
            incarnation: self.incarnation,
            // The node advertises its addresses when it starts.
            ..Member::default()
        };
        NewCluster {
            cluster_id: self.cluster,
            last,
            membership: Membership {
                log_id: Some(last),
                voters: vec![[FIRST_NODE].into()],
                members: [(FIRST_NODE, member)].into(),
            },
        }
    }

    /// Writes the node's identity and name. `start` still rejects the directory until `finish` is
    /// called.
    pub fn write_identity(&self, initial: &NewCluster) -> Result<(), CodedError> {
        let name = self.cluster_name.clone();
        let identity = Identity::bootstrap(self.cluster, name, self.incarnation);
        data_dir::write_identity(&identity.member(initial.last.index), &self.data)?;
        let record = StartRecord {
            name: self.name.clone(),
            ..StartRecord::default()
        };
        record.write(&self.data)
    }

    /// Lets the time of the first start decide the cluster's revision. The identity must be written.
    pub fn skip_revisions_at_start(&self) -> Result<(), CodedError> {
        let mut record = StartRecord::read(&self.data)?.unwrap_or_default();
        record.skips_revisions = true;
        record.write(&self.data)
    }

    /// Removes the marker file, which allows a node to start in the directory.
    pub fn finish(&self) -> Result<(), CodedError> {
        for name in SUBDIRS.into_iter().chain(FILES) {
            owner::copy(&self.data, &self.data.join(name));
        }
        let marker = self.data.join(UNFINISHED);
        self.disk
            .remove_file(&marker)
            .and_then(|()| self.disk.sync_dir(&self.data))
            .io_context(marker.display())?;
        // The source file is ignored once the marker is gone, so its removal may fail.
        let _ignored = self.disk.remove_file(&self.data.join(SOURCE)).is_err();
        Ok(())
    }
}

/// Returns the directory and node name to use: those in `options`, those of the only directory that
/// `command` left unfinished, or unused ones.
fn resolve_dir(
    cwd: &Path,
    registry: &Registry,
    options: &DataDirOptions,
    command: &str,
) -> Result<(PathBuf, String), CodedError> {
    if options.data.is_none() && options.name.is_none() {
        let candidates = std::fs::read_dir(cwd.join(data_dir::ROOT))
            .into_iter()
            .flatten();
        let mut candidates: Vec<PathBuf> = candidates
            .filter_map(|entry| Some(entry.ok()?.path()))
            .filter(|path| is_unfinished(path, command))
            .collect();
        if candidates.len() == 1 {
            let data = candidates.remove(0);
            let name = data.file_name().unwrap_or_default().to_string_lossy();
            let name = name.into_owned();
            return Ok((data, name));
        }
    }
    data_dir::for_new_node(
        cwd,
        registry,
        options.data.as_deref(),
        options.name.as_deref(),
    )
}

/// Fails unless the directory is empty or `command` left it unfinished.
fn check_empty(data: &Path, command: &str) -> Result<(), CodedError> {
    // A crash can leave the marker empty, so a marker alone does not count as data.
    if data_dir::is_used(data, &[UNFINISHED]) && !is_unfinished(data, command) {
        return Err(
            coded_error!(Conflict, "the directory {} is not empty", data.display())
                .hint("use a different --data or an unused --name"),
        );
    }
    Ok(())
}

fn is_unfinished(data: &Path, command: &str) -> bool {
    read_marker(data).is_some_and(|text| text.starts_with(command))
}

/// Returns the content of the marker file if the directory is unfinished.
fn read_marker(data: &Path) -> Option<String> {
    let marker = data.join(UNFINISHED);
    // A truncated or unreadable marker still counts.
    marker
        .is_file()
        .then(|| std::fs::read_to_string(marker).unwrap_or_default())
}

/// Fails if a restore, import or recovery of the locked directory has not finished.
pub fn check_finished(data: &Path) -> Result<(), CodedError> {
    crate::recovery::prepare_start(data)?;
    let Some(text) = read_marker(data) else {
        return Ok(());
    };
    Err(coded_error!(
        DataUnusable,
        "the data directory {} is incomplete ({})",
        output::path(data),
        text.trim()
    )
    .hint("run that command again, or remove the directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        assert_eq!(check_empty(dir.path(), "restore"), Ok(()));
    }

    #[test]
    fn empty_marker_allows_a_rerun_unless_there_is_other_data() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(UNFINISHED), "").unwrap();
        assert!(check_finished(dir.path()).is_err());
        assert_eq!(check_empty(dir.path(), "restore"), Ok(()));
        std::fs::write(dir.path().join("identity"), "").unwrap();
        assert!(check_empty(dir.path(), "restore").is_err());
    }
}
