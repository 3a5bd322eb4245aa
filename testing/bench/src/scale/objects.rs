//! A dataset that is shaped like the pods of a Kubernetes cluster, and closed-loop requests on it.
//!
//! Invariants:
//! - Keys and values are computed from an object's number, so every response can be checked without
//!   storing the data.
//! - Consecutive numbers have unrelated keys, so the keys are loaded in random order.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::{PutRequest, PutResponse, RangeResponse};
use prost::Message as _;

use crate::etcd::{self, PUT, RANGE, prefix_range};
use crate::generator::LoadResult;
use crate::grpc::Connection;
use crate::list::PAGE_KEYS;
use crate::operation::value;
use crate::statistics::histogram;

pub(super) const VALUE_BYTES: usize = 4096;

/// The approximate size of a key.
const KEY_BYTES: u64 = 60;

pub(super) const PREFIX: &str = "/registry/pods/";

const NAMESPACES: u64 = 1000;
const REPLICAS: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    /// Reads an object, and checks its value.
    Get,
    /// Replaces an object's value.
    Update,
    /// Reads a page that starts at an object, with the count of all further objects.
    List,
}

pub(super) struct Objects {
    pub(super) count: u64,
    /// The objects with an acknowledged update. An object has only one updated value.
    pub(super) updated: BTreeSet<u64>,
    /// The first key and the count of each list page that `check_counts` has yet to check.
    counts: Vec<(Bytes, i64)>,
}

impl Objects {
    /// Returns a dataset of about `bytes` of keys and values.
    pub(super) fn new(bytes: u64) -> Objects {
        Objects {
            count: bytes.div_ceil(KEY_BYTES + VALUE_BYTES as u64),
            updated: BTreeSet::new(),
            counts: Vec::new(),
        }
    }

    /// Returns an endless sequence of random objects. Each seed gives a different one.
    pub(super) fn random(&self, seed: u64) -> impl Iterator<Item = u64> + use<> {
        let count = self.count;
        (0..u64::MAX).map(move |step| hash(hash(seed) ^ step) % count)
    }

    /// Sends `request` for each of `numbers`, `clients` at a time, for at most `duration`.
    pub(super) async fn drive(
        &mut self,
        address: &str,
        (request, clients): (Request, usize),
        numbers: impl Iterator<Item = u64>,
        duration: Duration,
    ) -> Result<LoadResult> {
        let mut connection = Connection::open(address).await?;
        let count = self.count;
        let start = Instant::now();
        let mut latency = histogram();
        let numbers = numbers.take_while(|_| start.elapsed() < duration);
        let requests = numbers.map(|number| (number, encode(request, count, number)));
        let path = if let Request::Update = request {
            PUT
        } else {
            RANGE
        };
        let on_response = |number, sent_at: Instant, message| {
            latency.saturating_record(sent_at.elapsed().as_micros() as u64);
            self.check(request, number, message)
        };
        connection
            .call_each(path, clients, requests, on_response)
            .await?;
        let result = LoadResult::new(start, latency);
        self.check_counts()?;
        Ok(result)
    }

    fn check(&mut self, request: Request, number: u64, message: Bytes) -> Result<()> {
        if let Request::Update = request {
            PutResponse::decode(message)?;
            self.updated.insert(number);
            return Ok(());
        }
        let RangeResponse { kvs, count, .. } = RangeResponse::decode(message)?;
        let expected = put(self.count, number, self.updated.contains(&number));
        let key = String::from_utf8_lossy(&expected.key);
        let first = kvs.first().filter(|first| first.key == expected.key);
        let first = first.with_context(|| format!("{key} is missing"))?;
        ensure!(first.value == expected.value, "{key} has a wrong value");
        let is_complete = kvs.len() as i64 == count.min(PAGE_KEYS.cast_signed());
        ensure!(is_complete, "the page at {key} is incomplete");
        if let Request::List = request {
            self.counts.push((expected.key, count));
        }
        Ok(())
    }

    /// Checks the count of every list page. This generates all keys, so it runs after the
    /// measurement.
    fn check_counts(&mut self) -> Result<()> {
        let mut pages = std::mem::take(&mut self.counts);
        if pages.is_empty() {
            return Ok(());
        }
        pages.sort_unstable();
        // `preceding[i]` counts the keys before the start of page `i` but not of page `i - 1`.
        let mut preceding = vec![0; pages.len() + 1];
        for key in (0..self.count).map(|number| key(self.count, number)) {
            preceding[pages.partition_point(|page| page.0 <= key)] += 1;
        }
        let mut expected = self.count.cast_signed();
        for ((key, count), preceding) in pages.into_iter().zip(preceding) {
            expected -= preceding;
            ensure!(
                count == expected,
                "the page at {key:?} has count {count} instead of {expected}"
            );
        }
        Ok(())
    }
}

fn key(count: u64, number: u64) -> Bytes {
    let services = count.div_ceil(REPLICAS);
    let service = number % services;
    let replica = number / services;
    let namespace = hash(service) % NAMESPACES;
    let template = hash(service) >> 24;
    let suffix = hash(!number) >> 48;
    let name = format!("service-{service}-{template:010x}-{suffix:04x}{replica:x}");
    format!("{PREFIX}namespace-{namespace:03}/{name}").into()
}

/// Returns the request that creates or updates one of `count` objects.
pub(super) fn put(count: u64, number: u64, is_update: bool) -> PutRequest {
    let offset = hash(2 * number + u64::from(is_update));
    etcd::put(key(count, number), value(VALUE_BYTES, offset))
}

fn encode(request: Request, count: u64, number: u64) -> Vec<u8> {
    match request {
        Request::Get => etcd::get(key(count, number)).encode_to_vec(),
        Request::Update => put(count, number, true).encode_to_vec(),
        Request::List => {
            let mut page = etcd::range((key(count, number), prefix_range(PREFIX).1));
            page.limit = PAGE_KEYS.cast_signed();
            page.encode_to_vec()
        }
    }
}

/// The output function of SplitMix64 (Steele, Lea and Flood, 2014).
fn hash(number: u64) -> u64 {
    let state = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

#[cfg(test)]
mod tests {
    use hstore_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn list_counts_must_be_exact() {
        let mut objects = Objects::new(1 << 20);
        let keys: Vec<_> = (0..objects.count)
            .map(|it| key(objects.count, it))
            .collect();
        let count = |start| keys.iter().filter(|key| *key >= start).count() as i64;
        for error in [-1, 0, 1] {
            let starts = keys.iter().step_by(7).chain(&keys[..3]);
            objects.counts = starts.map(|key| (key.clone(), count(key))).collect();
            objects.counts[5].1 += error;
            assert_eq!(objects.check_counts().is_ok(), error == 0);
        }
    }

    #[test]
    fn missing_stale_and_incomplete_responses_are_errors() {
        let mut objects = Objects::new(1 << 20);
        let response = |put: PutRequest, count| {
            let pair = KeyValue {
                key: put.key,
                value: put.value,
                ..KeyValue::default()
            };
            let response = RangeResponse {
                kvs: vec![pair],
                count,
                ..RangeResponse::default()
            };
            Bytes::from(response.encode_to_vec())
        };
        objects.check(Request::Update, 7, Bytes::new()).unwrap();
        for (number, is_updated, count, is_valid) in [
            (7, true, 1, true),
            (8, true, 1, false),
            (7, false, 1, false),
            (7, true, 2, false),
        ] {
            let message = response(put(objects.count, number, is_updated), count);
            assert_eq!(objects.check(Request::List, 7, message).is_ok(), is_valid);
        }
    }
}
