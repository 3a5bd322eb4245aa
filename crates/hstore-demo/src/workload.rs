//! The demo's workload: a light stream of writes and the reads that verify them.
//!
//! Invariants:
//! - Each key has one writer, with at most one request in flight.
//! - The outcome of a failed write is unknown unless the error guarantees that it was not applied.
//! - Verification reads are linearizable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_client::{Client, Error, Expect, HistoryEntry, KeyRange, KeyValue, Read, Swap};
use hstore_core::id::Revision;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::ledger::{Ledger, Observation, PREFIX, Versions, WriteCounts, key};

pub(super) const WRITERS: usize = 4;
const KEYS_PER_WRITER: usize = 8;
const WRITE_INTERVAL: Duration = Duration::from_millis(60);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_INTERVAL: Duration = Duration::from_millis(300);
/// Page size of history reads.
const HISTORY_MAX: u64 = 500;

/// Shares the ledger between tasks and publishes the progress of writes.
#[derive(Debug)]
pub(super) struct Recorder {
    ledger: Mutex<Ledger>,
    progress: watch::Sender<WriteProgress>,
}

/// The count and timing of write acknowledgments.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteProgress {
    pub(super) acknowledged: u64,
    pub(super) last_ack: Instant,
    /// The longest interval between acknowledgments since `reset_longest_gap`.
    pub(super) longest_gap: Duration,
}

/// The write results shown by the control panel and `--check`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WriteReport {
    #[serde(flatten)]
    counts: WriteCounts,
    violations: Vec<String>,
    /// Time since the last acknowledgment.
    silent_ms: u64,
}

impl WriteReport {
    /// Returns whether every acknowledged write was read back without a violation.
    pub(super) fn is_clean(&self) -> bool {
        let counts = &self.counts;
        counts.lost == 0
            && counts.read_back + counts.compacted == counts.acknowledged
            && self.violations.is_empty()
    }

    pub(super) fn summary(&self) -> String {
        let counts = &self.counts;
        let mut text = format!(
            "{} writes acknowledged, {} read back, {} lost; {} with unknown outcome ({} applied, \
             {} not applied), {} rejected",
            counts.acknowledged,
            counts.read_back,
            counts.lost,
            counts.unknown,
            counts.unknown_done,
            counts.unknown_not_done,
            counts.refused,
        );
        if counts.outside + counts.compacted > 0 {
            let WriteCounts {
                outside, compacted, ..
            } = counts;
            text = format!(
                "{text}; other clients made {outside} changes and compacted {compacted} unread writes"
            );
        }
        for violation in &self.violations {
            text.push_str("\n  ");
            text.push_str(violation);
        }
        text
    }
}

impl Recorder {
    pub(super) fn new() -> Recorder {
        let progress = WriteProgress {
            acknowledged: 0,
            last_ack: Instant::now(),
            longest_gap: Duration::ZERO,
        };
        Recorder {
            ledger: Mutex::new(Ledger::new(WRITERS * KEYS_PER_WRITER)),
            progress: watch::Sender::new(progress),
        }
    }

    /// Locks the ledger. Hold the guard only briefly.
    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn progress(&self) -> watch::Receiver<WriteProgress> {
        self.progress.subscribe()
    }

    pub(super) fn reset_longest_gap(&self) {
        self.progress
            .send_modify(|progress| progress.longest_gap = Duration::ZERO);
    }

    pub(super) fn report(&self) -> WriteReport {
        let idle = self.progress.borrow().last_ack.elapsed();
        let ledger = self.ledger();
        WriteReport {
            counts: ledger.counts(),
            violations: ledger.violations().to_vec(),
            silent_ms: u64::try_from(idle.as_millis()).unwrap_or(u64::MAX),
        }
    }

    fn notify_ack(&self) {
        self.progress.send_modify(|progress| {
            let now = Instant::now();
            progress.acknowledged += 1;
            progress.longest_gap = progress.longest_gap.max(now - progress.last_ack);
            progress.last_ack = now;
        });
    }
}

/// Writes this writer's keys round-robin until the future is dropped.
pub(super) async fn write(writer: usize, client: Client, recorder: Arc<Recorder>) {
    let client = client.wait_for_ready().with_timeout(WRITE_TIMEOUT);
    client.start_at(writer);
    for round in 0.. {
        let index = writer * KEYS_PER_WRITER + round % KEYS_PER_WRITER;
        let write = recorder.ledger().begin_write(index);
        if let Some(write) = write {
            let expect = Expect::Revision(Revision(write.expect));
            let request = client.swap(write.key, expect, write.number.to_string());
            match request.await {
                Ok(response) => match response.value {
                    Swap::Done => {
                        let revision = response.revision.0;
                        recorder.ledger().record_ack(index, write.number, revision);
                        recorder.notify_ack();
                    }
                    Swap::Lost(observed) => recorder
                        .ledger()
                        .record_conflict(index, observed.as_ref().map(observe_pair).as_ref()),
                },
                Err(error) if is_rejection(&error) => recorder.ledger().record_rejection(index),
                Err(_unknown) => recorder.ledger().record_unknown(index),
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
}

/// Returns whether the write was definitely not applied.
fn is_rejection(error: &Error) -> bool {
    // The client returns these two errors only if the write cannot have reached the log.
    matches!(error, Error::Timeout { .. } | Error::Unreachable { .. })
        || error.code().definitely_not_applied()
}

/// Verifies writes periodically until the future is dropped.
pub(super) async fn read_back(client: Client, recorder: Arc<Recorder>) {
    let client = client.wait_for_ready().with_timeout(READ_TIMEOUT);
    loop {
        // Reads fail without a quorum. The next round retries them.
        let _failed = verify_new_writes(&client, &recorder).await.is_err();
        sleep(READ_INTERVAL).await;
    }
}

async fn verify_new_writes(client: &Client, recorder: &Recorder) -> Result<(), Error> {
    read_all(client, recorder).await?;
    let unverified = recorder.ledger().unverified_keys();
    for index in unverified {
        read_history(client, recorder, index, false).await?;
    }
    Ok(())
}

/// Verifies every write in the ledger, including those already read back. Retries until `deadline`.
pub(super) async fn audit(
    client: &Client,
    recorder: &Recorder,
    deadline: Instant,
) -> Result<(), Error> {
    let client = client.clone().wait_for_ready().with_timeout(READ_TIMEOUT);
    let keys = recorder.ledger().key_count();
    loop {
        let attempt = async {
            read_all(&client, recorder).await?;
            for index in 0..keys {
                read_history(&client, recorder, index, true).await?;
            }
            Ok(())
        };
        match attempt.await {
            Err(_error) if Instant::now() < deadline => sleep(READ_INTERVAL).await,
            attempt => return attempt,
        }
    }
}

async fn read_all(client: &Client, recorder: &Recorder) -> Result<(), Error> {
    let floor = recorder.ledger().floor();
    let range = KeyRange::prefix(&PREFIX.into());
    let mut observed = BTreeMap::new();
    let mut pages = client.pages(range, Read::default(), None);
    while let Some(page) = pages.next().await? {
        for pair in page.pairs {
            observed.insert(pair.key.clone(), observe_pair(&pair));
        }
    }
    for (index, floor) in floor.into_iter().enumerate() {
        let observed = observed.get(key(index).as_bytes());
        recorder.ledger().check_read(index, floor, observed);
    }
    let doubts = recorder.ledger().doubts();
    for (index, last) in doubts {
        let versions = versions(client, index, last, Revision(0)).await?;
        recorder.ledger().explain(index, last, &versions);
    }
    Ok(())
}

async fn read_history(
    client: &Client,
    recorder: &Recorder,
    index: usize,
    all: bool,
) -> Result<(), Error> {
    let (from, floor) = {
        let ledger = recorder.ledger();
        let Some(from) = ledger.oldest(index, all) else {
            return Ok(());
        };
        (from, ledger.floor()[index])
    };
    let versions = versions(client, index, from, Revision(floor + 1)).await?;
    recorder
        .ledger()
        .check_history(index, from, floor, &versions);
    Ok(())
}

/// Reads a key's versions back to revision `from`. They start at the newest if `before` is 0.
async fn versions(
    client: &Client,
    index: usize,
    from: i64,
    mut before: Revision,
) -> Result<Versions, Error> {
    let mut observed = Vec::new();
    loop {
        let page = client.history(key(index), HISTORY_MAX, before).await?;
        observed.extend(page.records.iter().map(observe_record));
        match observed.last() {
            Some(last) if page.more && last.revision > from => before = Revision(last.revision),
            _ => {
                return Ok(Versions {
                    observed,
                    compacted: page.compacted.0,
                });
            }
        }
    }
}

fn observe_pair(pair: &KeyValue) -> Observation {
    Observation {
        revision: pair.mod_revision.0,
        number: parse_number(&pair.value),
        is_deletion: false,
    }
}

fn observe_record(record: &HistoryEntry) -> Observation {
    Observation {
        revision: record.mod_revision.0,
        number: record.value.as_deref().and_then(parse_number),
        is_deletion: record.value.is_none(),
    }
}

fn parse_number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}
