//! `restore` for etcd's files: creates the data directory of a new cluster from an etcd snapshot.
//!
//! The whole file is verified before anything is written.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_backup::restore::{Newest, Restorer};
use hstore_core::auth::{PasswordHash, TokenKey};
use hstore_core::id::{ClusterId, LogId, LogIndex, NodeId, Revision, Term};
use hstore_core::membership::Membership;
use hstore_etcd_snapshot::{
    Contents, Error, EtcdDirectory, EtcdSnapshot, is_etcd_directory, is_etcd_file,
};
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::owner::start_hint;
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::SnapshotReader;
use hstore_storage::store::{self, NewCluster, StoreError};
use hstore_term::phrase::count;
use hstore_term::progress::Progress;
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;

use super::restore::{fill_directory, print_revision, print_root_note};
use crate::args::{Output, Restore};

/// Returns whether `path` is a snapshot or a data directory of etcd.
pub(super) fn is_etcd(path: &Path) -> bool {
    is_etcd_file(&OsDisk::new(), path) || is_etcd_directory(path)
}

fn open(path: &Path, skips_hash_check: bool) -> Result<EtcdSnapshot, CommandError> {
    let mut progress = progress_printer();
    let snapshot = if path.is_dir() {
        EtcdDirectory::open(path, None, &mut progress)
            .and_then(|it| it.replay(rand::random(), None, &mut progress))
            .map(|(snapshot, _checksums)| snapshot)
    } else {
        EtcdSnapshot::open(&OsDisk::new(), path, &mut progress)
    };
    let snapshot = snapshot.map_err(file_error)?;
    if snapshot.contents().sha256.is_none() && !path.is_dir() && !skips_hash_check {
        let error = command_error!(
            InvalidArgument,
            "{} has no checksum, so it may be damaged or lack the latest writes",
            path.display()
        );
        return Err(error.hint("pass etcd's whole data directory instead, or --skip-hash-check"));
    }
    Ok(snapshot)
}

/// Writes etcd's data as a snapshot file of hstore in `dir`, and returns the file.
pub(super) fn convert(
    path: &Path,
    dir: &Path,
    skips_hash_check: bool,
) -> Result<PathBuf, CommandError> {
    let snapshot = open(path, skips_hash_check)?;
    let key = TokenKey(rand::random());
    let (machine, _about_users) = snapshot.machine(key).map_err(file_error)?;
    let last = LogId {
        term: Term(0),
        leader: NodeId(0),
        index: LogIndex(1),
    };
    let cluster = NewCluster {
        cluster_id: ClusterId(0),
        last,
        membership: Membership::default(),
    };
    let disk = Arc::new(OsDisk::new());
    let mut progress = progress_printer();
    let written = snapshot.restore(disk, dir, &cluster, &machine, &mut progress);
    written.map_err(file_error)
}

pub(super) async fn run(
    path: &Path,
    restore: &Restore,
    root_password: Option<&PasswordHash>,
    output: Output,
) -> Result<Exit, CommandError> {
    let snapshot = open(path, restore.point.skip_hash_check)?;
    let key = TokenKey(rand::random());
    let (machine, warnings) = snapshot.machine(key).map_err(file_error)?;
    let fill = async |restorer: Restorer<'_>| {
        let newest = Newest::of(&machine);
        let machine = restorer.initial_state(machine, newest)?;
        let builder = restorer.builder;
        let initial = builder.initial_cluster(LogIndex(1));
        let dir = builder.snapshot_dir();
        let progress = &mut progress_printer();
        let written = snapshot.restore(builder.disk(), &dir, &initial, &machine, progress);
        let written = written.map_err(file_error)?;
        // Reading the result back shows that a node can load it, and counts the live keys.
        let reader = SnapshotReader::open(&OsDisk::new(), &written).map_err(StoreError::from);
        let summary = reader.and_then(store::inspect).map_err(|error| {
            CommandError::new(error.code(), format!("{}: {error}", written.display()))
        })?;
        restorer.complete(&initial)?;
        Ok((machine, summary.keys))
    };
    let (builder, (machine, keys)) = fill_directory(restore, root_password, fill).await?;
    let restored = Restored {
        contents: snapshot.contents(),
        keys,
        revision: machine.revision(),
        warnings,
    };
    restored.print(restore, &builder, output);
    if root_password.is_some() {
        print_root_note(output, machine.auth().is_enabled());
    }
    Ok(Exit::Ok)
}

pub(super) fn progress_printer() -> impl FnMut(hstore_etcd_snapshot::Progress) {
    let mut step = "";
    let mut printer = Progress::new("", 0);
    let mut done_bytes = 0;
    move |update| {
        if update.step != step {
            step = update.step;
            done_bytes = 0;
            printer = Progress::new(step, update.total_bytes);
        }
        printer.add(update.done_bytes.saturating_sub(done_bytes));
        done_bytes = update.done_bytes;
    }
}

pub(super) fn file_error(error: Error) -> CommandError {
    let converted = CommandError::new(error.code(), error.to_string());
    match error {
        Error::Damaged { .. } => {
            converted.hint("use another copy, or save a new one with etcdctl snapshot save FILE")
        }
        _other => converted,
    }
}

struct Restored<'a> {
    contents: &'a Contents,
    keys: u64,
    revision: Revision,
    warnings: Vec<String>,
}

impl Restored<'_> {
    fn print(&self, restore: &Restore, builder: &DataDirBuilder, output: Output) {
        let Contents {
            leases,
            users,
            roles,
            is_auth_enabled,
            ..
        } = *self.contents;
        if output.is_json() {
            output::print_line(json!({
                "result": "restored",
                "format": "etcd",
                "cluster": builder.cluster_name,
                "node": builder.name,
                "data": builder.data.display().to_string(),
                "revision": self.revision.0,
                "source_revision": self.contents.revision.0,
                "keys": self.keys,
                "leases": leases,
                "users": users,
                "roles": roles,
                "auth_enabled": is_auth_enabled,
                "warnings": self.warnings,
            }));
            return;
        }
        for warning in &self.warnings {
            output::eprint_line(format_args!("warning: {warning}"));
        }
        output::print_line(format_args!(
            "restored {} at revision {} as node {} of the new cluster {}",
            count(self.keys, "key"),
            self.contents.revision,
            builder.name,
            builder.cluster_name
        ));
        let auth = if is_auth_enabled {
            "enabled"
        } else {
            "disabled"
        };
        output::eprint_line(format_args!(
            "  etcd    {leases} leases, {users} users, {roles} roles; authentication is {auth}"
        ));
        print_revision(restore, self.contents.revision, self.revision);
        let data = output::path(&builder.data);
        output::eprint_line(format_args!("  data    {data}"));
        output::eprint_line(format_args!("  start   {}", start_hint(&builder.data, "")));
    }
}
