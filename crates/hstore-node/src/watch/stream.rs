//! The consumer's end of a watch stream.

use std::sync::Arc;

use super::history::HistorySource;
use super::hub::Hub;
use super::large::LargeDelivery;
use super::outbox::{MemoryCharge, Outbox, PopResult};
use super::prev_kv::PrevKvLoader;
use super::types::{CancelReason, Delivery, WatchId, WatchRequest};
use crate::error::NodeError;

/// A stream that multiplexes watches. Dropping it cancels them.
pub struct WatchStream {
    hub: Arc<Hub>,
    history: HistorySource,
    number: u64,
    outbox: Arc<Outbox>,
    /// The current delivery, if it needs previous values.
    loader: Option<PrevKvLoader>,
    /// The current delivery, if it is a large revision.
    large: Option<Box<LargeDelivery>>,
    /// Accounts for the memory of the loader's latest part.
    charge: MemoryCharge,
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

impl WatchStream {
    pub(crate) fn open(hub: &Arc<Hub>, history: HistorySource) -> Result<WatchStream, NodeError> {
        let (number, outbox) = hub.open_stream()?;
        Ok(WatchStream {
            hub: hub.clone(),
            history,
            number,
            charge: outbox.new_charge(),
            outbox,
            loader: None,
            large: None,
        })
    }

    /// Creates a watch. The confirmation or rejection and the events arrive through
    /// [`WatchStream::next`].
    pub fn create(&self, request: WatchRequest) {
        self.hub.create(self.number, request);
    }

    /// Cancels a watch, if it exists.
    pub fn cancel(&self, id: WatchId) {
        self.hub.cancel(self.number, id);
    }

    /// Requests a progress notification. It arrives once all watches have caught up, after every
    /// event it covers. A stream without watches gets none.
    pub fn request_progress(&self) {
        self.hub.request_progress(self.number);
    }

    /// Returns the number of queued deliveries other than events. Callers should stop processing
    /// requests while it is high.
    ///
    /// Returns `usize::MAX` between two parts of a delivery, where no response may be interleaved.
    pub fn control_backlog(&self) -> usize {
        if self.large.is_some() || self.loader.as_ref().is_some_and(PrevKvLoader::has_started) {
            return usize::MAX;
        }
        self.outbox.control_len()
    }

    /// Returns the next part of the large revision, or `None` once there is none. Cancel safe.
    async fn next_large(&mut self) -> Result<Option<Delivery>, NodeError> {
        while let Some(large) = &mut self.large {
            if let Some(compacted) = large.load_more(&self.history).await? {
                // This cannot be queued, because no other watch's response may follow a fragment.
                let id = large.id;
                let reason = CancelReason::Compacted { compacted };
                self.hub.remove(large.watcher);
                self.outbox.discard_cancellation(id);
                self.large = None;
                return Ok(Some(Delivery::Canceled {
                    id,
                    reason,
                    revision: self.history.store.revision(),
                }));
            }
            self.charge.set(large.bytes);
            let part = large.take(self.hub.is_memory_low());
            if large.is_done() {
                self.hub.finish_large(large.watcher, large.source.revision);
                self.large = None;
            }
            if part.is_some() {
                return Ok(part);
            }
        }
        Ok(None)
    }

    /// Waits for the next delivery. Fails when the node stops, or a previous value is damaged.
    /// Cancel safe.
    pub async fn next(&mut self) -> Result<Delivery, NodeError> {
        loop {
            if let Some(loader) = &mut self.loader {
                let part = loader.next_part(self.hub.is_memory_low());
                self.charge.set(loader.bytes());
                if let Some(part) = part {
                    if loader.is_done() {
                        self.loader = None;
                    }
                    return Ok(part);
                }
                loader.load_more(&self.history).await?;
                continue;
            }
            if let Some(delivery) = self.next_large().await? {
                return Ok(delivery);
            }
            // The caller has finished sending the previous part.
            self.charge.set(0);
            match self.outbox.pop() {
                PopResult::Closed => return Err(NodeError::ShuttingDown),
                PopResult::Large(large) => self.large = Some(large),
                PopResult::Empty => self.outbox.notified().await,
                PopResult::Unblocked(watchers) => {
                    self.hub.resume(&watchers);
                    tokio::task::yield_now().await;
                }
                PopResult::Delivery(delivery, unblocked) => {
                    if !unblocked.is_empty() {
                        self.hub.resume(&unblocked);
                    }
                    match delivery {
                        Delivery::Events {
                            id,
                            revision,
                            events,
                            previous: true,
                            fragment,
                        } => {
                            let bytes_max = self.hub.limits().watch_bytes_max;
                            let loader =
                                PrevKvLoader::new(id, revision, events, fragment, bytes_max);
                            self.loader = Some(loader);
                        }
                        delivery => return Ok(delivery),
                    }
                }
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.close_stream(self.number);
    }
}
