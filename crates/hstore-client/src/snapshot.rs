//! Streams a snapshot of a node's full state.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LogIndex, Revision};
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse, StatusRequest};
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
    /// Starts downloading the responding node's current state in the backup file format. The last
    /// 32 bytes are the SHA-256 of the preceding ones, and the caller must verify them.
    ///
    /// The file is not encrypted. While `backup-recipients` is set, that needs the root role.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.start_snapshot(false).await
    }

    /// Like [`Client::snapshot`], but the node encrypts the file if `backup-recipients` is set. The
    /// last 32 bytes are then the SHA-256 of the encrypted file, and not a part of it.
    pub async fn snapshot_for_recipients(&self) -> Result<Snapshot, Error> {
        self.start_snapshot(true).await
    }

    async fn start_snapshot(&self, accepts_encryption: bool) -> Result<Snapshot, Error> {
        let send =
            |channel, request| async move { MaintenanceClient::new(channel).status(request).await };
        // Find a live node within the normal timeout, then attempt the transfer only once. Retrying
        // under the long snapshot timeout would only delay the error.
        let probe = self
            .shared
            .call(Kind::Read, self.call_options(), StatusRequest {}, send);
        let (_status, address) = probe.await?;
        let channel = self.shared.pool().channel(&address)?;
        // The status call has already authenticated, if that is required.
        let mut request = self.shared.request(SnapshotRequest {}, TIMEOUT);
        // A node that was started with etcd's command line would otherwise send etcd's format.
        let format = MetadataValue::from_static("hstore");
        request
            .metadata_mut()
            .insert(metadata::SNAPSHOT_FORMAT, format);
        if accepts_encryption {
            let age = MetadataValue::from_static("age");
            request
                .metadata_mut()
                .insert(metadata::SNAPSHOT_ENCRYPTION, age);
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
