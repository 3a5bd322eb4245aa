//! Streams a snapshot of a node's full state.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LogIndex, Revision};
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse, StatusRequest};
use hstore_proto::hstore::v1::GetSettingsRequest;
use hstore_proto::hstore::v1::settings_client::SettingsClient;
use hstore_proto::metadata;
use tonic::Streaming;
use tonic::metadata::MetadataValue;

use crate::address::Address;
use crate::attempt_error::stream_error;
use crate::client::{Client, revision};
use crate::error::Error;
use crate::retry::Kind;

/// Timeout of the whole transfer, independent of the client's call timeout.
const TIMEOUT: Duration = Duration::from_hours(1);

/// Options for a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Saves a node's local state, which may be stale, and needs no quorum. By default a snapshot
    /// holds every write that was acknowledged before it began.
    pub serializable: bool,
    /// Asks for an unencrypted file even if `backup-recipients` is set, which then needs the root
    /// role.
    pub plaintext: bool,
}

/// A snapshot download in progress. It comes from a single node and cannot be resumed.
pub struct Snapshot {
    stream: Streaming<SnapshotResponse>,
    first: Option<SnapshotResponse>,
    is_encrypted: bool,
    /// The source node.
    pub address: Address,
    /// The store revision of the snapshot.
    pub revision: Revision,
    /// The last log index included in the snapshot.
    pub applied: LogIndex,
    /// The bytes still to be received, excluding the checksum trailer.
    pub remaining_bytes: u64,
}

impl Client {
    /// Starts downloading the store in the backup file format. The last 32 bytes are the SHA-256 of
    /// the preceding ones, and the caller must verify them.
    ///
    /// The node encrypts the file if `backup-recipients` is set. The last 32 bytes are then not a
    /// part of it.
    pub async fn snapshot(&self, options: SnapshotOptions) -> Result<Snapshot, Error> {
        // Find a node within the normal timeout, then attempt the transfer only once. Retrying
        // under the long snapshot timeout would only delay the error.
        let address = self.snapshot_source(options.serializable).await?;
        let channel = self.shared.pool().channel(&address)?;
        // That call has already authenticated, if that is required.
        let mut request = self.shared.request(SnapshotRequest {}, TIMEOUT);
        let consistency = if options.serializable {
            "serializable"
        } else {
            "linearizable"
        };
        let encryption = if options.plaintext {
            (metadata::SNAPSHOT_PLAINTEXT, "true")
        } else {
            (metadata::SNAPSHOT_ENCRYPTION, "age")
        };
        for (name, value) in [
            // A node that was started with etcd's command line would otherwise send etcd's format.
            (metadata::SNAPSHOT_FORMAT, "hstore"),
            (metadata::SNAPSHOT_CONSISTENCY, consistency),
            encryption,
        ] {
            let value = MetadataValue::from_static(value);
            request.metadata_mut().insert(name, value);
        }
        let result = MaintenanceClient::new(channel).snapshot(request).await;
        let (headers, mut stream, _extensions) = result.map_err(stream_error)?.into_parts();
        let first = stream.message().await.map_err(stream_error)?;
        let first = first.ok_or(Error::malformed("empty snapshot stream"))?;
        Ok(Snapshot {
            stream,
            is_encrypted: headers.contains_key(metadata::SNAPSHOT_ENCRYPTION),
            address,
            revision: revision(first.header.as_ref())?,
            applied: LogIndex(first.applied_index),
            remaining_bytes: first.remaining_bytes + first.blob.len() as u64,
            first: Some(first),
        })
    }

    /// Returns a live node. Unless `serializable` is set, it has applied every acknowledged write.
    async fn snapshot_source(&self, serializable: bool) -> Result<Address, Error> {
        let shared = &self.shared;
        let options = self.call_options();
        if serializable {
            let send = |channel, request| async move {
                MaintenanceClient::new(channel).status(request).await
            };
            let probe = shared.call(Kind::Read, options, StatusRequest {}, send);
            return Ok(probe.await?.1);
        }
        // Any user may make this linearizable read. It also makes the snapshot current on a node of
        // release 0.5.0, which ignores the consistency in the request.
        let send =
            |channel, request| async move { SettingsClient::new(channel).get(request).await };
        let request = GetSettingsRequest { serializable };
        Ok(shared.call(Kind::Read, options, request, send).await?.1)
    }
}

impl Snapshot {
    /// Returns whether the node encrypts the file.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Returns the next chunk, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let response = match self.first.take() {
            Some(first) => Some(first),
            None => self.stream.message().await.map_err(stream_error)?,
        };
        Ok(response.map(|response| {
            self.remaining_bytes = response.remaining_bytes;
            response.blob
        }))
    }
}
