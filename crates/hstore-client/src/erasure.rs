//! Erases compacted values.

use hstore_core::id::Revision;
use hstore_proto::hstore::v1::EraseRequest;
use hstore_proto::hstore::v1::erasure_client::ErasureClient;

use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Removes the values that were compacted at `revision` from the responding node's files, and
    /// returns the places that may still hold one. This needs the root role and a long timeout.
    pub async fn erase(&self, revision: Revision) -> Result<Vec<String>, Error> {
        let request = EraseRequest {
            revision: revision.0,
        };
        Ok(rpc!(self, Kind::Read, ErasureClient::erase(request))?.remaining)
    }
}
