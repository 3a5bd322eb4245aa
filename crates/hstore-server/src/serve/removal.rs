//! Makes a removal outlast the process. Otherwise the node would serve again whenever the members
//! that know of the removal are down.
//!
//! The record is the name of an empty file, so it needs no free block and cannot be torn. It has the
//! IDs, so it does not apply to the node that `recover` creates in the same directory.

use std::fs::File;
use std::path::{Path, PathBuf};

use hstore_node::Identity;
use hstore_term::{CommandError, command_error};

use super::errors::REJOIN_HINT;

/// Entrypoint scripts search the log for this text.
pub(crate) const ETCD_LOG_LINE: &str = "the member has been permanently removed from the cluster";

fn path(data: &Path, identity: &Identity) -> PathBuf {
    data.join(format!("removed-{}-{}", identity.cluster, identity.node))
}

pub(super) fn record(data: &Path, identity: &Identity) {
    tracing::warn!("{ETCD_LOG_LINE}");
    let created = File::create(path(data, identity)).and_then(|file| file.sync_all());
    if let Err(error) = created.and_then(|()| File::open(data)?.sync_all()) {
        tracing::error!(%error, "cannot record the removal; do not start this node again");
    }
}

/// Deletes the record after a recovery, because the chart's scripts do not compare its IDs.
pub(super) fn forget(data: &Path, identity: &Identity) {
    let _usually_absent = std::fs::remove_file(path(data, identity));
}

/// Fails if the node in `data` was removed.
pub(super) fn check(data: &Path, identity: &Identity) -> Result<(), CommandError> {
    if !path(data, identity).exists() {
        return Ok(());
    }
    let (data, name, id) = (data.display(), &identity.cluster_name, identity.cluster);
    Err(command_error!(
        NodeRemoved,
        "the node in {data} was removed from the cluster {name} ({id})"
    )
    .hint(REJOIN_HINT))
}
