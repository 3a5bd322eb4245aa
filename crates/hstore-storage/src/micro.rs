//! Microbenchmark workloads for the steps of the request path. `cargo bench` times them and `cargo
//! xtask bench count` counts their instructions.
//!
//! Built only for tests and with the `micro` feature. Workloads must not use real files, so that
//! instruction counts are the same on every host.
//!
//! Invariants:
//! - Setup does not depend on the number of operations.
//! - Workloads are deterministic.

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Proposal, Put};
use hstore_core::id::{ClusterId, LeaseTime, LogId, LogIndex, NodeId, Revision, Term};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Outcome;
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};

use crate::blocks::{Block, Body, PackedBlock, Packer};
use crate::cache::Cache;
use crate::disk::Disk as _;
use crate::disk::memory::MemoryDisk;
use crate::disk::memory::rng::mix;
use crate::engine::memory::MemorySource;
use crate::index::Index;
use crate::store::{ApplyItem, LogRange, Store, StoreConfig, StoreLimits};
use crate::wal::{LogEntry, Wal, WalOptions};

const VALUE_BYTES: usize = 256;

/// The number of keys in a prefilled index or cache.
const KEYS: u64 = 20_000;

/// The number of puts per log entry.
const BATCH: u64 = 32;

const ENTRIES_PER_SYNC: u64 = 16;

/// The number of distinct entries, which are applied in a cycle.
const ENTRIES: u64 = 64;

const WRITE_BUFFER_BYTES: usize = 1 << 20;

const RANGE_KEYS: u64 = 100;

const IN_MEMORY: &str = "in-memory operations cannot fail";

/// Runs the given number of operations.
pub type Work = Box<dyn FnMut(u64)>;

/// A microbenchmark.
pub struct Workload {
    /// The name used by `cargo bench` and in the table of instruction counts.
    pub name: &'static str,
    /// A description of one operation.
    pub operation: &'static str,
    setup: fn() -> Work,
}

impl Workload {
    /// Sets up the workload and returns a closure that runs it.
    pub fn begin(&self) -> Work {
        (self.setup)()
    }

    /// Returns the workload with this name.
    pub fn find(name: &str) -> Option<&'static Workload> {
        WORKLOADS.iter().find(|workload| workload.name == name)
    }
}

const fn workload(name: &'static str, operation: &'static str, setup: fn() -> Work) -> Workload {
    Workload {
        name,
        operation,
        setup,
    }
}

/// All workloads.
pub const WORKLOADS: &[Workload] = &[
    workload("proposal-encode", "encode a put", proposal_encode),
    workload("proposal-decode", "decode a put", proposal_decode),
    workload("entry-encode", "an entry of 32 puts", entry_encode),
    workload(
        "entry-decode",
        "an entry of 32 puts, framing only",
        entry_decode,
    ),
    workload(
        "outcome-code",
        "encode and decode a put outcome",
        outcome_code,
    ),
    workload(
        "log-append",
        "a one-put entry, syncing every 16",
        log_append,
    ),
    workload("block-encode", "a record", block_encode),
    workload("block-decode", "a block of 16 KiB", block_decode),
    workload("block-value", "one value from a 16 KiB block", block_value),
    workload(
        "index-insert",
        "a new key among at least 20,000",
        index_insert,
    ),
    workload(
        "index-replace",
        "a new version of one of 20,000 keys",
        index_replace,
    ),
    workload("index-get", "one of 20,000 keys", index_get),
    workload("index-range", "100 keys of 20,000", index_range),
    workload("cache-hit", "a value", cache_hit),
    workload(
        "apply-put",
        "a put in an entry of 32, including flushes",
        apply_put,
    ),
    workload("store-get", "a value in memory", store_get),
    workload("store-range", "100 values in memory", store_range),
];

/// Returns a distinct key for each `n`, in pseudorandom order.
fn key(n: u64) -> Bytes {
    Bytes::from(format!("{:016x}", mix(n)))
}

/// Returns a slightly compressible value, as is typical of real data.
fn value(n: u64) -> Bytes {
    let mut value = Vec::with_capacity(VALUE_BYTES);
    let mut part = n;
    while value.len() < VALUE_BYTES {
        part += 1;
        value.extend_from_slice(&key(part));
        value.extend_from_slice(b"the same again, ");
    }
    value.truncate(VALUE_BYTES);
    Bytes::from(value)
}

fn meta(revision: u64) -> Meta {
    Meta {
        create_revision: Revision(revision as i64),
        mod_revision: Revision(revision as i64),
        version: 1,
        ..Meta::default()
    }
}

fn record(n: u64) -> Record {
    Record {
        key: key(n),
        value: value(n),
        meta: meta(n + 2),
    }
}

fn put(n: u64) -> Proposal {
    Proposal::new(
        Principal::Anonymous,
        Command::Put(Put {
            key: key(n),
            value: value(n),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }),
    )
}

fn entry(from: u64) -> Batch {
    Batch {
        time: LeaseTime(from),
        proposals: (from..from + BATCH).map(|n| put(n).encode()).collect(),
    }
}

fn log_id(index: u64) -> LogId {
    LogId {
        term: Term(1),
        leader: NodeId(1),
        index: LogIndex(index),
    }
}

/// Returns work that calls `operation` once per requested operation.
fn repeat(mut operation: impl FnMut() + 'static) -> Work {
    Box::new(move |operations| {
        for _ in 0..operations {
            operation();
        }
    })
}

fn proposal_encode() -> Work {
    let proposal = put(1);
    repeat(move || {
        black_box(black_box(&proposal).encode());
    })
}

fn proposal_decode() -> Work {
    let bytes = put(1).encode();
    repeat(move || {
        black_box(Proposal::decode(black_box(&bytes).clone())).expect(IN_MEMORY);
    })
}

fn entry_encode() -> Work {
    let batch = entry(0);
    repeat(move || {
        black_box(black_box(&batch).encode());
    })
}

fn entry_decode() -> Work {
    let bytes = entry(0).encode();
    repeat(move || {
        black_box(Batch::decode(black_box(&bytes).clone())).expect(IN_MEMORY);
    })
}

fn outcome_code() -> Work {
    let store = store();
    let item = ApplyItem::Batch(entry(0).encode());
    let proposal = put(0).encode();
    let outcomes = store.apply(log_id(0), item).expect(IN_MEMORY);
    repeat(move || {
        let bytes = black_box(&outcomes[0]).encode();
        black_box(Outcome::decode(bytes, &proposal)).expect(IN_MEMORY);
    })
}

fn log_append() -> Work {
    let disk = Arc::new(MemoryDisk::new());
    let dir = Path::new("/wal");
    disk.create_dir_all(dir).expect(IN_MEMORY);
    let options = WalOptions {
        segment_bytes: 1 << 20,
        tail_bytes_max: 1 << 20,
        salt: 1,
    };
    let (mut wal, _recovered) = Wal::open(disk, dir, options).expect(IN_MEMORY);
    let mut next = 0;
    let payload = put(1).encode();
    repeat(move || {
        let payload = payload.clone();
        let id = log_id(next);
        wal.append(vec![LogEntry { id, payload }]).expect(IN_MEMORY);
        next += 1;
        if next.is_multiple_of(ENTRIES_PER_SYNC) {
            wal.sync().expect(IN_MEMORY);
        }
        if next.is_multiple_of(256 * ENTRIES_PER_SYNC) {
            wal.purge(log_id(next - ENTRIES_PER_SYNC)).expect(IN_MEMORY);
        }
    })
}

fn block_encode() -> Work {
    let mut records: Vec<_> = (0..1024).map(record).collect();
    let mut packer = Packer::new(StoreLimits::default().block_bytes);
    let mut next = 0;
    repeat(move || {
        let slot = next as usize % records.len();
        let record = &mut records[slot];
        next += 1;
        record.meta.mod_revision = Revision(next);
        black_box(packer.push(record));
    })
}

fn full_block() -> PackedBlock {
    let mut packer = Packer::new(StoreLimits::default().block_bytes);
    let packed = (0..).find_map(|n| packer.push(&record(n)));
    packed.expect("a block eventually fills")
}

fn block_value() -> Work {
    let packed = full_block();
    let mut position = packed.first;
    repeat(move || {
        let body = Body::open(black_box(&packed.bytes)).expect(IN_MEMORY);
        black_box(body.value(position)).expect(IN_MEMORY);
        position.revision.0 += 1;
        if position > packed.last {
            position = packed.first;
        }
    })
}

fn block_decode() -> Work {
    let packed = full_block();
    repeat(move || {
        black_box(Block::decode(black_box(&packed.bytes))).expect(IN_MEMORY);
    })
}

/// Generates the keys during setup, so that their cost is not measured.
fn keys() -> Vec<Bytes> {
    (0..KEYS).map(key).collect()
}

fn index() -> Index {
    let mut index = Index::default();
    for (n, key) in keys().iter().enumerate() {
        index.push(key, |_live| meta(n as u64 + 2));
    }
    index
}

fn index_insert() -> Work {
    let mut index = index();
    let mut next = KEYS;
    repeat(move || {
        // Multiplicative hashing is a cheap source of unordered keys.
        let key = (next.wrapping_mul(0x9e37_79b9_7f4a_7c15)).to_be_bytes();
        index.push(&key, |_live| meta(next + 2));
        next += 1;
    })
}

fn index_replace() -> Work {
    let mut index = index();
    let keys = keys();
    let mut next = KEYS;
    repeat(move || {
        index.push(&keys[(next % KEYS) as usize], |_live| meta(next + 2));
        next += 1;
    })
}

fn index_get() -> Work {
    let index = index();
    let keys = keys();
    let mut next = 0;
    repeat(move || {
        let key = &keys[(next % KEYS) as usize];
        black_box(index.get(key, Revision(i64::MAX))).expect("the key exists");
        next += 1;
    })
}

fn index_range() -> Work {
    let index = index();
    let keys = keys();
    let ranges: Vec<_> = keys.into_iter().take(512).map(KeyRange::From).collect();
    let mut next = 0;
    repeat(move || {
        let range = &ranges[next % ranges.len()];
        let chunk = index.scan(range, None, Revision(i64::MAX), RANGE_KEYS as usize);
        chunk.records().for_each(|record| drop(black_box(record)));
        next += 1;
    })
}

fn cache_hit() -> Work {
    let cache = Cache::new(64 << 20);
    for n in 0..KEYS {
        cache.insert_value(meta(n).position(), value(n));
    }
    let mut next = 0;
    repeat(move || {
        black_box(cache.value(meta(next % KEYS).position())).expect("the value is cached");
        next += 1;
    })
}

fn store() -> Store {
    let disk = Arc::new(MemoryDisk::new());
    let snapshots = PathBuf::from("/snapshots");
    disk.create_dir_all(&snapshots).expect(IN_MEMORY);
    let setup = StoreConfig {
        limits: StoreLimits {
            write_buffer_bytes_max: WRITE_BUFFER_BYTES,
            ..StoreLimits::default()
        },
        cluster_id: ClusterId(1),
        engines: Arc::new(MemorySource::new()),
        disk,
        snapshots,
        log: LogRange::default(),
    };
    let (store, _opened) = Store::open(setup).expect(IN_MEMORY);
    store
}

fn apply_put() -> Work {
    let store = store();
    let entries: Vec<_> = (0..ENTRIES).map(|n| entry(n * BATCH).encode()).collect();
    let mut next = 0;
    let mut pending = 0;
    Box::new(move |operations| {
        pending += operations;
        while pending >= BATCH {
            pending -= BATCH;
            let entry = entries[(next % ENTRIES) as usize].clone();
            let applied = store.apply(log_id(next), ApplyItem::Batch(entry));
            black_box(applied).expect(IN_MEMORY);
            next += 1;
            if store.needs_flush() {
                store.flush().expect(IN_MEMORY);
            }
        }
    })
}

/// Returns a store with `ENTRIES * BATCH` keys, all in memory.
fn full_store() -> Store {
    let store = store();
    for n in 0..ENTRIES {
        let entry = entry(n * BATCH).encode();
        let applied = store.apply(log_id(n), ApplyItem::Batch(entry));
        applied.expect(IN_MEMORY);
    }
    store
}

fn store_get() -> Work {
    let store = full_store();
    let ranges: Vec<_> = (0..ENTRIES * BATCH)
        .map(|n| Range::new(KeyRange::One(key(n))))
        .collect();
    read(store, ranges, 1)
}

fn store_range() -> Work {
    let store = full_store();
    let mut keys: Vec<_> = (0..ENTRIES * BATCH).map(key).collect();
    keys.sort();
    // Ranges that start near the end would return too few keys.
    keys.truncate(keys.len() - RANGE_KEYS as usize);
    let ranges = keys.into_iter().map(|key| Range {
        limit: RANGE_KEYS,
        uncounted: true,
        ..Range::new(KeyRange::From(key))
    });
    read(store, ranges.collect(), RANGE_KEYS as usize)
}

fn read(store: Store, ranges: Vec<Range>, records: usize) -> Work {
    let mut next = 0;
    repeat(move || {
        let read = store.try_range(&ranges[next % ranges.len()]);
        let outcome = read.expect(IN_MEMORY).expect("the range is in memory");
        let result = outcome.result.map(|result| result.records.len());
        assert_eq!(result, Ok(records));
        next += 1;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_runs_repeatedly() {
        for workload in WORKLOADS {
            let mut work = workload.begin();
            work(1);
            work(3000);
            assert!(Workload::find(workload.name).is_some());
        }
    }
}
