//! Frees the disk space that only serves speed: spare WAL segments, the log that slow followers
//! might need, and the free space in sled's file, which never shrinks.
//!
//! Invariant: the WAL is left alone while clients are writing or a member has to catch up.

use std::time::Duration;

use hstore_core::id::Revision;
use tokio::time::Instant;

use super::context::Context;
use super::{Obstacle, TICK, back_off, supersede};
use crate::background::checkpoints::Purge;

/// A node is idle while its log grows more slowly than this.
const IDLE_BYTES_PER_SECOND: u64 = 64 << 10;

pub(super) struct Reclaimer {
    /// The size of the log at the last poll, and the time of that poll.
    appended: (u64, Instant),
    /// The last compaction after which the WAL was shrunk.
    settled: Revision,
    /// When reclamation last failed, and how long to wait from then.
    retry: Option<(Instant, Duration)>,
    /// The size of the engine after its last rewrite.
    engine_bytes: u64,
}

impl Reclaimer {
    pub(super) fn new(context: &Context) -> Reclaimer {
        Reclaimer {
            appended: (context.consensus.log.appended_bytes(), Instant::now()),
            settled: Revision(0),
            retry: None,
            engine_bytes: 0,
        }
    }

    pub(super) async fn poll(&mut self, context: &Context) {
        let (before, since) = self.appended;
        if since.elapsed() < TICK {
            return;
        }
        self.appended = (context.consensus.log.appended_bytes(), Instant::now());
        let is_idle = self.appended.0 - before < IDLE_BYTES_PER_SECOND * since.elapsed().as_secs();
        if self.retry.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return;
        }
        let wal = self.shrink_wal(context, is_idle).await;
        self.retry = self
            .shrink_engine(context)
            .await
            .and(wal)
            .err()
            .map(|reason| {
                tracing::info!(%reason, "postponed reclaiming disk space");
                (Instant::now(), back_off(self.retry.map(|(_, pause)| pause)))
            });
    }

    async fn shrink_wal(&mut self, context: &Context, is_idle: bool) -> Result<(), Obstacle> {
        let consensus = &context.consensus;
        let compacted = context.consensus.store().reclaimed();
        let is_due = is_idle && (compacted > self.settled || context.capacity.is_disk_low());
        if !is_due || context.checkpoints.is_log_needed() {
            return Ok(());
        }
        if consensus.log.log_stats().segments > 1 {
            let segments = consensus.log.with_wal(|wal| Ok(wal.segments())).await?;
            // The spare files go first, because the snapshot may need their space.
            supersede::remove_spares(context).await?;
            supersede::write_snapshot(context).await?;
            consensus.log.snapshot_files().remove_old().await?;
            supersede::purge_before(context, *segments.end(), Purge::Idle).await?;
            tracing::info!("reclaimed disk space from the WAL");
        }
        self.settled = compacted;
        Ok(())
    }

    async fn shrink_engine(&mut self, context: &Context) -> Result<(), Obstacle> {
        let measure = || {
            let store = context.consensus.store().clone();
            context.state.run(move || store.engine_file_bytes())
        };
        if measure().await? <= 4 * self.engine_bytes + u64::from(context.local.config.segment_bytes)
        {
            return Ok(());
        }
        supersede::check_free_space(context, self.engine_bytes).await?;
        let store = context.consensus.store().clone();
        if !context
            .state
            .run(move || store.rewrite_engine(&|| true))
            .await??
        {
            return Err(Obstacle::StoreBusy);
        }
        self.engine_bytes = measure().await?;
        Ok(())
    }
}
