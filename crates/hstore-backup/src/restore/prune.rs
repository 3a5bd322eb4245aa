//! Deletes the backup of a cluster that no longer exists.
//!
//! Invariant: the head goes last, so an interrupted run is still reported, and can be repeated.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::ClusterId;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;

use super::Archive;
use crate::catalog::Catalog;
use crate::format::{ObjectName, divergence_marker, recipients_marker};
use crate::lineage;
use crate::reason::printable;

/// A running cluster replaces its head more often than this.
const HEAD_INTERVAL_MAX: Duration = Duration::from_secs(6);

/// The most deletions in flight.
const DELETES_MAX: usize = 16;

impl Archive {
    /// Fails if one of `clusters` is still writing to the archive. Takes a few seconds.
    pub async fn check_stopped(&self, clusters: &[ClusterId]) -> Result<(), CodedError> {
        tokio::time::sleep(HEAD_INTERVAL_MAX).await;
        for catalog in self.catalogs() {
            let cluster = catalog.cluster();
            if clusters.contains(&cluster) && self.current_head(cluster).await? != catalog.head() {
                return Err(coded_error!(
                    Conflict,
                    "cluster {cluster} is still writing to {self}, so nothing was deleted"
                )
                .hint("that cluster is running; check the ID with hstore-server backup list"));
            }
        }
        Ok(())
    }

    /// Deletes every object of a cluster.
    pub async fn prune(&self, catalog: &Catalog) -> Result<(), CodedError> {
        let cluster = catalog.cluster();
        // Snapshots go first, newest first, so that no restore lacks the log after its snapshot.
        for snapshot in catalog.snapshots().iter().rev() {
            self.delete(snapshot.name.to_string()).await?;
        }
        let segments = catalog.segments().iter().map(|it| it.name.to_string());
        let markers = [divergence_marker, recipients_marker, lineage::marker].map(|it| it(cluster));
        let names = stream::iter(segments.chain(markers)).map(Ok);
        names
            .try_for_each_concurrent(DELETES_MAX, |name| self.delete(name))
            .await?;
        self.delete(ObjectName::Head(cluster).to_string()).await
    }

    async fn delete(&self, name: String) -> Result<(), CodedError> {
        let target = self.target();
        let path = Path::from(name.as_str());
        let mut result = target.store().delete(&path).await;
        if let (Err(_), Some(fallback)) = (&result, target.fallback()) {
            result = fallback.delete(&path).await;
        }
        match result {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => {
                let object = self.describe(name);
                let reason = printable(&error.to_string());
                Err(
                    coded_error!(FileUnusable, "cannot delete {object}: {reason}")
                        .hint("run the command again with permission to delete there"),
                )
            }
        }
    }
}
