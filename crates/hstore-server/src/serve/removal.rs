//! Makes a removal outlast the process, and ends the access that the member's files would give.
//! Otherwise the node would serve again whenever the members that know of the removal are down.
//!
//! Each record is the name of an empty file, so it needs no free block and cannot be torn. It has the
//! IDs, so it does not apply to the node that `recover` creates in the same directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_node::{Identity, SET_ASIDE_PREFIXES};
use hstore_runtime::data_dir::read_identity;
use hstore_runtime::replay_target;
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, Exit, command_error, output};

use super::errors::REJOIN_HINT;
use super::security::certificates;

/// Entrypoint scripts search the log for this text.
pub(crate) const ETCD_LOG_LINE: &str = "the member has been permanently removed from the cluster";

fn path(data: &Path, identity: &Identity) -> PathBuf {
    data.join(format!("removed-{}-{}", identity.cluster, identity.node))
}

/// Returns the record that [`remove_keys`] has succeeded.
fn keyless_path(data: &Path, identity: &Identity) -> PathBuf {
    path(data, identity).with_extension("keyless")
}

fn create(data: &Path, record: &Path) -> io::Result<()> {
    File::create(record)?.sync_all()?;
    File::open(data)?.sync_all()
}

pub(super) fn record(data: &Path, identity: &Identity) {
    tracing::warn!("{ETCD_LOG_LINE}");
    if let Err(error) = create(data, &path(data, identity)) {
        tracing::error!(%error, "cannot record the removal; do not start this node again");
    }
}

pub(super) fn is_recorded(data: &Path, identity: &Identity) -> bool {
    path(data, identity).exists()
}

/// Deletes the records after a recovery, because the chart's scripts do not compare their IDs.
pub(super) fn forget(data: &Path, identity: &Identity) {
    for record in [keyless_path(data, identity), path(data, identity)] {
        let _usually_absent = fs::remove_file(record);
    }
}

/// Fails if the node in `data` was removed.
pub(super) fn check(data: &Path, identity: &Identity) -> Result<(), CommandError> {
    if !is_recorded(data, identity) {
        return Ok(());
    }
    let data = data.display();
    let name = &identity.cluster_name;
    let id = identity.cluster;
    Err(command_error!(
        NodeRemoved,
        "the node in {data} was removed from the cluster {name} ({id})"
    )
    .hint(REJOIN_HINT))
}

/// Removes the keys of a removed node whose last process did not. Does nothing for other nodes.
pub(super) fn resume(data: &Path) -> Result<(), CommandError> {
    if let Ok(Some(identity)) = read_identity(data)
        && is_recorded(data, &identity)
        && !keyless_path(data, &identity).exists()
        && let Ok(_lock) = OsDisk::new().lock(data)
    {
        remove_keys(data, &identity)?;
    }
    Ok(())
}

/// Removes the keys that the cluster generated from every file of hstore in `data`, and keeps all
/// other data. The directory must be locked, and no thread of its node may be running.
pub(super) fn remove_keys(data: &Path, identity: &Identity) -> Result<(), CommandError> {
    let mut failures = Vec::new();
    if let Err(error) = certificates::erase(data) {
        failures.push(format!("{} ({error})", output::path(&data.join("tls"))));
    }
    let mut dirs = vec![data.to_owned()];
    dirs.extend(entries(data, is_set_aside));
    for dir in dirs {
        if let Err(error) = rewrite(&dir, identity) {
            failures.push(format!("{} ({})", output::path(&dir), error.message()));
        }
        failures.extend(fragments(&dir).iter().map(|it| output::path(it)));
    }
    if !failures.is_empty() {
        return Err(keys_remain(data, &failures.join(", ")));
    }
    tracing::info!("removed the cluster's keys from the data directory");
    Ok(create(data, &keyless_path(data, identity)).io_context(data.display())?)
}

/// Returns the error of a removed node that may have left keys in `places`.
pub(super) fn keys_remain(data: &Path, places: &str) -> CommandError {
    let message = format!("the node was removed, but the cluster's keys may remain in {places}");
    let hint = format!(
        "to try again, run hstore-server start --data {}\n\
         or else delete those files, or replace the keys with hstore-server tls rotate-ca and \
         hstore-cli auth rotate-key",
        output::path(data)
    );
    let error = CommandError::new(ErrorCode::NodeRemoved, message);
    error.hint(hint).exit(Exit::Failure)
}

fn rewrite(dir: &Path, identity: &Identity) -> Result<(), CommandError> {
    if !["wal", "snapshots", "store"]
        .iter()
        .any(|name| dir.join(name).exists())
    {
        return Ok(());
    }
    let result = hstore_node::remove_keys(replay_target(dir, identity.cluster)?);
    result.map_err(|error| CommandError::new(error.code(), error.to_string()))
}

/// Returns what hstore has kept in `dir` of damaged files, or inside a mount point. It cannot be
/// rewritten, and may hold data that no other file has.
fn fragments(dir: &Path) -> Vec<PathBuf> {
    let mut found = entries(&dir.join("damaged"), |_name| true);
    for name in ["wal", "snapshots", "store"] {
        let is_kept = |name: &str| is_set_aside(name) || name.strip_suffix(".torn").is_some();
        found.extend(entries(&dir.join(name), is_kept));
    }
    found
}

fn is_set_aside(name: &str) -> bool {
    SET_ASIDE_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Lists the matching entries of `dir`. A link leads to the operator's files, and is left out.
fn entries(dir: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let matching = all.filter(|entry| matches(&entry.file_name().to_string_lossy()));
    let paths = matching.map(|entry| entry.path());
    paths.filter(|path| !path.is_symlink()).collect()
}
