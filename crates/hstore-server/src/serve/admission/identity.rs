//! Checks and creates the identity in a node's data directory.

use std::path::Path;

use hstore_core::id::{ClusterId, Incarnation};
use hstore_node::{Identity, Stage};
use hstore_runtime::data_dir::write_identity;
use hstore_runtime::random::{random_cluster_name, random_nonzero};
use hstore_term::{CommandError, command_error};

use super::join::{self, JoinHosts};
use crate::discover::ClusterView;
use crate::serve::plan::describe_cluster;
use crate::settings::Settings;

/// Fails if the data directory belongs to a different cluster than the requested one.
pub(crate) fn check_cluster(
    settings: &Settings,
    data: &Path,
    identity: Option<&Identity>,
    view: Option<&ClusterView>,
) -> Result<(), CommandError> {
    let Some(identity) = identity.filter(|identity| identity.stage != Stage::Drawn) else {
        return Ok(());
    };
    let ownership = format!(
        "the data directory {} belongs to cluster {} ({})",
        data.display(),
        identity.cluster_name,
        identity.cluster
    );
    let mismatch = |other: &str| {
        command_error!(ClusterMismatch, "{ownership}, {other}")
            .hint("use a different --data, or start the node in its own cluster")
    };
    if let Some(wanted) = &settings.cluster
        && *wanted != identity.cluster_name
        && *wanted != identity.cluster.to_string()
    {
        return Err(mismatch(&format!("not to {wanted}")));
    }
    if let Some(view) = view
        && view.description.cluster_id != identity.cluster.0
    {
        return Err(mismatch(&format!("not to {}", describe_cluster(view))));
    }
    Ok(())
}

/// Returns the identity of an empty node. Its incarnation is durable before any peer sees it.
pub(crate) fn draw_identity(data: &Path) -> Result<Identity, CommandError> {
    let identity = Identity::unassigned(Incarnation(random_nonzero()));
    write_identity(&identity, data)?;
    Ok(identity)
}

pub(crate) fn bootstrap_identity(
    settings: &Settings,
    data: &Path,
) -> Result<Identity, CommandError> {
    let cluster = ClusterId(random_nonzero());
    let name = settings.cluster.clone().unwrap_or_else(random_cluster_name);
    let identity = Identity::bootstrap(cluster, name, Incarnation(random_nonzero()));
    write_identity(&identity, data)?;
    Ok(identity)
}

pub(crate) async fn join_identity(
    identity: Option<Identity>,
    name: &str,
    peer_address: &str,
    view: &ClusterView,
    hosts: &mut JoinHosts,
    data: &Path,
) -> Result<Identity, CommandError> {
    let identity = identity.map_or_else(|| draw_identity(data), Ok)?;
    if identity.stage != Stage::Drawn {
        return Ok(identity);
    }
    let identity = join::allocate(identity, name, peer_address, view, hosts).await?;
    write_identity(&identity, data)?;
    Ok(identity)
}
