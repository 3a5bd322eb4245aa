//! The keys under one prefix, and the requests that read them.
//!
//! Invariant: a key always has the same value, so every response is compared byte for byte.

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, stream};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use hstore_proto::mvccpb::KeyValue;
use tonic::transport::Channel;

use crate::etcd::{self, KeyRange, RESPONSE_BYTES_MAX, prefix_range};
use crate::operation::value;

#[derive(Clone, Copy)]
pub(super) struct Prefix {
    pub(super) kind: &'static str,
    pub(super) number: u64,
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
}

impl Prefix {
    pub(super) const fn new(kind: &'static str, keys: u64, value_bytes: usize) -> Prefix {
        Prefix {
            kind,
            number: 0,
            keys,
            value_bytes,
        }
    }

    fn name(self) -> String {
        format!("/registry/{}/team-{:04}/", self.kind, self.number)
    }

    pub(super) fn range(self) -> KeyRange {
        prefix_range(&self.name())
    }

    pub(super) fn put(self, index: u64) -> PutRequest {
        let offset = (self.number * self.keys + index) * self.value_bytes as u64;
        let key = format!("{}object-{index:07}", self.name());
        etcd::put(key, value(self.value_bytes, offset))
    }

    pub(super) async fn get(self, channel: Channel, index: u64) -> Result<()> {
        let PutRequest { key, value, .. } = self.put(index);
        let kvs = read(channel, etcd::get(key.clone())).await?.kvs;
        let is_correct = matches!(&kvs[..], [pair] if pair.key == key && pair.value == value);
        ensure!(is_correct, "the response for {key:?} is wrong");
        Ok(())
    }

    /// Returns the request for all keys as one page.
    pub(super) fn list_request(self, keys_only: bool) -> RangeRequest {
        RangeRequest {
            limit: self.keys.cast_signed(),
            keys_only,
            ..etcd::range(self.range())
        }
    }

    pub(super) async fn list(self, channel: Channel, keys_only: bool) -> Result<()> {
        let page = read(channel, self.list_request(keys_only)).await?;
        self.check_list(&page, keys_only)
    }

    pub(super) fn check_list(self, page: &RangeResponse, keys_only: bool) -> Result<()> {
        let name = self.name();
        let found = page.kvs.len();
        let count = page.count;
        ensure!(
            found as u64 == self.keys && count == self.keys.cast_signed() && !page.more,
            "the list of {name} has {found} keys and count {count}"
        );
        for (index, pair) in (0..).zip(&page.kvs) {
            let PutRequest { key, value, .. } = self.put(index);
            let value = if keys_only { &[] } else { &value[..] };
            let is_correct = pair.key == key && pair.value == value;
            ensure!(is_correct, "the list of {name} is wrong at {key:?}");
        }
        Ok(())
    }

    /// Watches from `start`, which precedes the creation of the keys, until each key has reached
    /// its revision in `last_revisions`.
    pub(super) async fn resume(
        self,
        channel: Channel,
        start: i64,
        last_revisions: &[i64],
    ) -> Result<()> {
        let request = etcd::create_watch(etcd::watch(self.range(), start));
        let requests = stream::iter([request]).chain(stream::pending());
        let mut client = WatchClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut responses = client.watch(requests).await?.into_inner();
        let mut replay = Replay::new(self);
        while replay.revisions != last_revisions {
            let response = responses.message().await?.context("a watch ended")?;
            let reason = response.cancel_reason;
            ensure!(!response.canceled, "a watch was canceled: {reason}");
            for event in response.events {
                replay.apply(&event.kv.context("an event has no key")?)?;
            }
        }
        Ok(())
    }
}

pub(super) async fn read(channel: Channel, request: RangeRequest) -> Result<RangeResponse> {
    let mut client = KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    Ok(client.range(request).await?.into_inner())
}

/// The state of a prefix according to the events of a watch.
struct Replay {
    prefix: Prefix,
    /// The revision and the version of each key, or 0 before its first event.
    revisions: Vec<i64>,
    versions: Vec<i64>,
    newest_revision: i64,
}

impl Replay {
    fn new(prefix: Prefix) -> Replay {
        Replay {
            prefix,
            revisions: vec![0; prefix.keys as usize],
            versions: vec![0; prefix.keys as usize],
            newest_revision: 0,
        }
    }

    fn apply(&mut self, pair: &KeyValue) -> Result<()> {
        let key = std::str::from_utf8(&pair.key)?;
        let index: usize = key.rsplit('-').next().unwrap_or_default().parse()?;
        let expected = self.prefix.put(index as u64);
        ensure!(
            pair.key == expected.key && pair.value == expected.value,
            "the event for {key} has a wrong key or value"
        );
        ensure!(
            self.versions.get(index) == Some(&(pair.version - 1))
                && pair.mod_revision >= self.newest_revision,
            "a watch skipped, repeated or reordered an event for {key}"
        );
        (self.versions[index], self.revisions[index]) = (pair.version, pair.mod_revision);
        self.newest_revision = pair.mod_revision;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: Prefix = Prefix::new("pods", 2, 8);

    fn pair(index: u64, version: i64, mod_revision: i64) -> KeyValue {
        let PutRequest { key, value, .. } = PREFIX.put(index);
        KeyValue {
            key,
            value,
            version,
            mod_revision,
            ..KeyValue::default()
        }
    }

    #[test]
    fn wrong_list_is_an_error() {
        let check = |fault: fn(&mut RangeResponse), keys_only| {
            let kvs = vec![pair(0, 1, 2), pair(1, 1, 2)];
            let mut page = RangeResponse {
                kvs,
                count: 2,
                ..RangeResponse::default()
            };
            fault(&mut page);
            PREFIX.check_list(&page, keys_only).is_ok()
        };
        assert!(check(|_| {}, false) && !check(|_| {}, true));
        assert!(!check(|page| page.kvs.truncate(1), false));
        assert!(!check(|page| page.kvs.reverse(), false));
        assert!(!check(
            |page| page.kvs[0].value = PREFIX.put(1).value,
            false
        ));
    }

    #[test]
    fn wrong_event_is_an_error() {
        let follows_first = |second| {
            let mut replay = Replay::new(PREFIX);
            replay.apply(&pair(0, 1, 5)).unwrap();
            replay.apply(&second).is_ok()
        };
        assert!(follows_first(pair(0, 2, 6)) && follows_first(pair(1, 1, 5)));
        let mut damaged = pair(0, 2, 6);
        damaged.value.truncate(7);
        for wrong in [
            pair(0, 1, 5),
            pair(0, 3, 6),
            pair(1, 1, 4),
            pair(2, 1, 6),
            damaged,
        ] {
            assert!(!follows_first(wrong));
        }
    }
}
