//! Background writers and a journal of their acknowledged writes.
//!
//! Each writer alternates between writing a unique key and overwriting its counter key with an
//! increasing number. An acknowledged write must never be lost. A write that failed or timed out
//! may be present or absent, but never with a different value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;

use super::clients::Kv;

const PUT_DEADLINE: Duration = Duration::from_secs(5);
/// Backoff after a failed write, to avoid spinning while the cluster is down.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Length of a value, excluding its sequence number.
const FILLER_BYTES: usize = 100;

#[derive(Clone, Default)]
pub struct Journal {
    inner: Arc<Mutex<Entries>>,
}

#[derive(Default)]
struct Entries {
    /// The sequence number of each acknowledged key.
    acknowledged: BTreeMap<String, u64>,
    /// The last acknowledged counter value of each writer.
    counters: BTreeMap<usize, u64>,
    /// Counter writes with an unknown outcome, which may commit after later writes.
    uncertain: BTreeSet<u64>,
    /// The most recently assigned sequence number.
    sequence: u64,
}

impl Journal {
    pub fn len(&self) -> usize {
        self.inner.lock().unwrap().acknowledged.len()
    }

    /// Asserts that `pairs` has every acknowledged write, no torn value and no rolled-back counter.
    #[track_caller]
    pub fn check(&self, pairs: &BTreeMap<Bytes, Bytes>, context: &str) {
        let entries = self.inner.lock().unwrap();
        let mut lost = Vec::new();
        for (key, number) in &entries.acknowledged {
            if pairs.get(key.as_bytes()) != Some(&value(*number)) {
                lost.push(key.as_str());
            }
        }
        assert!(
            lost.is_empty(),
            "{context} lost {} of {} acknowledged writes, among them {:?}",
            lost.len(),
            entries.acknowledged.len(),
            &lost[..lost.len().min(5)]
        );
        for (key, actual) in pairs {
            let key = std::str::from_utf8(key).expect("the journal's keys are text");
            let number = number_of(actual);
            assert_eq!(
                *actual,
                value(number),
                "{context} has a torn value at {key}"
            );
            if let Some(number_in_key) = key.strip_prefix("w/") {
                let number_in_key = number_in_key.rsplit('/').next().unwrap();
                assert_eq!(number_in_key, format!("{number:012}"), "{context}, {key}");
            }
        }
        for (writer, number) in &entries.counters {
            let actual = pairs.get(counter_key(*writer).as_bytes());
            let actual = actual.map_or(0, |value| number_of(value));
            assert!(
                actual >= *number || entries.uncertain.contains(&actual),
                "{context} rolled back writer {writer}: acknowledged {number}, found {actual}"
            );
        }
    }
}

/// Writers that run until they are stopped.
pub struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts `count` writers. Each moves to the next address after a failed write.
    pub fn start(journal: &Journal, addresses: &[String], count: usize) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let threads = (0..count)
            .map(|writer| {
                let journal = journal.clone();
                let addresses = addresses.to_vec();
                let stop = Arc::clone(&stop);
                let acknowledged = Arc::clone(&acknowledged);
                std::thread::spawn(move || {
                    write(writer, &journal, &addresses, &stop, &acknowledged);
                })
            })
            .collect();
        Writers {
            stop,
            acknowledged,
            threads,
        }
    }

    /// Waits for `count` more acknowledged writes.
    #[track_caller]
    pub fn await_writes(&self, count: u64) {
        let acknowledged = || self.acknowledged.load(Ordering::SeqCst);
        let target = acknowledged() + count;
        super::wait_for("writes are acknowledged", || acknowledged() >= target);
    }

    /// Stops the writers and waits for their in-flight requests.
    pub fn stop(mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().expect("a writer does not panic");
        }
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

fn write(
    writer: usize,
    journal: &Journal,
    addresses: &[String],
    stop: &AtomicBool,
    acknowledged: &AtomicU64,
) {
    let mut clients: Vec<Kv> = addresses
        .iter()
        .map(|address| Kv::connect(address))
        .collect();
    let mut index = writer % clients.len();
    while !stop.load(Ordering::SeqCst) {
        let number = {
            let mut entries = journal.inner.lock().unwrap();
            entries.sequence += 1;
            entries.sequence
        };
        let key = format!("w/{writer}/{number:012}");
        let key_result = clients[index].put_within(key.clone(), value(number), PUT_DEADLINE);
        if key_result.is_ok() {
            let mut entries = journal.inner.lock().unwrap();
            entries.acknowledged.insert(key, number);
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
        let result = key_result.and_then(|_| {
            clients[index].put_within(counter_key(writer), value(number), PUT_DEADLINE)
        });
        if result.is_ok() {
            journal
                .inner
                .lock()
                .unwrap()
                .counters
                .insert(writer, number);
        } else {
            journal.inner.lock().unwrap().uncertain.insert(number);
            index = (index + 1) % clients.len();
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

fn counter_key(writer: usize) -> String {
    format!("v/{writer}")
}

/// Returns `number` followed by filler bytes derived from it.
fn value(number: u64) -> Bytes {
    let mut text = format!("{number:012} ").into_bytes();
    let mut state = number;
    for _ in 0..FILLER_BYTES {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        text.push(b'a' + (state >> 59) as u8 % 26);
    }
    text.into()
}

fn number_of(value: &[u8]) -> u64 {
    let head = value.get(..12).unwrap_or_default();
    std::str::from_utf8(head)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(u64::MAX)
}
