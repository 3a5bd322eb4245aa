//! Builds etcd requests for each benchmark operation and validates the responses.
//!
//! Invariant: an unexpected response is an error, so failures never count toward a result.

use std::fmt;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::response_op::Response as AnyResponse;
use hstore_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeResponse,
    TxnResponse,
};
use hstore_proto::hstore::v1::change_request::Function;
use hstore_proto::hstore::v1::{ChangeRequest, ChangeResponse, FunctionCall, Increment};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use crate::etcd::{self, KEEP_ALIVE, KeyRange, PUT, RANGE, TXN, guarded_put};
use crate::list::{Listing, PAGE_KEYS};

const CHANGE: &str = "/hstore.v1.Functions/Change";

/// The key that the increment operations share. It holds a decimal number.
pub(super) const COUNTER_KEY: &str = "counter";
/// The name of the function that `Operation::WasmIncrement` calls.
pub(super) const COUNTER_FUNCTION: &str = "counter";

/// Size of the random pool that values are sliced from. Large enough to defeat compression.
pub(super) const POOL_BYTES: usize = 4 << 20;

pub(super) static POOL: LazyLock<Bytes> = LazyLock::new(|| {
    let mut pool = vec![0; POOL_BYTES];
    StdRng::seed_from_u64(POOL_BYTES as u64).fill_bytes(&mut pool);
    pool.into()
});

pub(super) const KEY_BYTES: u64 = 16;

/// The operation that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    /// Writes a value to a random key.
    Put,
    /// Reads a random key, linearizable.
    Get,
    /// Reads a random key from the node's local state.
    SerializableGet,
    /// Reads or writes a random key, with this percentage of linearizable reads.
    Mix(u32),
    /// Updates a random key with kube-apiserver's guarded transaction. Each client has its own share
    /// of the keys, so there are no conflicts.
    CompareAndSwap,
    /// Reads one page of a list of a random range with this number of keys, or of all keys.
    List(Option<u64>),
    /// Writes a single key shared by all clients.
    HotPut,
    /// Renews a random lease on the client's stream. The clients divide this number of leases.
    KeepAlive(u64),
    /// Increments the shared counter with the built-in function.
    Increment,
    /// Increments the shared counter with a WebAssembly function.
    WasmIncrement,
    /// Increments the shared counter with a transaction that is retried until it succeeds. A failed
    /// attempt returns the current value, so a retry takes one round trip.
    CompareAndSwapLoop,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Put => f.write_str("put"),
            Operation::Get => f.write_str("linearizable get"),
            Operation::SerializableGet => f.write_str("serializable get"),
            Operation::Mix(reads) => write!(f, "{reads}/{} get and put", 100 - reads),
            Operation::CompareAndSwap => f.write_str("compare-and-swap"),
            Operation::List(None) => f.write_str("list page, all keys"),
            Operation::List(Some(keys)) => write!(f, "list page, {keys} keys"),
            Operation::HotPut => f.write_str("put, all to one key"),
            Operation::KeepAlive(leases) => write!(f, "lease keep-alive, {leases} leases"),
            Operation::Increment => f.write_str("built-in increment"),
            Operation::WasmIncrement => f.write_str("WebAssembly increment"),
            Operation::CompareAndSwapLoop => f.write_str("compare-and-swap loop"),
        }
    }
}

/// The keys and values of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dataset {
    /// The number of the first key, for loading, puts and gets.
    pub(super) first_key: u64,
    /// Number of keys.
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
}

impl Dataset {
    pub(super) const fn new(keys: u64, value_bytes: usize) -> Dataset {
        Dataset {
            first_key: 0,
            keys,
            value_bytes,
        }
    }

    /// Returns the request that loads the key `number`.
    pub(super) fn put(self, number: u64) -> PutRequest {
        // Adjacent values do not overlap in the pool, so they do not compress.
        let value = value(self.value_bytes, number * self.value_bytes as u64);
        etcd::put(key(self.first_key + number), value)
    }

    pub(super) fn range(self) -> KeyRange {
        (key(self.first_key), key(self.first_key + self.keys))
    }
}

/// Returns a key of `KEY_BYTES`. Keys sort in numeric order.
pub(super) fn key(number: u64) -> Bytes {
    format!("{number:016}").into()
}

/// Returns the range of all numbered keys.
pub(super) fn all_keys() -> KeyRange {
    (key(0), key(u64::MAX))
}

/// Returns a value sliced from the pool at `offset`, which wraps around.
pub(super) fn value(bytes: usize, offset: u64) -> Bytes {
    let offset = offset as usize % (POOL_BYTES - bytes + 1);
    POOL.slice(offset..offset + bytes)
}

/// An encoded request and its gRPC method.
pub(super) struct RpcRequest {
    pub(super) path: &'static str,
    pub(super) message: Vec<u8>,
    pub(super) unary: bool,
    pub(super) expected: Expected,
}

/// The expected response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Put,
    /// A range response with one key.
    Value,
    /// The next page of the client's list.
    Page,
    /// A successful update of the key at this index of the client's share.
    Swapped(usize),
    /// The renewal of this lease.
    LeaseRenewed(i64),
    /// A counter that is higher than the client has seen before.
    Incremented,
    /// A successful transaction, or a failed one with the current counter.
    SwapAttempted,
}

/// Generates the requests of one logical client.
#[derive(Debug)]
pub(super) struct Client {
    operation: Operation,
    dataset: Dataset,
    rng: StdRng,
    /// The keys that only this client updates, each with the revision of its last write.
    pub(super) own_keys: Vec<(u64, i64)>,
    /// The IDs of the leases that only this client renews.
    pub(super) own_leases: Vec<i64>,
    listing: Option<Listing>,
    /// Revision of the last write to the counter, or 0 before the first.
    mod_revision: i64,
    /// The last value of the counter that the client has seen.
    counter: u64,
}

impl Client {
    pub(super) fn new(number: u64, operation: Operation, dataset: Dataset) -> Client {
        Client {
            operation,
            dataset,
            rng: StdRng::seed_from_u64(dataset.keys + number),
            own_keys: Vec::new(),
            own_leases: Vec::new(),
            listing: None,
            mod_revision: 0,
            counter: 0,
        }
    }

    pub(super) fn next_request(&mut self) -> RpcRequest {
        match self.operation {
            Operation::Put => self.put_random(),
            Operation::Get => self.get(false),
            Operation::SerializableGet => self.get(true),
            Operation::Mix(reads) => {
                if self.rng.random_range(0..100) < reads {
                    self.get(false)
                } else {
                    self.put_random()
                }
            }
            Operation::CompareAndSwap => self.compare_and_swap(),
            Operation::List(keys) => self.next_page(keys),
            Operation::HotPut => unary(PUT, &self.put(0), Expected::Put),
            Operation::KeepAlive(_) => {
                let id = self.own_leases[self.rng.random_range(0..self.own_leases.len())];
                RpcRequest {
                    path: KEEP_ALIVE,
                    message: LeaseKeepAliveRequest { id }.encode_to_vec(),
                    unary: false,
                    expected: Expected::LeaseRenewed(id),
                }
            }
            Operation::Increment => change(Function::Increment(Increment {
                delta: 1,
                ..Increment::default()
            })),
            Operation::WasmIncrement => change(Function::Call(FunctionCall {
                name: COUNTER_FUNCTION.to_owned(),
                ..FunctionCall::default()
            })),
            Operation::CompareAndSwapLoop => self.swap_counter(),
        }
    }

    /// Starts the first list at `part / parts` of all keys. The cost of a page may depend on its
    /// position, and a short phase must sample all positions.
    pub(super) fn stagger_list(&mut self, part: u64, parts: u64) {
        let keys = self.dataset.keys;
        let first = keys * part / parts / PAGE_KEYS * PAGE_KEYS;
        self.listing = Some(Listing::new(key(first), key(keys), keys - first));
    }

    fn put(&mut self, number: u64) -> PutRequest {
        let offset = self.rng.random();
        etcd::put(key(number), value(self.dataset.value_bytes, offset))
    }

    /// Validates a response and returns whether it counts as a measured operation.
    pub(super) fn on_response(&mut self, expected: Expected, message: Bytes) -> Result<bool> {
        match expected {
            Expected::Put => {
                let header = PutResponse::decode(message)?.header;
                ensure!(header.is_some(), "a put response has no header");
            }
            Expected::Value => {
                let kvs = RangeResponse::decode(message)?.kvs;
                ensure!(kvs.len() == 1, "expected one key, got {}", kvs.len());
                let length = kvs[0].value.len();
                let size = self.dataset.value_bytes;
                ensure!(length == size, "expected {size} bytes, got {length}");
            }
            Expected::Page => {
                let listing = self.listing.as_mut().context("no list is in progress")?;
                listing.on_page(&RangeResponse::decode(message)?, self.dataset.value_bytes)?;
            }
            Expected::Swapped(index) => {
                let response = TxnResponse::decode(message)?;
                ensure!(response.succeeded, "unexpected compare-and-swap conflict");
                self.own_keys[index].1 = response.header.map_or(0, |header| header.revision);
            }
            Expected::LeaseRenewed(id) => {
                let response = LeaseKeepAliveResponse::decode(message)?;
                ensure!(response.id == id, "the wrong lease was renewed");
                ensure!(response.ttl > 0, "a lease expired despite keep-alives");
            }
            Expected::Incremented => {
                let result = ChangeResponse::decode(message)?.result;
                let counter = parse_counter(&result.context("a change has no result")?)?;
                ensure!(counter > self.counter, "the counter did not increase");
                self.counter = counter;
            }
            Expected::SwapAttempted => return self.on_swap(&TxnResponse::decode(message)?),
        }
        Ok(true)
    }

    fn swap_counter(&self) -> RpcRequest {
        let put = etcd::put(COUNTER_KEY, (self.counter + 1).to_string());
        let request = guarded_put(put, self.mod_revision);
        unary(TXN, &request, Expected::SwapAttempted)
    }

    fn on_swap(&mut self, txn: &TxnResponse) -> Result<bool> {
        match txn.responses.first().and_then(|it| it.response.as_ref()) {
            Some(AnyResponse::ResponsePut(_)) => {
                self.mod_revision = txn.header.as_ref().map_or(0, |header| header.revision);
                self.counter += 1;
            }
            Some(AnyResponse::ResponseRange(range)) => {
                let pair = range.kvs.first().context("the counter is missing")?;
                self.mod_revision = pair.mod_revision;
                self.counter = parse_counter(&pair.value)?;
            }
            other => bail!("unexpected transaction result {other:?}"),
        }
        Ok(txn.succeeded)
    }

    fn put_random(&mut self) -> RpcRequest {
        let number = self.dataset.first_key + self.rng.random_range(0..self.dataset.keys);
        unary(PUT, &self.put(number), Expected::Put)
    }

    fn get(&mut self, serializable: bool) -> RpcRequest {
        let number = self.dataset.first_key + self.rng.random_range(0..self.dataset.keys);
        let mut request = etcd::get(key(number));
        request.serializable = serializable;
        unary(RANGE, &request, Expected::Value)
    }

    fn next_page(&mut self, keys: Option<u64>) -> RpcRequest {
        self.listing.take_if(|listing| listing.is_complete());
        let listing = self.listing.get_or_insert_with(|| {
            let keys = keys.unwrap_or(u64::MAX).min(self.dataset.keys);
            let first = self.rng.random_range(0..self.dataset.keys / keys) * keys;
            Listing::new(key(first), key(first + keys), keys)
        });
        unary(RANGE, &listing.request(), Expected::Page)
    }

    fn compare_and_swap(&mut self) -> RpcRequest {
        let index = self.rng.random_range(0..self.own_keys.len());
        let (number, mod_revision) = self.own_keys[index];
        let request = guarded_put(self.put(number), mod_revision);
        unary(TXN, &request, Expected::Swapped(index))
    }
}

pub(super) fn parse_counter(value: &[u8]) -> Result<u64> {
    Ok(std::str::from_utf8(value)?.parse()?)
}

fn change(function: Function) -> RpcRequest {
    let request = ChangeRequest {
        key: COUNTER_KEY.into(),
        function: Some(function),
        ..ChangeRequest::default()
    };
    unary(CHANGE, &request, Expected::Incremented)
}

fn unary(path: &'static str, request: &impl prost::Message, expected: Expected) -> RpcRequest {
    RpcRequest {
        path,
        message: request.encode_to_vec(),
        unary: true,
        expected,
    }
}

#[cfg(test)]
mod tests {
    use hstore_proto::etcdserverpb::compare::TargetUnion;
    use hstore_proto::etcdserverpb::{ResponseHeader, TxnRequest};

    use super::*;

    fn client(operation: Operation) -> Client {
        Client::new(7, operation, Dataset::new(1000, 8))
    }

    #[test]
    fn keys_sort_in_numeric_order() {
        assert_eq!(key(0).len(), 16);
        assert!(key(9) < key(10));
        assert!(key(99_999) < key(100_000));
    }

    #[test]
    fn compare_and_swap_tracks_last_revision() {
        let mut client = client(Operation::CompareAndSwap);
        client.own_keys = vec![(3, 9)];
        let guard = |request: &RpcRequest| {
            let mut txn = TxnRequest::decode(&*request.message).unwrap();
            txn.compare.remove(0).target_union
        };
        let request = client.next_request();
        assert_eq!(guard(&request), Some(TargetUnion::ModRevision(9)));
        let response = TxnResponse {
            header: Some(ResponseHeader {
                revision: 41,
                ..ResponseHeader::default()
            }),
            succeeded: true,
            responses: Vec::new(),
        };
        let result = client.on_response(request.expected, response.encode_to_vec().into());
        assert!(result.unwrap());
        let request = client.next_request();
        assert_eq!(guard(&request), Some(TargetUnion::ModRevision(41)));
        let conflict = TxnResponse::default().encode_to_vec();
        let result = client.on_response(request.expected, conflict.into());
        result.unwrap_err();
    }

    #[test]
    fn missing_key_is_an_error() {
        let mut client = client(Operation::Get);
        let request = client.next_request();
        let empty = RangeResponse::default().encode_to_vec();
        let result = client.on_response(request.expected, empty.into());
        result.unwrap_err();
    }

    #[test]
    fn expired_or_wrong_lease_is_an_error() {
        let mut client = client(Operation::KeepAlive(1));
        client.own_leases = vec![5];
        for (id, ttl, is_valid) in [(5, 60, true), (5, 0, false), (6, 60, false)] {
            let expected = client.next_request().expected;
            let header = None;
            let response = LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec();
            let result = client.on_response(expected, response.into());
            assert_eq!(result.is_ok(), is_valid);
        }
    }
}
