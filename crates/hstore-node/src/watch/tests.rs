//! Tests of the hub on a real store. The tasks are stepped manually to control their interleaving.

mod coalescing;
mod history;
mod large;
mod limits;
mod prev_kv;
mod protocol;
mod random;
mod sweeps;

use super::catch_up::catch_up_step;
use super::tail::tail_step;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use hstore_core::command::{Command, Compact};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use hstore_storage::disk::Disk as _;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::store::{HistoryRead, Progress, Store};

use super::{Delivery, Event, HistorySource, Hub, WatchLimits, WatchRequest, WatchStream};
use crate::env::{InlineExecutors, ReadPool};
use crate::runtime::Shutdown;
use crate::testing::{ManualExecutors, batch, delete, log_id, open_store, put};

/// A store and its hub.
struct Fixture {
    store: Arc<Store>,
    disk: Arc<MemoryDisk>,
    hub: Arc<Hub>,
    next: u64,
}

fn test_limits() -> WatchLimits {
    WatchLimits {
        chunk_bytes: 2000,
        ..WatchLimits::new(100_000, 1024 * 1024)
    }
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_limits(test_limits())
    }

    fn with_limits(limits: WatchLimits) -> Fixture {
        let disk = Arc::new(MemoryDisk::new());
        let store = open_store(disk.clone());
        Fixture {
            hub: Arc::new(Hub::new(store.clone(), limits)),
            store,
            disk,
            next: 0,
        }
    }

    fn apply(&mut self, commands: impl IntoIterator<Item = Command>) {
        let id = log_id(self.next);
        self.next += 1;
        self.store.apply(id, batch(commands)).unwrap();
    }

    fn put(&mut self, key: &str, value: &str) {
        self.apply([put(key, value)]);
    }

    fn history(&self) -> HistorySource {
        HistorySource {
            store: self.store.clone(),
            readers: ReadPool::new(Arc::new(InlineExecutors), 1),
            shutdown: Shutdown::default(),
        }
    }

    /// Returns a history source whose disk reads the test must run manually.
    fn manual_history(&self) -> (HistorySource, Arc<ManualExecutors>) {
        let manual = Arc::new(ManualExecutors::default());
        let history = HistorySource {
            readers: ReadPool::new(manual.clone(), 64),
            ..self.history()
        };
        (history, manual)
    }

    /// Opens a stream with these watches.
    fn watch(&self, requests: impl IntoIterator<Item = WatchRequest>) -> WatchStream {
        let stream = WatchStream::open(&self.hub, self.history()).unwrap();
        for request in requests {
            stream.create(request);
        }
        stream
    }

    /// Writes the keys `k0`, `k1` and so on, one entry each.
    fn fill(&mut self, keys: usize, value_bytes: usize) {
        for n in 0..keys {
            self.put(&format!("k{n}"), &"x".repeat(value_bytes));
        }
    }

    /// Runs the tasks, then checks everything that the stream has received.
    #[track_caller]
    fn expect(&self, stream: &mut WatchStream, expected: &[&str]) {
        self.settle();
        assert_eq!(drain_text(stream), expected);
    }

    /// Runs the tasks and reads the stream in turns, until it has received all events.
    fn all_events(&self, stream: &mut WatchStream) -> Vec<Arc<Event>> {
        let mut all = Vec::new();
        loop {
            self.settle();
            let more = drain_events(stream);
            if more.is_empty() {
                return all;
            }
            all.extend(more);
        }
    }

    /// Runs one step of the tail task. Returns false if there was no work.
    fn tail_step(&self) -> bool {
        let history = self.history();
        tail_step(&self.hub, &history).now_or_never().unwrap()
    }

    /// Runs one step of the catch-up task. Returns false if there was no work.
    fn catch_up_step(&self) -> bool {
        let history = self.history();
        catch_up_step(&self.hub, &history).now_or_never().unwrap()
    }

    fn settle(&self) {
        while self.tail_step() || self.catch_up_step() {}
    }

    fn maintain(&self) {
        self.store.flush().unwrap();
        while self.store.maintain().unwrap() == Progress::More {}
    }
}

fn compact(revision: i64) -> Command {
    Command::Compact(Compact {
        revision: Revision(revision),
    })
}

fn prefix(text: &str) -> KeyRange {
    KeyRange::prefix(&Bytes::copy_from_slice(text.as_bytes()))
}

fn one(text: &str) -> KeyRange {
    KeyRange::One(Bytes::copy_from_slice(text.as_bytes()))
}

fn watch_from(keys: KeyRange, start: i64) -> WatchRequest {
    WatchRequest {
        start: Revision(start),
        ..WatchRequest::new(keys)
    }
}

fn drain(stream: &mut WatchStream) -> Vec<Delivery> {
    std::iter::from_fn(|| stream.next().now_or_never().map(Result::unwrap)).collect()
}

/// Drains the stream and formats each delivery. Events appear as `id: key@revision`.
fn drain_text(stream: &mut WatchStream) -> Vec<String> {
    drain(stream).iter().map(format_delivery).collect()
}

fn format_delivery(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Created { id, revision } => format!("{id} created @{revision}"),
        Delivery::Refused { refusal, .. } => format!("refused: {refusal}"),
        Delivery::Canceled { id, reason, .. } => format!("{id} canceled {reason:?}"),
        Delivery::Progress { id, revision } => match id {
            None => format!("all @{revision}"),
            Some(id) => format!("{id} idle @{revision}"),
        },
        Delivery::Events { id, events, .. } => {
            format!("{id}: {}", format_events(events).join(" "))
        }
    }
}

fn format_record(record: &Record) -> String {
    let key = String::from_utf8_lossy(&record.key);
    let sign = if record.meta.is_tombstone() { "-" } else { "" };
    format!("{sign}{key}@{}", record.meta.mod_revision)
}

fn format_events(events: &[Arc<Event>]) -> Vec<String> {
    let records = events.iter().map(|event| &event.record);
    records.map(format_record).collect()
}

fn drain_events(stream: &mut WatchStream) -> Vec<Arc<Event>> {
    let events = |delivery| match delivery {
        Delivery::Events { events, .. } => events.to_vec(),
        _ => Vec::new(),
    };
    drain(stream).into_iter().flat_map(events).collect()
}

fn live(keys: KeyRange) -> WatchRequest {
    watch_from(keys, 0)
}
