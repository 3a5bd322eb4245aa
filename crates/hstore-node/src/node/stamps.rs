//! Reads when revisions were made, and by whom.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::stamp::Stamp;
use hstore_storage::store::Store;
use tokio::time::Instant;

use super::Node;
use crate::client::ClientId;
use crate::error::NodeError;

impl Node {
    /// Returns the stamp of each change in the local history. `principal` must be able to read the keys.
    pub async fn stamps(
        &self,
        principal: &Principal,
        changes: Vec<(Bytes, Revision)>,
        deadline: Instant,
    ) -> Result<Vec<Stamp>, NodeError> {
        let auth = self.auth();
        for (key, _revision) in &changes {
            auth.check_read(principal, &KeyRange::One(key.clone()))
                .map_err(NodeError::Denied)?;
        }
        if let [(key, revision)] = &changes[..]
            && let Some(stamp) = self.shared.store().try_stamp(key, *revision)
        {
            return Ok(vec![stamp]);
        }
        let is_single = changes.len() == 1;
        let read = move |store: &Store| store.stamps(&changes);
        if is_single {
            return self.shared.read_short(deadline, read).await;
        }
        ClientId::of(principal)
            .scope(self.shared.read_long(deadline, read))
            .await
    }
}
