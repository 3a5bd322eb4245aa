//! Reads the latest state in an archive, so that the restore of an earlier point does not undo
//! later protections unnoticed.

use std::sync::Arc;

use futures::StreamExt as _;
use hstore_core::auth::Auth;
use hstore_core::command::Command;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_core::id::ClusterId;
use hstore_core::machine::Machine;
use hstore_node::Replay;
use hstore_storage::wal::LogEntry;

use super::point::{replay_to_point, start_before};
use super::{Archive, Plan, RestorePoint, Restorer};
use crate::catalog::Catalog;

/// The end of an archive.
pub(super) struct Latest {
    pub(super) machine: Machine,
    /// The cluster of that state, unless it is the one that is restored.
    pub(super) successor: Option<ClusterId>,
    /// The last users of the clusters whose changes that state may lack: those that a recovery has
    /// replaced, and other successors. A restore has already asked about the changes of its source.
    pub(super) abandoned: Vec<Arc<Auth>>,
}

/// Returns the latest state, or `None` if its users and settings are known to be those at the point.
/// Uses the restorer's directory for a replay, and leaves it empty.
pub(super) async fn read(
    archive: &Archive,
    plan: Plan<'_>,
    restorer: Restorer<'_>,
) -> Result<Option<Latest>, CodedError> {
    let own = plan.catalog.cluster();
    let source = last_successor(archive, plan.catalog).cluster();
    let Some(machine) = read_end(archive, plan, source, restorer).await? else {
        return Ok(None);
    };
    let is_abandoned = |it: &&Catalog| {
        let is_related = it.cluster() == own || it.has_replaced(plan.catalog);
        let is_other_end = it.cluster() != source && archive.successor_of(it).is_none();
        is_related && (is_other_end || machine.topology().has_replaced(it.cluster()))
    };
    let mut abandoned = Vec::new();
    if restorer.users.is_none() {
        for catalog in archive.catalogs().iter().filter(is_abandoned) {
            let end = read_end(archive, plan, catalog.cluster(), restorer).await?;
            abandoned.extend(end.map(|it| Arc::clone(it.auth())));
        }
    }
    Ok(Some(Latest {
        machine,
        successor: Some(source).filter(|it| *it != own),
        abandoned,
    }))
}

/// Like [`read`], for the last state of the cluster `source`.
async fn read_end(
    archive: &Archive,
    plan: Plan<'_>,
    source: ClusterId,
    restorer: Restorer<'_>,
) -> Result<Option<Machine>, CodedError> {
    let is_same_cluster = source == plan.catalog.cluster();
    if is_same_cluster && plan.point == RestorePoint::Latest {
        return Ok(None);
    }
    let catalogs = archive.catalogs();
    let latest = Plan::new(archive, catalogs, Some(source), RestorePoint::Latest)?;
    if is_same_cluster && !may_have_changed(archive, plan, latest).await? {
        return Ok(None);
    }
    // Only a replay shows which commands were refused. Its store is closed before it is removed.
    let builder = restorer.builder;
    let replayed = replay_to_point(archive, latest, &builder.data, restorer.cluster()).await;
    let machine = replayed.map(|(chain, _)| chain.replay.store().machine());
    builder.clear().io_context(builder.data.display())?;
    machine.map(Some)
}

/// Returns the backup of the cluster that has finally replaced that of `catalog`, or `catalog`.
pub(super) fn last_successor<'a>(archive: &'a Archive, catalog: &'a Catalog) -> &'a Catalog {
    let is_final = |it: &Catalog| it.has_replaced(catalog) && archive.successor_of(it).is_none();
    let successors = archive.catalogs().iter().filter(|it| is_final(it));
    // Two restores of one backup have the same ancestors, and the later one has higher revisions.
    let last = successors.max_by_key(|it| it.ranges().last().map(|range| range.last.revision));
    last.unwrap_or(catalog)
}

/// Spares the second replay if both start from one snapshot, and no later entry changes users or
/// settings.
async fn may_have_changed(
    archive: &Archive,
    mut plan: Plan<'_>,
    latest: Plan<'_>,
) -> Result<bool, CodedError> {
    if let RestorePoint::Time(time_us) = plan.point {
        start_before(archive, &mut plan, time_us).await?;
    }
    if plan.snapshot != latest.snapshot {
        return Ok(true);
    }
    let log = plan.catalog.segments_after(plan.snapshot.name.point.index);
    let mut segments = std::pin::pin!(archive.read_segments(log.copied()));
    while let Some((_object, segment)) = segments.next().await {
        for entry in &segment?.entries {
            let id = entry.id;
            let payload = entry.payload.clone();
            let commands = Replay::commands(&LogEntry { id, payload });
            if commands.iter().any(|it| {
                matches!(
                    it,
                    Command::Auth(_) | Command::SetWorkloads(_) | Command::ChangeOptions(_)
                )
            }) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
