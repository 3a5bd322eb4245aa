//! The acknowledged writes, and their comparison with a node's keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_harness::world::{Kv, noise, put_op, txn};
use hstore_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, request_op};
use serde_json::Value;

const VALUE_BYTES: usize = 8_000;
const KEYS_PER_BATCH: usize = 8;

/// Each key's revisions with their values, or with `None` for a deletion.
#[derive(Clone, Default)]
pub(super) struct Model(BTreeMap<String, Vec<(i64, Option<Bytes>)>>);

impl Model {
    /// Adds about `bytes`, in transactions that also overwrite one earlier key and delete another.
    pub(super) fn write(&mut self, kv: &mut Kv, bytes: usize) {
        for _ in 0..bytes.div_ceil(KEYS_PER_BATCH * VALUE_BYTES) {
            let next = self.0.len();
            let new = next..next + KEYS_PER_BATCH;
            let mut writes: BTreeMap<_, _> = new
                .map(|n| (n, Some(noise(n as u64, VALUE_BYTES))))
                .collect();
            // The keys are not neighbors, so that every block keeps a current value.
            writes.extend([(next / 2, Some("new".into())), (next / 2 + 2, None)]);
            let operations = writes.iter().map(|(n, value)| match value {
                Some(value) => put_op(key(*n), value),
                None => delete_op(key(*n)),
            });
            let request = txn(operations.collect());
            // A repetition after an election has the same result.
            let response = hstore_harness::world::until("a write", || kv.txn(request.clone()).ok());
            let revision = response.header.unwrap().revision;
            for (n, value) in writes {
                self.0.entry(key(n)).or_default().push((revision, value));
            }
        }
    }

    /// Returns the keys that differ from their last write, with its revision. Asserts that each
    /// value was written at some time.
    pub(super) fn differences(&self, mut actual: BTreeMap<Bytes, Bytes>) -> Vec<(&str, i64)> {
        let mut differences = Vec::new();
        for (key, writes) in &self.0 {
            let value = actual.remove(key.as_bytes());
            let (revision, last) = writes.last().unwrap();
            if value != *last {
                let was_written = value.is_none() || writes.iter().any(|(_, it)| *it == value);
                assert!(was_written, "{key} has a value that was never written");
                differences.push((key.as_str(), *revision));
            }
        }
        assert!(actual.is_empty(), "unknown keys: {:?}", actual.keys());
        differences
    }
}

/// Returns the most keys that are written in the blocks that overlap `bytes` of a segment.
pub(super) fn keys_max(bytes: usize) -> usize {
    // A block overlaps at most two transactions.
    (bytes / (KEYS_PER_BATCH * VALUE_BYTES) + 2) * (KEYS_PER_BATCH + 2)
}

/// Returns whether the field `lost` of `recover` includes `revision`.
pub(super) fn is_reported(lost: &Value, revision: i64) -> bool {
    let list = |name: &str| lost[name].as_array().unwrap().iter();
    let bounds = |range: &Value| {
        (
            range["first"].as_i64().unwrap(),
            range["last"].as_i64().unwrap_or(i64::MAX),
        )
    };
    // An entry of this workload has at most one revision.
    list("revisions")
        .map(bounds)
        .any(|(first, last)| (first..=last).contains(&revision))
        || list("entries").any(|range| {
            let (first, last) = bounds(range);
            let after = range["after_revision"].as_i64().unwrap();
            (0..=last - first).contains(&(revision - after - 1))
        })
}

fn key(number: usize) -> String {
    format!("k{number:06}")
}

pub(super) fn delete_op(key: String) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: key.into(),
        ..DeleteRangeRequest::default()
    };
    RequestOp {
        request: Some(request_op::Request::RequestDeleteRange(delete)),
    }
}
