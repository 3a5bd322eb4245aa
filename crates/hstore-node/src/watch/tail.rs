//! The tail task: reads new history once and fans it out to live watchers. It also drives periodic
//! progress notifications.
//!
//! Each response costs more than the events in it. After a fan-out to many watchers, the task
//! therefore pauses briefly, so that the next revisions share their responses and socket writes.
//! The pause delays only delivery. History is still read as it is applied, so a flush and a
//! compaction during the pause cancel no watcher that would otherwise have kept up.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use hstore_storage::store::{HistoryChunk, HistoryRead, Store};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::history::HistorySource;
use super::hub::Hub;
use super::large::LargeRevision;
use crate::raft::AppliedState;

/// The pause for each watcher of the most watched event in the last chunk.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(50);

/// A shorter pause is skipped, because timers would round it up.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The limit on a pause starts at one step. It grows by a step after each pause that collected more
/// than one revision per step, and otherwise starts over.
const PAUSE_STEP: Duration = Duration::from_millis(4);
const PAUSE_STEPS_MAX: u32 = 3;

/// Runs until the node stops.
pub(crate) async fn run_tail(
    hub: Arc<Hub>,
    history: HistorySource,
    mut applied: watch::Receiver<AppliedState>,
    progress_interval: Duration,
) {
    let mut tick = pin!(sleep_until(Instant::now() + progress_interval));
    let mut steps = 1;
    let mut notified = history.store.compacted();
    let mut has_watchers = false;
    loop {
        applied.mark_unchanged();
        let compacted = history.store.compacted();
        let has_work = || hub.has_sweeps() || hub.next_tail_revision().is_some();
        while tail_step(&hub, &history).await && has_work() {
            tokio::task::yield_now().await;
        }
        if !has_watchers {
            // Any watcher is newer than this compaction.
            notified = compacted;
        } else if compacted > notified {
            // An idle client could no longer resume from the last revision that it has been told.
            notified = hub.notify_all().max(compacted);
            continue;
        }
        has_watchers = hub.has_watchers();
        let pause = PAUSE_PER_WATCHER * hub.take_fan_out() as u32;
        let mut held = None;
        let changed = async {
            if pause < PAUSE_MIN {
                return applied.changed().await;
            }
            let reading = read_ahead(&hub, &history.store, &mut applied, &mut held);
            let _elapsed = timeout(pause.min(PAUSE_STEP * steps), reading).await;
            Ok(())
        };
        tokio::select! {
            biased;
            () = &mut tick => {
                hub.tick();
                tick.as_mut().reset(Instant::now() + progress_interval);
            }
            () = hub.wake_tail.notified() => {}
            changed = changed, if has_watchers => {
                if changed.is_err() {
                    // Consensus has stopped. Shutdown will cancel this task.
                    std::future::pending::<()>().await;
                }
            }
        }
        let revisions = held
            .as_ref()
            .map_or(0, |(from, chunk)| chunk.next.0 - from.0);
        steps = if revisions > i64::from(steps) {
            (steps + 1).min(PAUSE_STEPS_MAX)
        } else {
            1
        };
        if let Some((from, chunk)) = held {
            hub.publish(from, HistoryRead::Chunk(chunk));
        }
    }
}

/// Collects newly applied revisions in `held`, with the revision at which they start. Returns once
/// they fill a chunk, or the next one is not in memory. Cancel safe.
async fn read_ahead(
    hub: &Hub,
    store: &Store,
    applied: &mut watch::Receiver<AppliedState>,
    held: &mut Option<(Revision, HistoryChunk)>,
) {
    let size = |record: &Record| size_of::<Record>() + record.key.len() + record.value.len();
    let mut bytes_left = hub.limits().chunk_bytes;
    while bytes_left > 0 && applied.changed().await.is_ok() {
        let next = held.as_ref().map(|(_from, chunk)| chunk.next);
        let revision = store.revision();
        let next = next.or_else(|| hub.next_tail_revision());
        let Some(next) = next.filter(|next| *next <= revision) else {
            continue;
        };
        let Some(more) = store.bounded_tail(next, bytes_left, hub.limits().tombstone_bytes_max)
        else {
            return;
        };
        bytes_left = bytes_left.saturating_sub(more.records.iter().map(size).sum());
        let (_from, chunk) = held.get_or_insert((next, HistoryChunk::default()));
        chunk.records.extend(more.records);
        chunk.next = more.next;
        if chunk.next <= revision {
            return;
        }
    }
}

/// Advances the sweeps and publishes one chunk of history. Returns false if there was no work.
pub(super) async fn tail_step(hub: &Hub, history: &HistorySource) -> bool {
    let has_swept = hub.sweep();
    let Some(from) = hub.next_tail_revision() else {
        return has_swept;
    };
    let bytes = hub.limits().chunk_bytes;
    let tombstones = hub.limits().tombstone_bytes_max;
    let read =
        move |store: &Store| store.bounded_changes(&[KeyRange::all()], from, bytes, tombstones);
    let buffered = history.store.bounded_tail(from, bytes, tombstones);
    let result = match buffered.filter(|chunk| chunk.next > from) {
        Some(chunk) => Some(HistoryRead::Chunk(chunk)),
        None => history.fetch(read).await,
    };
    match result {
        Some(HistoryRead::Chunk(chunk)) if chunk.next == from => {
            if let Some(large) = LargeRevision::read(history, from).await {
                hub.publish_large(large);
            }
        }
        Some(result) => hub.publish(from, result),
        None => {}
    }
    true
}
