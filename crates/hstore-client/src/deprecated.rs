//! Deprecated aliases for names that were exported by an earlier release.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;

use crate::v1::ClusterDescription;
use crate::{Address, Client, Dial, Error, Watch};

#[deprecated(note = "renamed to `WithRevision`")]
pub type Answer<T> = crate::WithRevision<T>;

#[deprecated(note = "renamed to `HistoryEntry`")]
pub type Past = crate::HistoryEntry;

#[deprecated(note = "renamed to `HeldLock`")]
pub type Held = crate::HeldLock;

impl Client {
    #[deprecated(note = "renamed to `from_addresses`")]
    pub fn to(addresses: Vec<Address>) -> Result<Client, Error> {
        Self::from_addresses(addresses)
    }

    #[deprecated(note = "renamed to `with_dialer`")]
    pub fn through(
        addresses: Vec<Address>,
        dial: Arc<dyn Dial>,
        seed: u64,
    ) -> Result<Client, Error> {
        Self::with_dialer(addresses, dial, seed)
    }

    #[deprecated(note = "renamed to `wait_for_ready`")]
    #[must_use]
    pub fn patient(self) -> Client {
        self.wait_for_ready()
    }

    #[deprecated(note = "renamed to `describe_with_stats`")]
    pub async fn describe_with_vitals(&self) -> Result<ClusterDescription, Error> {
        self.describe_with_stats().await
    }

    #[deprecated(note = "renamed to `stats_changes`")]
    pub async fn vitals_changes(
        &self,
    ) -> Result<impl Stream<Item = Result<ClusterDescription, Error>> + Unpin + use<>, Error> {
        self.stats_changes().await
    }
}

impl Watch {
    #[deprecated(note = "renamed to `with_reconnect_timeout`")]
    #[must_use]
    pub fn patient_for(self, timeout: Duration) -> Watch {
        self.with_reconnect_timeout(timeout)
    }
}
