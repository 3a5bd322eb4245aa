//! The catch-up task: reads history for watchers that are behind, one chunk at a time, round-robin.

use std::sync::Arc;

use hstore_core::key::KeyRange;
use hstore_storage::store::{HistoryRead, Store};

use super::history::HistorySource;
use super::hub::Hub;
use super::large::LargeRevision;

/// The amount of history scanned per disk read.
const DISK_CHUNK_BYTES: usize = 1024 * 1024;

/// Runs until the node stops.
pub(crate) async fn catch_up(hub: Arc<Hub>, history: HistorySource) {
    loop {
        if catch_up_step(&hub, &history).await {
            tokio::task::yield_now().await;
        } else {
            hub.wake_catch_up.notified().await;
        }
    }
}

/// Serves one batch of watchers. Returns false if none is behind.
pub(super) async fn catch_up_step(hub: &Hub, history: &HistorySource) -> bool {
    let Some(mut batch) = hub.next_catch_up() else {
        return false;
    };
    let (from, tombstones) = (batch.from, hub.limits().tombstone_bytes_max);
    let buffered = history
        .store
        .bounded_tail(from, hub.limits().chunk_bytes, tombstones);
    if let Some(chunk) = buffered.filter(|chunk| chunk.next > from) {
        hub.deliver(&batch, HistoryRead::Stretch(chunk));
        return true;
    }
    // A single key is read with index lookups instead of a scan. A later batch serves the others.
    if matches!(batch.keys.first(), Some(KeyRange::One(_))) {
        batch.watchers.truncate(1);
    }
    let keys = std::mem::take(&mut batch.keys);
    let read = move |store: &Store| match &keys[..] {
        [KeyRange::One(key), ..] => store.key_changes_from(key, from, DISK_CHUNK_BYTES),
        keys => store.bounded_changes(keys, from, DISK_CHUNK_BYTES, tombstones),
    };
    match history.fetch(read).await {
        Some(HistoryRead::Stretch(chunk)) if chunk.next == from => {
            match LargeRevision::read(history, from).await {
                Some(large) => hub.deliver_large(&batch, &large),
                None => hub.postpone(&batch),
            }
        }
        Some(history) => hub.deliver(&batch, history),
        None => hub.postpone(&batch),
    }
    true
}
