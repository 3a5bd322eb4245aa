//! Replaces every file that may hold a compacted value (ADR 0042).
//!
//! Invariants:
//! - Files are removed only by the regular compaction, purge and retention.
//! - Whatever may still hold such a value afterward is reported.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::wal::Wal;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::{Obstacle, POLL, copies, supersede};
use crate::background::checkpoints::Purge;

/// How long to wait until a file is no longer in use.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// How long the followers get to fetch the entries before they are purged.
const FOLLOWER_WAIT: Duration = Duration::from_secs(3);

/// The cluster option with the location of the continuous backup.
const BACKUP: &str = "backup";

/// Returns the places that may still hold a compacted value. A compaction pass must have finished.
pub(super) async fn run(context: &Context) -> Vec<String> {
    let steps = [
        ("the store's segments", release_segments(context).await),
        ("the WAL", replace_wal(context).await),
        ("the snapshots", remove_snapshots(context).await),
        ("the store's engine", rewrite_engine(context).await),
    ];
    let failures = steps
        .into_iter()
        .filter_map(|(place, result)| Some(format!("{place}: {}; erase again", result.err()?)));
    let mut remaining: Vec<String> = failures.collect();
    let dir = &context.local.config.data_dir;
    let backup = context
        .consensus
        .store()
        .options()
        .get(BACKUP)
        .map(PathBuf::from);
    let find = move |disk: &dyn Disk, dir: &Path| copies::find(disk, dir, backup.as_deref());
    match inspect(context, find).await {
        Ok(places) => remaining.extend(places),
        Err(error) => remaining.push(format!("cannot list {}: {error}", dir.display())),
    }
    remaining
}

/// Waits until the segments that compaction has rewritten are removed.
async fn release_segments(context: &Context) -> Result<(), Obstacle> {
    let store = context.consensus.store();
    if !store.damaged_segments().is_empty() {
        return Err(Obstacle::DamageRemains);
    }
    let rewritten = store.detached_segments();
    let is_done = || async {
        context.capacity.wake_compaction.notify_one();
        Ok(store.detached_segments().is_disjoint(&rewritten))
    };
    wait_until(WAIT_MAX, Obstacle::SnapshotInUse, is_done).await
}

async fn replace_wal(context: &Context) -> Result<(), Obstacle> {
    let consensus = &context.consensus;
    supersede::check_free_space(context, context.local.config.segment_bytes.into()).await?;
    let start = |wal: &mut Wal| Ok((wal.start_clean_segment()?, *wal.segments().end()));
    let (obsolete, first) = consensus.log.with_wal(start).await?;
    context.state.run(move || obsolete.remove()).await??;
    let last = consensus.replica.last_index();
    // Uncommitted entries may be truncated instead of applied.
    let is_applied =
        || async { Ok(supersede::applied(context) >= last.min(consensus.replica.last_index())) };
    wait_until(WAIT_MAX, Obstacle::Uncommitted, is_applied).await?;
    supersede::write_snapshot(context).await?;
    let has_no_backlog = || async { Ok(!consensus.replication.has_lagging_follower()) };
    let _they_get_a_snapshot = wait_until(FOLLOWER_WAIT, Obstacle::LogInUse, has_no_backlog).await;
    supersede::purge_before(context, first, Purge::Damage).await?;
    // A regular purge removes its files in the background.
    let is_old = move |name: &String| {
        let stem = name.strip_suffix(".wal").or(name.strip_suffix(".spare"));
        stem.and_then(|stem| stem.parse().ok())
            .is_some_and(|sequence: u64| sequence < first)
    };
    let is_gone = move |disk: &dyn Disk, dir: &Path| {
        let dir = dir.join("wal");
        // A recycled spare leaves an empty file behind.
        let is_empty = |name: &String| {
            let file = disk.open(&dir.join(name), OpenMode::Read);
            file.is_ok_and(|file| file.is_empty().unwrap_or(false))
        };
        Ok(disk
            .list(&dir)?
            .into_iter()
            .filter(is_old)
            .all(|name| is_empty(&name)))
    };
    wait_until(WAIT_MAX, Obstacle::LogInUse, || inspect(context, is_gone)).await
}

/// Waits until only the newest snapshot is left.
async fn remove_snapshots(context: &Context) -> Result<(), Obstacle> {
    let count = |disk: &dyn Disk, dir: &Path| {
        let names = hstore_storage::snapshot::snapshots(disk, &dir.join("snapshots"));
        Ok(names.map_err(io::Error::other)?.len())
    };
    let is_done = || async {
        context.consensus.log.snapshot_files().remove_old().await?;
        Ok(inspect(context, count).await? <= 1)
    };
    wait_until(WAIT_MAX, Obstacle::SnapshotInUse, is_done).await
}

async fn rewrite_engine(context: &Context) -> Result<(), Obstacle> {
    let is_done = || async {
        let store = context.consensus.store().clone();
        let rewrite = move || store.rewrite_engine(&|| true);
        Ok(context.state.run(rewrite).await??)
    };
    wait_until(WAIT_MAX, Obstacle::StoreBusy, is_done).await
}

/// Runs a blocking look at the data directory.
async fn inspect<T: Send + 'static>(
    context: &Context,
    look: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Obstacle> {
    let disk = context.env.disk.clone();
    let dir = context.local.config.data_dir.clone();
    Ok(context.state.run(move || look(&*disk, &dir)).await??)
}

async fn wait_until<F: Future<Output = Result<bool, Obstacle>>>(
    limit: Duration,
    obstacle: Obstacle,
    is_done: impl Fn() -> F,
) -> Result<(), Obstacle> {
    let deadline = Instant::now() + limit;
    while !is_done().await? {
        if Instant::now() >= deadline {
            return Err(obstacle);
        }
        sleep(POLL).await;
    }
    Ok(())
}
