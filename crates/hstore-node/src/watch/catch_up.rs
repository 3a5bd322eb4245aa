//! The catch-up task: reads history for watchers that are behind, one chunk at a time, round-robin.

use std::sync::Arc;

use hstore_storage::store::{HistoryRead, Store};

use super::history::HistorySource;
use super::hub::Hub;
use super::large::LargeRevision;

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
    // A larger chunk would hold the node's thread, and delay the writes, while it is delivered.
    let from = batch.from;
    let bytes = hub.limits().chunk_bytes;
    let tombstones = hub.limits().tombstone_bytes_max;
    let buffered = history.store.bounded_tail(from, bytes, tombstones);
    if let Some(chunk) = buffered.filter(|chunk| chunk.next > from) {
        hub.deliver(&batch, HistoryRead::Chunk(chunk));
        return true;
    }
    // The index finds the changes to a few keys at once, so the ranges of other watchers would only
    // delay them. A later batch serves those.
    if history.store.is_search_cheap(&batch.keys[..1], from) {
        batch.retain_first_range();
    }
    let mut keys = std::mem::take(&mut batch.keys);
    keys.dedup();
    let read = move |store: &Store| store.bounded_changes(&keys, from, bytes, tombstones);
    match history.fetch(read).await {
        Some(HistoryRead::Chunk(chunk)) if chunk.next == from => {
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
