//! Reads the store's history for watches.

use std::sync::Arc;
use std::time::Duration;

use hstore_storage::store::{HistoryRead, Store, StoreFault};

use crate::env::ReadPool;
use crate::error::NodeError;
use crate::runtime::Shutdown;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) struct HistorySource {
    pub(crate) store: Arc<Store>,
    pub(crate) readers: ReadPool,
    pub(crate) shutdown: Shutdown,
}

impl HistorySource {
    /// Runs a short blocking read.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> Result<T, StoreFault> + Send + 'static,
    ) -> Result<T, NodeError> {
        let store = self.store.clone();
        let result = self.readers.run(move || read(&store)).await;
        let result = result.map_err(|_closed| NodeError::ShuttingDown)?;
        result.map_err(|fault| self.shutdown.read_failed(&self.store, &fault))
    }

    /// Like `read`, but pauses after a failure, so that the caller can retry until it is repaired.
    pub(super) async fn fetch(
        &self,
        read: impl FnOnce(&Store) -> Result<HistoryRead, StoreFault> + Send + 'static,
    ) -> Option<HistoryRead> {
        let result = self.read(read).await;
        if result.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        result.ok()
    }
}
