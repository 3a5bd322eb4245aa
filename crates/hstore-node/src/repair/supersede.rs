//! Makes WAL segments and snapshot files obsolete by writing a new snapshot, and removes them.
//!
//! Files are removed only by the regular purge and retention, and so only once a durable snapshot
//! covers them.

use std::time::Duration;

use hstore_core::id::LogIndex;
use hstore_storage::wal::Wal;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::{Obstacle, POLL};
use crate::background::checkpoints::Purge;

/// How long to wait for entries to be applied, or for a purge.
const WAIT_MAX: Duration = Duration::from_secs(15);

const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(30);

/// openraft ignores a request for a snapshot while it builds one, so the request is repeated.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

/// Fails unless `bytes` more would leave space for a WAL segment. A full disk stops the node.
pub(super) async fn check_free_space(context: &Context, bytes: u64) -> Result<(), Obstacle> {
    let disk = context.env.disk.clone();
    let dir = context.local.config.data_dir.clone();
    let free = context.state.run(move || disk.free_bytes(&dir)).await??;
    let needed = bytes + u64::from(context.local.config.segment_bytes);
    if free < needed {
        return Err(Obstacle::NoSpace { needed, free });
    }
    Ok(())
}

/// Replaces every current WAL segment.
pub(super) async fn replace_wal(context: &Context) -> Result<(), Obstacle> {
    let consensus = &context.consensus;
    check_free_space(context, context.local.config.segment_bytes.into()).await?;
    let start = |wal: &mut Wal| wal.start_segment().map(|()| *wal.segments().end());
    let segment = consensus.log.with_wal(start).await?;
    // The last entries may commit only once a follower has a snapshot instead of the damaged ones.
    write_snapshot(context).await?;
    context.checkpoints.purge(Purge::Damage).await?;
    let last = consensus.replica.last_index();
    let deadline = Instant::now() + WAIT_MAX;
    let mut purged_at = Instant::now();
    // Uncommitted entries may be truncated instead of applied.
    while applied(context) < last.min(consensus.replica.last_index()) {
        if Instant::now() >= deadline {
            return Err(Obstacle::Uncommitted);
        }
        // A purge ends only the streams that are open. One that was still waiting for its first,
        // damaged entry would delay it for good.
        if purged_at.elapsed() >= REQUEST_INTERVAL {
            purged_at = Instant::now();
            context.checkpoints.purge(Purge::Damage).await?;
        }
        sleep(POLL).await;
    }
    write_snapshot(context).await?;
    purge_before(context, segment, Purge::Damage).await?;
    consensus.log.log_damage().take();
    Ok(())
}

/// Waits until an undamaged snapshot covers everything that has been applied so far.
pub(super) async fn write_snapshot(context: &Context) -> Result<(), Obstacle> {
    let consensus = &context.consensus;
    let applied = applied(context);
    let started_at = Instant::now();
    let mut requested_at: Option<Instant> = None;
    while consensus.log.is_snapshot_damaged()
        || consensus.log.snapshot_log_id().map(|id| id.index) < Some(applied)
    {
        if started_at.elapsed() >= SNAPSHOT_TIMEOUT {
            return Err(Obstacle::SnapshotTimeout);
        }
        if requested_at.is_none() {
            check_space_for_copy(context).await?;
        }
        if requested_at.is_none_or(|at| at.elapsed() >= REQUEST_INTERVAL) {
            requested_at = Some(Instant::now());
            consensus.replica.build_snapshot().await;
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Waits until no snapshot needs a segment that has been repaired.
pub(super) async fn release_segments(context: &Context) -> Result<(), Obstacle> {
    if context.consensus.store().is_checkpoint_damaged() {
        context.consensus.log.snapshot_files().mark_damaged();
        write_snapshot(context).await?;
    }
    Ok(())
}

/// Fails unless there is space for another snapshot.
pub(super) async fn check_space_for_copy(context: &Context) -> Result<(), Obstacle> {
    if context.consensus.store().uses_manifests() {
        return Ok(());
    }
    let stats = context.consensus.store().stats();
    check_free_space(context, stats.live_bytes + stats.write_buffer_bytes).await
}

/// Purges the log up to the newest snapshot, and removes the spare files and the segments before
/// `segment`.
pub(super) async fn purge_before(
    context: &Context,
    segment: u64,
    reason: Purge,
) -> Result<(), Obstacle> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if remove_spares(context).await? >= segment {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Obstacle::LogInUse);
        }
        context.checkpoints.purge(reason).await?;
        sleep(3 * POLL).await;
    }
}

/// Removes the WAL files that hold no entries, and returns the first remaining segment.
pub(super) async fn remove_spares(context: &Context) -> Result<u64, Obstacle> {
    let shrink = |wal: &mut Wal| Ok((wal.shrink()?, *wal.segments().start()));
    let (obsolete, first) = context.consensus.log.with_wal(shrink).await?;
    context.state.run(move || obsolete.remove()).await??;
    Ok(first)
}

pub(super) fn applied(context: &Context) -> LogIndex {
    context.consensus.apply.applied().borrow().index()
}
