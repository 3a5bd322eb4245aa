//! Creates the identity in a node's data directory.

use std::path::Path;

use hstore_core::id::Incarnation;
use hstore_node::Identity;
use hstore_runtime::data_dir::write_identity;
use hstore_runtime::random::{random_cluster_id, random_cluster_name, random_nonzero};
use hstore_term::CommandError;

use crate::settings::Settings;

/// Returns the identity of an empty node: the `existing` one, or else a new one. Its incarnation is
/// durable before any peer sees it.
pub(super) fn unassigned_identity(
    existing: Option<&Identity>,
    data: &Path,
) -> Result<Identity, CommandError> {
    if let Some(identity) = existing {
        return Ok(identity.clone());
    }
    let identity = Identity::unassigned(Incarnation(random_nonzero()));
    write_identity(&identity, data)?;
    Ok(identity)
}

pub(super) fn bootstrap_identity(
    settings: &Settings,
    data: &Path,
) -> Result<Identity, CommandError> {
    let cluster = random_cluster_id();
    let name = settings.cluster.clone().unwrap_or_else(random_cluster_name);
    let identity = Identity::bootstrap(cluster, name, Incarnation(random_nonzero()));
    write_identity(&identity, data)?;
    Ok(identity)
}
