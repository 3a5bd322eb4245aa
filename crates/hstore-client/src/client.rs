//! The [`Client`] type and its key-value operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_proto::convert::keys;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::response_op::Response as OpResponse;
use hstore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader,
    TxnRequest, TxnResponse,
};
use hstore_proto::hstore::v1::{HistoryRequest, kv_client::KvClient as HistoryClient};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::address::Address;
use crate::credentials::Credentials;
use crate::dial::Dial;
use crate::error::Error;
use crate::kv::{Expect, History, KeyValue, Read, Swap, WithRevision};
use crate::pool::Pool;
use crate::retry::{CallOptions, Kind, Shared};
use crate::tls::Tls;
use crate::txn::{self, Relation, Target};

/// The default timeout of a call. See [`Client::with_timeout`].
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// A call fails after this long if it has not reached any node.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(1);
/// It fits an event with the largest value and previous value.
pub(crate) const RESPONSE_BYTES_MAX: usize = 65 * 1024 * 1024;

/// Awaits `Service::method(request)` through the retry loop and evaluates to its result.
macro_rules! rpc {
    ($client:expr, $kind:expr, $service:ident::$method:ident($request:expr)) => {{
        let call_options = $client.call_options();
        let limit = call_options.response_bytes_max;
        let send = |channel, request| async move {
            let mut service = $service::new(channel).max_decoding_message_size(limit);
            service.$method(request).await
        };
        let shared = &$client.shared;
        let result = shared.call($kind, call_options, $request, send).await;
        result.map(|(response, _address)| response)
    }};
}
pub(crate) use rpc;

/// A client for an hstore cluster. Clones share connections and the write session.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    call_options: CallOptions,
}

impl Client {
    /// Creates a client that starts with `hosts` and discovers the other members. It connects
    /// lazily, on the first call. If any host starts with `https://`, all connections use TLS and
    /// trust the system's CAs.
    ///
    /// Without TLS, a password or token leaves this machine only for a host that starts with
    /// `http://`, or for a discovered member if all hosts do. Otherwise, the call fails with
    /// [`TlsFailed`](crate::ErrorCode::TlsFailed).
    pub fn connect<H: AsRef<str>>(hosts: &[H]) -> Result<Client, Error> {
        let addresses = hosts.iter().map(|host| host.as_ref().trim().parse());
        Client::from_addresses(addresses.collect::<Result<_, _>>()?)
    }

    /// Like [`Client::connect`], but takes parsed addresses.
    pub fn from_addresses(addresses: Vec<Address>) -> Result<Client, Error> {
        if addresses.iter().any(|host| host.uses_tls() == Some(true)) {
            return Client::with_tls(addresses, Tls::from_pem(None, None)?);
        }
        Ok(Client::from_shared(Shared::new(Pool::new(addresses)?)))
    }

    /// Creates a client that uses `tls` for all connections, including those to discovered members,
    /// regardless of the addresses' schemes.
    ///
    /// If every node fails the handshake, a call fails without further retries: with
    /// [`AuthFailed`](crate::ErrorCode::AuthFailed) if either side rejects a certificate, and
    /// otherwise with [`TlsFailed`](crate::ErrorCode::TlsFailed).
    pub fn with_tls(addresses: Vec<Address>, tls: Tls) -> Result<Client, Error> {
        let pool = Pool::new(addresses)?.with_tls(tls);
        Ok(Client::from_shared(Shared::new(pool)))
    }

    /// Creates a client that connects through `dial` and derives all randomness from `seed`. Use
    /// this for custom transports such as a simulated network.
    pub fn with_dialer(
        addresses: Vec<Address>,
        dial: Arc<dyn Dial>,
        seed: u64,
    ) -> Result<Client, Error> {
        let pool = Pool::new(addresses)?.with_dialer(dial);
        let shared = Shared::with_rng(pool, StdRng::seed_from_u64(seed));
        Ok(Client::from_shared(shared))
    }

    fn from_shared(shared: Shared) -> Client {
        Client {
            shared: Arc::new(shared),
            call_options: CallOptions {
                total: TIMEOUT,
                unreachable: UNREACHABLE_TIMEOUT,
                response_bytes_max: RESPONSE_BYTES_MAX,
            },
        }
    }

    /// Sets the timeout of each call, including its retries.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Client {
        self.call_options.total = timeout;
        self
    }

    /// Limits the size of a response, and so the memory of a call. [`Client::pages`] then reads
    /// smaller pages, and other calls fail with a larger response.
    #[must_use]
    pub fn with_response_limit(mut self, bytes_max: usize) -> Client {
        self.call_options.response_bytes_max = bytes_max;
        self
    }

    /// Makes calls retry until their deadline even if no node is reachable, instead of failing
    /// fast.
    #[must_use]
    pub fn wait_for_ready(mut self) -> Client {
        self.call_options.unreachable = Duration::MAX;
        self
    }

    /// Sets the credentials for this client and all its existing and future clones.
    #[must_use]
    pub fn as_user(self, user: Credentials) -> Client {
        self.shared.set_user(Some(user));
        self
    }

    /// Returns a client that is pinned to one node and never fails over.
    #[must_use]
    pub fn only(&self, address: Address) -> Client {
        Client {
            shared: Arc::new(self.shared.pinned_to(vec![address])),
            call_options: self.call_options,
        }
    }

    /// Returns a client with the same addresses, TLS settings and timeouts, but with its own
    /// connections and write session, and without a user.
    #[must_use]
    pub fn separate(&self) -> Client {
        self.with_pool(self.shared.pool().separate())
    }

    /// Like [`Client::separate`], but also without a client certificate.
    #[must_use]
    pub fn anonymous(&self) -> Client {
        self.with_pool(self.shared.pool().separate().without_certificate())
    }

    fn with_pool(&self, pool: Pool) -> Client {
        Client {
            shared: Arc::new(Shared::new(pool)),
            call_options: self.call_options,
        }
    }

    pub(crate) fn for_password(&self) -> Client {
        Client {
            shared: self.shared.for_password(),
            call_options: self.call_options,
        }
    }

    /// Returns whether the client uses no TLS, and all its hosts start with `http://`.
    pub fn is_explicit_plaintext(&self) -> bool {
        self.shared.pool().is_explicit_plaintext()
    }

    /// Returns the credentials, if set.
    pub fn user(&self) -> Option<Credentials> {
        self.shared.user()
    }

    /// Tries the known node at `index` (modulo their number) first. Use this to spread many clients
    /// across the cluster.
    pub fn start_at(&self, index: usize) {
        self.shared.pool().start_at(index);
    }

    /// Returns all known addresses: the configured ones, then the discovered ones.
    pub fn addresses(&self) -> Vec<Address> {
        self.shared.pool().addresses().to_vec()
    }

    /// Returns the address that the next call tries first.
    pub fn address(&self) -> Address {
        self.shared.pool().current().clone()
    }

    pub(crate) fn call_options(&self) -> CallOptions {
        self.call_options
    }

    /// Reads a key at the current or a past revision. The value is `None` if the key does not
    /// exist.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        read: Read,
    ) -> Result<WithRevision<Option<KeyValue>>, Error> {
        let request = range_request(KeyRange::One(key.into()), read, 1);
        let response = self.range(request).await?;
        Ok(WithRevision {
            revision: revision(response.header.as_ref())?,
            value: response.kvs.into_iter().next().map(KeyValue::from),
        })
    }

    /// Counts the keys in a range.
    pub async fn count(&self, keys: KeyRange, read: Read) -> Result<WithRevision<u64>, Error> {
        let request = RangeRequest {
            count_only: true,
            ..range_request(keys, read, 0)
        };
        let response = self.range(request).await?;
        Ok(WithRevision {
            revision: revision(response.header.as_ref())?,
            value: response.count as u64,
        })
    }

    /// Writes a key and returns the revision of the write.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Revision, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Writes a key that is deleted when `lease` ends. A `lease` of 0 means no lease.
    pub async fn put_with_lease(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: i64,
    ) -> Result<Revision, Error> {
        let request = PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ..PutRequest::default()
        };
        let response = rpc!(self, Kind::Write, KvClient::put(request))?;
        revision(response.header.as_ref())
    }

    /// Writes several distinct keys atomically, in one revision.
    pub async fn put_all(
        &self,
        pairs: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<Revision, Error> {
        let puts = pairs.into_iter().map(|(key, value)| txn::put(key, value));
        let request = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        revision(self.txn(request).await?.header.as_ref())
    }

    /// Updates an existing key, or fails with [`Error::KeyNotFound`].
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Revision, Error> {
        let key = key.into();
        let exists = txn::compare(key.clone(), Relation::Greater, Target::Version(0));
        let request = TxnRequest {
            compare: vec![exists],
            success: vec![txn::put(key, value)],
            failure: Vec::new(),
        };
        let response = self.txn(request).await?;
        if !response.succeeded {
            return Err(Error::KeyNotFound);
        }
        revision(response.header.as_ref())
    }

    /// Deletes the keys in a range and returns how many were deleted.
    pub async fn delete(&self, keys: KeyRange) -> Result<WithRevision<u64>, Error> {
        let (key, range_end) = keys::to_wire(keys);
        let request = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        let response = rpc!(self, Kind::Write, KvClient::delete_range(request))?;
        Ok(WithRevision {
            revision: revision(response.header.as_ref())?,
            value: response.deleted as u64,
        })
    }

    /// Compare-and-swap: sets a key to `new` if it matches `expect`.
    pub async fn swap(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        new: impl Into<Bytes>,
    ) -> Result<WithRevision<Swap>, Error> {
        let key = key.into();
        let target = match expect {
            Expect::Revision(revision) => Target::ModRevision(revision.0),
            Expect::Value(value) => Target::Value(value),
        };
        let read_current = range_request(KeyRange::One(key.clone()), Read::default(), 1);
        let request = TxnRequest {
            compare: vec![txn::compare(key.clone(), Relation::Equal, target)],
            success: vec![txn::put(key, new)],
            failure: vec![txn::read(read_current)],
        };
        let mut response = self.txn(request).await?;
        let value = match response.responses.pop().and_then(|op| op.response) {
            _ if response.succeeded => Swap::Done,
            Some(OpResponse::ResponseRange(range)) => {
                Swap::Lost(range.kvs.into_iter().next().map(KeyValue::from))
            }
            _ => return Err(Error::malformed("missing range result in transaction")),
        };
        Ok(WithRevision {
            revision: revision(response.header.as_ref())?,
            value,
        })
    }

    /// Executes a transaction.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        rpc!(self, Kind::Write, KvClient::txn(request))
    }

    /// Executes a raw range request.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        rpc!(self, Kind::Read, KvClient::range(request))
    }

    /// Reads the most recently written key of `keys` at `revision`, and their count.
    pub async fn last_written(
        &self,
        keys: KeyRange,
        revision: Revision,
    ) -> Result<RangeResponse, Error> {
        let request = RangeRequest {
            revision: revision.0,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..range_request(keys, Read::default(), 1)
        };
        self.range(request).await
    }

    /// Discards the history below revision `at`.
    pub async fn compact(&self, at: Revision) -> Result<Revision, Error> {
        self.compaction(at, false).await
    }

    /// Like [`Client::compact`], but waits until the responding node has freed the space.
    pub async fn compact_and_wait(&self, at: Revision) -> Result<Revision, Error> {
        self.compaction(at, true).await
    }

    async fn compaction(&self, at: Revision, physical: bool) -> Result<Revision, Error> {
        let request = CompactionRequest {
            revision: at.0,
            physical,
        };
        let response = rpc!(self, Kind::Write, KvClient::compact(request))?;
        revision(response.header.as_ref())
    }

    /// Returns up to `limit` versions of a key that are older than `before`, newest first and
    /// including deletions. For either parameter, 0 means no bound.
    pub async fn history(
        &self,
        key: impl Into<Bytes>,
        limit: u64,
        before: Revision,
    ) -> Result<History, Error> {
        let request = HistoryRequest {
            key: key.into(),
            limit,
            before_revision: before.0,
        };
        let response = rpc!(self, Kind::Read, HistoryClient::history(request))?;
        Ok(History {
            revision: Revision(response.revision),
            compacted: Revision(response.compacted_revision),
            records: response.records.into_iter().map(Into::into).collect(),
            more: response.more,
        })
    }
}

/// Builds a request that reads `keys` in key order.
pub(crate) fn range_request(keys: KeyRange, read: Read, limit: i64) -> RangeRequest {
    let (key, range_end) = keys::to_wire(keys);
    RangeRequest {
        key,
        range_end,
        limit,
        revision: read.revision.0,
        serializable: read.serializable,
        keys_only: read.keys_only,
        ..RangeRequest::default()
    }
}

/// Extracts the store revision from the header that every response must have.
pub(crate) fn revision(header: Option<&ResponseHeader>) -> Result<Revision, Error> {
    let header = header.ok_or(Error::malformed("missing response header"))?;
    Ok(Revision(header.revision))
}
