//! Unmeasured requests that prepare a cluster for a load: writing keys, warming up, granting leases
//! and reading revisions.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, PutRequest, RangeRequest, RangeResponse, TxnResponse,
};
use prost::Message;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::etcd::{self, GRANT, KEEP_ALIVE, KeyRange, PUT, RANGE, TXN};
use crate::generator::Servers;
use crate::operation::{Dataset, key};

const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

/// Maximum number of keys, and approximate size, of one loading transaction.
const TXN_KEYS_MAX: usize = 100;
const TXN_BYTES: usize = 512 << 10;

/// No lease expires during a benchmark.
const LEASE_TTL: Duration = Duration::from_hours(1);

/// Small writes in flight per connection.
pub(crate) const IN_FLIGHT: usize = 32;

/// Number of keys whose revisions one request reads.
const REVISIONS_PER_REQUEST: u64 = 10_000;

/// Number of keys that one request of a warm-up reads.
const WARM_UP_KEYS: usize = 1000;

/// One in this many keys of aged data is overwritten.
pub(crate) const OVERWRITE_DIVISOR: u64 = 4;

/// Describes aged data in a report.
pub(crate) fn aging() -> String {
    format!("written in random order, then one in {OVERWRITE_DIVISOR} overwritten")
}

impl Servers {
    /// Writes every key once, in transactions of many keys.
    pub(crate) async fn load(&self, dataset: Dataset) -> Result<()> {
        let put = |number| dataset.put(number);
        self.put_all(dataset.keys, dataset.value_bytes, put).await?;
        Ok(())
    }

    /// Writes every key once, each at its own revision.
    pub(crate) async fn fill(&self, dataset: Dataset) -> Result<()> {
        let put = |number| dataset.put(number);
        let _: Vec<()> = self.call_all(PUT, dataset.keys, IN_FLIGHT, put).await?;
        Ok(())
    }

    /// Writes `put(0)` to `put(count - 1)` in transactions, and returns the revision of each put.
    pub(crate) async fn put_all(
        &self,
        count: u64,
        value_bytes: usize,
        put: impl Fn(u64) -> PutRequest,
    ) -> Result<Vec<i64>> {
        let batch = keys_per_txn(value_bytes) as u64;
        let txn = |index: u64| {
            let numbers = index * batch..count.min((index + 1) * batch);
            etcd::txn(None, numbers.map(&put))
        };
        let responses: Vec<TxnResponse> = self.call_all(TXN, count.div_ceil(batch), 1, txn).await?;
        let mut revisions = Vec::new();
        for response in responses {
            let header = response.header.context("a transaction has no header")?;
            revisions.extend(response.responses.iter().map(|_| header.revision));
        }
        ensure!(revisions.len() as u64 == count, "some puts have no result");
        Ok(revisions)
    }

    /// Like `put_all`, but in random order, and then repeats some of the puts. As in a store that
    /// has been in use, adjacent keys are then far apart on disk, with old versions between them.
    /// Returns the last revision of each key.
    pub(crate) async fn put_aged(
        &self,
        count: u64,
        value_bytes: usize,
        put: impl Fn(u64) -> PutRequest,
    ) -> Result<Vec<i64>> {
        let mut revisions = vec![0; count as usize];
        for order in aging_passes(count) {
            let put = |index| put(order[index as usize]);
            let written = self.put_all(order.len() as u64, value_bytes, put).await?;
            for (number, revision) in order.into_iter().zip(written) {
                revisions[number as usize] = revision;
            }
        }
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
    pub(crate) async fn read_all(&self, ranges: &[KeyRange]) -> Result<()> {
        let nodes = self.addresses.len();
        // Consecutive requests go to different nodes.
        let request = |index| RangeRequest {
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Value.into(),
            ..etcd::range(ranges[index as usize / nodes].clone())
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
        let grant = |_| etcd::grant(LEASE_TTL, 0);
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
        let connections = self.endpoints().count();
        let worker = async |first: u64, address: String| {
            let numbers = (first..count).step_by(connections);
            let requests = numbers.map(|number| (number, request(number).encode_to_vec()));
            let mut connection = self.connect(&address).await?;
            let mut responses = Vec::new();
            let collect = |number, _, message: Bytes| {
                // A copy lets the connection reuse its read buffer.
                responses.push((number, Response::decode(&message[..])?));
                Ok(())
            };
            connection
                .call_each(path, in_flight, requests, collect)
                .await?;
            anyhow::Ok(responses)
        };
        let workers = (0..count).zip(self.endpoints().cloned());
        let workers = try_join_all(workers.map(|(first, address)| worker(first, address))).await?;
        let responses: BTreeMap<_, _> = workers.into_iter().flatten().collect();
        Ok(responses.into_values().collect())
    }
}

/// Returns the order in which `count` keys are created, and then the keys to overwrite. Both are the
/// same for every store.
pub(crate) fn aging_passes(count: u64) -> [Vec<u64>; 2] {
    let mut rng = StdRng::seed_from_u64(count);
    [count, count / OVERWRITE_DIVISOR].map(|len| {
        let mut numbers: Vec<_> = (0..count).collect();
        numbers.shuffle(&mut rng);
        numbers.truncate(len as usize);
        numbers
    })
}

/// Returns the number of puts in a loading transaction.
pub(crate) fn keys_per_txn(value_bytes: usize) -> usize {
    (TXN_BYTES / value_bytes.max(1)).clamp(1, TXN_KEYS_MAX)
}
