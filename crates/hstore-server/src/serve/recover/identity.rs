//! Finds out which member a data directory belongs to, even if it has lost its identity.

use std::fs;
use std::path::Path;

use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, NodeId};
use hstore_node::{Identity, Stage};
use hstore_runtime::StartRecord;
use hstore_runtime::data_dir::{check_not_etcd, has_member_files, read_identity};
use hstore_runtime::random::random_cluster_name;
use hstore_storage::engine::directory::DirectorySource;
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot;
use hstore_storage::store::Store;
use hstore_term::{CommandError, command_error};

/// The node ID in a reconstructed identity, until the membership has been read.
pub(super) const UNKNOWN_NODE: NodeId = NodeId(0);

/// Fails unless `data` is the directory of a member.
pub(super) fn member_identity(data: &Path) -> Result<Identity, CommandError> {
    check_not_etcd(data)?;
    match read_identity(data) {
        Ok(Some(identity)) if identity.stage != Stage::Unassigned => return Ok(identity),
        Err(error) if error.code != ErrorCode::DataCorrupt => return Err(error.into()),
        _ if has_member_files(data) => return reconstruct(data),
        _ => {}
    }
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let members = entries
        .map(|entry| entry.path())
        .filter(|dir| dir.join("identity").exists());
    let example = members
        .min()
        .map_or_else(String::new, |dir| format!(", such as {}", dir.display()));
    let data = data.display();
    Err(
        command_error!(DataUnusable, "{data} is not the data directory of a member").hint(format!(
            "pass the directory that contains the files identity, wal and snapshots{example}"
        )),
    )
}

/// The cluster ID is 0 if only the log is left, which does not record it.
fn reconstruct(data: &Path) -> Result<Identity, CommandError> {
    let newest = snapshot::newest_unverified(&OsDisk, &data.join("snapshots"));
    let snapshot = newest.ok().and_then(|newest| newest.snapshot);
    let cluster = snapshot
        .map(|(_path, header)| header.cluster_id)
        .or_else(|| {
            let store = Some(data.join("store")).filter(|dir| dir.exists())?;
            Store::cluster_of(&DirectorySource::open(&store, String::new).ok()?)
        });
    let settings = StartRecord::read(data)?.unwrap_or_default().settings;
    let name = settings.get("cluster").and_then(|name| name.as_str());
    Ok(Identity::unassigned(Incarnation(0)).join(
        cluster.unwrap_or(ClusterId(0)),
        name.map_or_else(random_cluster_name, str::to_owned),
        UNKNOWN_NODE,
    ))
}
