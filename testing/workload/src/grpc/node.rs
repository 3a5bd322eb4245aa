//! Sends requests to one node without retries, so that failover cannot hide a broken node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use hstore_check::history::{Call, ClientId, LogEntry, LogRecord};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;
use hstore_proto::convert::reply;
use hstore_proto::etcdserverpb::{CompactionRequest, kv_client};
use hstore_proto::hstore::v1::HistoryRequest;
use hstore_proto::hstore::v1::kv_client::KvClient as HistoryClient;
use hstore_proto::status::{self, Origin};
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Extensions, Request};

use super::wire;
use crate::kv::KvClient;
use crate::recorder::{Response, SharedRecorder};
use crate::worker::Worker;

const PAGE_BYTES_MAX: usize = 64 << 20;

/// The writes of each revision, by key. `None` is a deletion.
pub type Log = BTreeMap<Revision, BTreeMap<Bytes, Option<Bytes>>>;

/// A workload client that is pinned to one node.
pub struct NodeClient {
    /// The client's ID in the history.
    pub id: ClientId,
    /// The connection to the node.
    pub channel: Channel,
    /// The headers of every request, such as an auth token.
    pub metadata: MetadataMap,
    /// The timeout of each request.
    pub timeout: Duration,
}

impl NodeClient {
    /// Sends a request and records it. After an error that the node did not produce, the outcome is
    /// unknown.
    pub async fn record(&self, recorder: &SharedRecorder, call: &Call) -> Response {
        let send = async {
            let response = self.send(call.clone()).await;
            response.map_err(|error| match error.downcast_ref().map(status::read) {
                Some(failure) if failure.origin == Origin::Node => failure.code,
                _ => ErrorCode::OutcomeUnknown,
            })
        };
        recorder.record(self.id, call, send).await
    }

    /// Sends a request without recording it.
    pub async fn send(&self, call: Call) -> Result<(Revision, Reply)> {
        timeout(self.timeout, self.dispatch(call)).await?
    }

    async fn dispatch(&self, call: Call) -> Result<(Revision, Reply)> {
        let mut client = kv_client::KvClient::new(self.channel.clone());
        Ok(match call {
            Call::Compact(compact) => {
                let request = self.request(CompactionRequest {
                    revision: compact.revision.0,
                    physical: false,
                });
                let header = client.compact(request).await?.into_inner().header;
                (reply::revision(header.as_ref())?, Reply::Compact)
            }
            Call::Delete(delete) => {
                let request = self.request(wire::delete(delete));
                reply::delete(client.delete_range(request).await?.into_inner())?
            }
            Call::Put(put) => {
                reply::put(client.put(self.request(wire::put(put))).await?.into_inner())?
            }
            Call::Range { range, consistency } => {
                let request = self.request(wire::range(range, consistency));
                reply::range(client.range(request).await?.into_inner())?
            }
            Call::Txn(txn) => {
                reply::txn(client.txn(self.request(wire::txn(txn))).await?.into_inner())?
            }
        })
    }

    /// Reconstructs the node's log from the histories of `keys`. Also returns its current revision.
    pub async fn read_log(&self, keys: &[Bytes]) -> Result<(Log, Revision)> {
        let mut client =
            HistoryClient::new(self.channel.clone()).max_decoding_message_size(PAGE_BYTES_MAX);
        let mut log = Log::new();
        let mut revision = Revision(0);
        for key in keys {
            let mut next = Some(0);
            while let Some(before_revision) = next {
                let response = client.history(self.request(HistoryRequest {
                    key: key.clone(),
                    limit: 0,
                    before_revision,
                }));
                let page = timeout(self.timeout, response).await??.into_inner();
                revision = revision.max(Revision(page.revision));
                let last = page.records.last().filter(|_| page.more);
                next = last.map(|record| record.mod_revision);
                for record in page.records {
                    let writes = log.entry(Revision(record.mod_revision)).or_default();
                    writes.insert(key.clone(), (!record.deleted).then_some(record.value));
                }
            }
        }
        Ok((log, revision))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), Extensions::new(), message)
    }
}

impl KvClient for NodeClient {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        self.record(&worker.recorder, &call).await
    }
}

/// Converts a log to its form in a history.
pub fn log_entries(log: Log) -> Vec<LogEntry> {
    let record = |(key, value)| LogRecord { key, value };
    let entries = log.into_iter().map(|(revision, writes)| LogEntry {
        revision,
        records: writes.into_iter().map(record).collect(),
        operation: None,
    });
    entries.collect()
}
