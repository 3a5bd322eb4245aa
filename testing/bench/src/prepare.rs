//! Unmeasured requests that prepare a cluster for a load: writing keys, warming up, granting leases
//! and reading revisions.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::request_op::Request as AnyRequest;
use hstore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use prost::Message;
use tokio::time::timeout;

use crate::generator::{REQUEST_TIMEOUT, Servers};
use crate::grpc::Event;
use crate::operation::{Dataset, GRANT, KEEP_ALIVE, PUT, RANGE, TXN, key};

const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

/// Maximum number of keys, and approximate size, of one loading transaction.
const TXN_KEYS_MAX: usize = 100;
const TXN_BYTES: usize = 512 << 10;

/// Lease TTL in seconds. No lease expires during a benchmark.
const LEASE_TTL: i64 = 3600;

/// Small writes in flight per connection.
pub(crate) const IN_FLIGHT: usize = 32;

/// Number of keys whose revisions one request reads.
const REVISIONS_PER_REQUEST: u64 = 10_000;

/// Number of keys that one request of a warm-up reads.
const WARM_UP_KEYS: usize = 1000;

impl Servers {
    /// Writes every key once, in transactions of many keys.
    pub(crate) async fn load(&self, dataset: Dataset) -> Result<()> {
        let put = |number| self.put(dataset, number);
        self.put_all(dataset.keys, dataset.value_bytes, put).await?;
        Ok(())
    }

    /// Writes every key once, each at its own revision.
    pub(crate) async fn fill(&self, dataset: Dataset) -> Result<()> {
        let put = |number| self.put(dataset, number);
        let _: Vec<()> = self.call_all(PUT, dataset.keys, IN_FLIGHT, put).await?;
        Ok(())
    }

    /// Returns the request that writes the key `number`.
    pub(crate) fn put(&self, dataset: Dataset, number: u64) -> PutRequest {
        PutRequest {
            key: key(dataset.first_key + number),
            // Adjacent values do not overlap in the pool, so they do not compress.
            value: dataset.value(&self.pool, number * dataset.value_bytes as u64),
            ..PutRequest::default()
        }
    }

    /// Writes `put(0)` to `put(count - 1)` in transactions, and returns the revision of each put.
    pub(crate) async fn put_all(
        &self,
        count: u64,
        value_bytes: usize,
        put: impl Fn(u64) -> PutRequest,
    ) -> Result<Vec<i64>> {
        let batch = keys_per_txn(value_bytes) as u64;
        let txn = |index: u64| txn((index * batch..count.min((index + 1) * batch)).map(&put));
        let responses: Vec<TxnResponse> = self.call_all(TXN, count.div_ceil(batch), 1, txn).await?;
        let mut revisions = Vec::new();
        for response in responses {
            let header = response.header.context("a transaction has no header")?;
            revisions.extend(response.responses.iter().map(|_| header.revision));
        }
        ensure!(revisions.len() as u64 == count, "some puts have no result");
        Ok(revisions)
    }

    /// Makes every node read every value of `dataset`.
    pub(crate) async fn warm_up(&self, dataset: Dataset) -> Result<()> {
        let starts = (0..dataset.keys).step_by(WARM_UP_KEYS);
        let range = |first| (key(first), key(first + WARM_UP_KEYS as u64));
        let ranges: Vec<_> = starts.map(range).collect();
        self.read_all(&ranges).await
    }

    /// Makes every node read every value in `ranges`. Otherwise a run would pay for the first page
    /// faults on bulk-loaded data, and for idle pages that the kernel has evicted.
    ///
    /// A request for the smallest value reads all values without sending them. `keys_only` would
    /// warm up only etcd, because hstore answers it from its index.
    pub(crate) async fn read_all(&self, ranges: &[(Bytes, Bytes)]) -> Result<()> {
        let nodes = self.addresses.len();
        // Consecutive requests go to different nodes.
        let request = |index| {
            let (key, range_end) = ranges[index as usize / nodes].clone();
            RangeRequest {
                key,
                range_end,
                limit: 1,
                sort_order: SortOrder::Ascend.into(),
                sort_target: SortTarget::Value.into(),
                ..RangeRequest::default()
            }
        };
        let count = (ranges.len() * nodes) as u64;
        let _: Vec<()> = self.call_all(RANGE, count, 1, request).await?;
        Ok(())
    }

    /// Returns the revision of the last write to each key.
    pub(crate) async fn revisions(&self, dataset: Dataset) -> Result<Vec<i64>> {
        let range = |index: u64| RangeRequest {
            key: key(index * REVISIONS_PER_REQUEST),
            range_end: key(dataset.keys.min((index + 1) * REVISIONS_PER_REQUEST)),
            keys_only: true,
            ..RangeRequest::default()
        };
        let count = dataset.keys.div_ceil(REVISIONS_PER_REQUEST);
        let pages: Vec<RangeResponse> = self.call_all(RANGE, count, 1, range).await?;
        let pairs = pages.iter().flat_map(|page| &page.kvs);
        let revisions: Vec<_> = pairs.map(|pair| pair.mod_revision).collect();
        ensure!(revisions.len() as u64 == dataset.keys, "keys are missing");
        Ok(revisions)
    }

    /// Returns the IDs of `count` leases. Reuses those of earlier phases. Each is renewed once, as
    /// etcd's clients do when they start to keep a lease alive.
    pub(crate) async fn leases(&self, count: u64) -> Result<Vec<i64>> {
        let existing: LeaseLeasesResponse = self.call(LEASES, LeaseLeasesRequest {}).await?;
        let existing = existing.leases.iter().take(count as usize);
        let mut ids: Vec<_> = existing.map(|lease| lease.id).collect();
        let grant = |_| LeaseGrantRequest {
            ttl: LEASE_TTL,
            ..LeaseGrantRequest::default()
        };
        let missing = count - ids.len() as u64;
        let granted: Vec<LeaseGrantResponse> =
            self.call_all(GRANT, missing, IN_FLIGHT, grant).await?;
        ids.extend(granted.iter().map(|lease| lease.id));
        let renew = |number| LeaseKeepAliveRequest {
            id: ids[number as usize],
        };
        let _: Vec<LeaseKeepAliveResponse> =
            self.call_all(KEEP_ALIVE, count, IN_FLIGHT, renew).await?;
        Ok(ids)
    }

    /// Sends one request to the first node.
    pub(crate) async fn call<Response: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + Clone,
    ) -> Result<Response> {
        let mut responses = self.call_all(path, 1, 1, |_| request.clone()).await?;
        Ok(responses.remove(0))
    }

    /// Sends `request(0)` to `request(count - 1)` over all connections, with up to `in_flight` on
    /// each, and returns the responses in the same order.
    pub(crate) async fn call_all<Request: Message, Response: Message + Default>(
        &self,
        path: &'static str,
        count: u64,
        in_flight: usize,
        request: impl Fn(u64) -> Request,
    ) -> Result<Vec<Response>> {
        let (connections, request) = (self.endpoints().count(), &request);
        let worker = |(first, address): (u64, &String)| {
            let address = address.clone();
            async move {
                let mut connection = self.connect(&address).await?;
                let mut numbers = (first..count).step_by(connections);
                let mut calls = BTreeMap::new();
                let (mut events, mut responses) = (Vec::new(), Vec::new());
                loop {
                    for number in numbers.by_ref().take(in_flight - calls.len()) {
                        let id = connection.call(path, &request(number).encode_to_vec(), true);
                        calls.insert(id, number);
                    }
                    if calls.is_empty() {
                        return Ok(responses);
                    }
                    connection.flush().await?;
                    timeout(REQUEST_TIMEOUT, connection.receive(&mut events))
                        .await
                        .with_context(|| format!("{path} timed out"))??;
                    for event in events.drain(..) {
                        match event {
                            Event::Message(id, message) => {
                                let number = calls.remove(&id).context("unexpected response")?;
                                // A copy lets the connection reuse its read buffer.
                                responses.push((number, Response::decode(&message[..])?));
                            }
                            Event::Ended(id) => {
                                ensure!(!calls.contains_key(&id), "{path} was rejected");
                            }
                        }
                    }
                }
            }
        };
        let workers = try_join_all((0..count).zip(self.endpoints()).map(worker)).await?;
        let responses: BTreeMap<_, _> = workers.into_iter().flatten().collect();
        Ok(responses.into_values().collect())
    }
}

/// Returns the number of puts in a loading transaction.
pub(crate) fn keys_per_txn(value_bytes: usize) -> usize {
    (TXN_BYTES / value_bytes.max(1)).clamp(1, TXN_KEYS_MAX)
}

/// Returns an unconditional transaction of `puts`.
pub(crate) fn txn(puts: impl Iterator<Item = PutRequest>) -> TxnRequest {
    let operation = |put| RequestOp {
        request: Some(AnyRequest::RequestPut(put)),
    };
    TxnRequest {
        success: puts.map(operation).collect(),
        ..TxnRequest::default()
    }
}
