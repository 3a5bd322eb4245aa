//! Watch workload. Records the events that the client library delivers, for the history checker.
//!
//! The library hides reconnections and reassembles fragments, so each watch is recorded as one
//! stream. Despite faults, it must deliver whole revisions in order, exactly once and without gaps.
//!
//! Invariant: responses are recorded as delivered. The library does not expose a watch's creation
//! revision, so the revision before its start revision is recorded instead.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use hstore_check::history::{ClientId, Event, WatchId, WatchMessage, WatchSpec};
use hstore_client::{Batch, Change, Client, Error, KeyRange, KeyValue, Watch};
use hstore_core::id::Revision;
use hstore_core::record::{Meta, Record};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::kv::{random_key, random_prefix};
use crate::recorder::SharedRecorder;

/// Longer than any fault schedule leaves the cluster without a quorum.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(2);
const WATCH_DURATION_MS: std::ops::Range<u64> = 2_000..30_000;
/// Maximum number of revisions that a watch starts in the past or the future.
const PAST_MAX: i64 = 400;
const FUTURE_MAX: i64 = 200;
/// Maximum pause between the reads of a slow watcher.
const SLOW_MS_MAX: u64 = 300;
/// Timeout for receiving the final writes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The revision of each key's final write, or `None` while the workload is running.
pub type FinalWrites = Option<Arc<Vec<(Bytes, Revision)>>>;

/// Runs one watch after another until the final writes have been published and received.
pub async fn run(
    client_id: ClientId,
    client: Client,
    keys: Vec<&'static str>,
    recorder: SharedRecorder,
    seed: u64,
    mut final_writes: watch::Receiver<FinalWrites>,
) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    while final_writes.borrow().is_none() {
        let spec = random_spec(&keys, &mut rng);
        let start = random_start(&mut rng, recorder.stats().newest);
        let id = recorder.watch(client_id, spec.clone());
        recorder.open_stream(id, start);
        let watcher = Watcher {
            id,
            spec,
            next: start,
            is_slow: rng.random_range(0..4) == 0,
            until: Instant::now() + Duration::from_millis(rng.random_range(WATCH_DURATION_MS)),
        };
        watcher
            .run(&client, &recorder, &mut rng, &mut final_writes)
            .await?;
    }
    Ok(())
}

fn random_spec(keys: &[&'static str], rng: &mut StdRng) -> WatchSpec {
    let keys = match rng.random_range(0..6) {
        0 => KeyRange::all(),
        1 | 2 => KeyRange::One(random_key(keys, rng)),
        _ => random_prefix(keys, rng),
    };
    WatchSpec {
        prev_kv: rng.random_range(0..2) == 0,
        no_delete: rng.random_range(0..6) == 0,
        ..WatchSpec::new(keys)
    }
}

/// Picks a start revision; 0 means the current revision.
fn random_start(rng: &mut StdRng, newest: Revision) -> Revision {
    match rng.random_range(0..10) {
        0..4 => Revision((newest.0 - rng.random_range(0..PAST_MAX)).max(1)),
        4..6 => Revision(newest.0 + rng.random_range(2..FUTURE_MAX)),
        _ => Revision(0),
    }
}

struct Watcher {
    id: WatchId,
    spec: WatchSpec,
    /// The first revision not yet received.
    next: Revision,
    is_slow: bool,
    until: Instant,
}

impl Watcher {
    async fn run(
        mut self,
        client: &Client,
        recorder: &SharedRecorder,
        rng: &mut StdRng,
        final_writes: &mut watch::Receiver<FinalWrites>,
    ) -> Result<()> {
        let mut options = client.watch(self.spec.keys.clone()).from(self.next);
        if self.spec.prev_kv {
            options = options.previous();
        }
        if self.spec.no_delete {
            options = options.without_deletions();
        }
        let mut watch = options.begin().with_reconnect_timeout(RECONNECT_TIMEOUT);
        let first = match watch.ready().await {
            Ok(first) => first,
            Err(error) => return self.on_error(recorder, &error, final_writes.borrow().is_some()),
        };
        self.next = first;
        let at = recorder.now();
        let revision = Revision(first.0 - 1);
        recorder.watch_message(self.id, WatchMessage::Created { at, revision });
        loop {
            let writes = final_writes.borrow_and_update().clone();
            if let Some(writes) = writes {
                return self.drain(recorder, &mut watch, &writes).await;
            }
            if self.is_slow {
                sleep(Duration::from_millis(rng.random_range(0..SLOW_MS_MAX))).await;
            }
            // `Watch::next` is cancel safe.
            tokio::select! {
                batch = watch.next() => match batch {
                    Ok(batch) => self.record_batch(recorder, batch),
                    Err(error) => return self.on_error(recorder, &error, final_writes.borrow().is_some()),
                },
                changed = final_writes.changed() => changed?,
                () = tokio::time::sleep_until(self.until) => return Ok(()),
            }
        }
    }

    fn record_batch(&mut self, recorder: &SharedRecorder, batch: Batch) {
        let at = recorder.now();
        let revision = batch.revision;
        self.next = self.next.max(revision.next());
        let events = batch.changes.into_iter().map(event).collect();
        recorder.watch_message(
            self.id,
            WatchMessage::Events {
                at,
                revision,
                events,
                more: false,
            },
        );
    }

    /// Receives events up to the final write of every watched key.
    async fn drain(
        &mut self,
        recorder: &SharedRecorder,
        watch: &mut Watch,
        writes: &[(Bytes, Revision)],
    ) -> Result<()> {
        let watched = writes
            .iter()
            .filter(|(key, _)| self.spec.keys.contains(key));
        let target = watched.map(|(_, revision)| *revision).max();
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while let Some(target) = target
            && self.next <= target
        {
            match timeout_at(deadline, watch.next()).await {
                Ok(Ok(batch)) => self.record_batch(recorder, batch),
                Ok(Err(error)) => return self.on_error(recorder, &error, true),
                Err(_elapsed) => bail!(
                    "watch_liveness: watch {} is at revision {} and did not receive {target} \
                     within {DRAIN_TIMEOUT:?}",
                    self.id,
                    self.next
                ),
            }
        }
        // Any further event is spurious. Record it for the checker.
        match timeout(Duration::from_millis(200), watch.next()).await {
            Ok(Ok(batch)) => self.record_batch(recorder, batch),
            Ok(Err(error)) => return self.on_error(recorder, &error, true),
            Err(_timed_out) => {}
        }
        Ok(())
    }

    /// Handles the end of a watch. Compaction is always allowed, and a retryable error is allowed
    /// until the cluster is healed. Any other error is a violation.
    fn on_error(&self, recorder: &SharedRecorder, error: &Error, is_healed: bool) -> Result<()> {
        let compacted = match error {
            Error::Compacted { compacted } => *compacted,
            error if !is_healed && error.code().is_retryable() => return Ok(()),
            _ => Revision(0),
        };
        let at = recorder.now();
        let revision = self.next;
        recorder.watch_message(
            self.id,
            WatchMessage::Canceled {
                at,
                revision,
                compacted,
                denied: false,
            },
        );
        if compacted == Revision(0) {
            bail!("watch {} ended: {error}", self.id);
        }
        Ok(())
    }
}

/// Converts a change to its form in a history.
pub fn event(change: Change) -> Event {
    let deleted = change.deleted;
    let mut record = record(change.pair);
    if deleted {
        record.meta.version = 0;
    }
    Event {
        record,
        previous: change.previous.map(self::record),
    }
}

fn record(pair: KeyValue) -> Record {
    Record {
        key: pair.key,
        value: pair.value,
        meta: Meta {
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            sub: 0,
            version: pair.version,
            lease: pair.lease,
        },
    }
}

#[cfg(test)]
mod tests {
    use hstore_check::checker::check_history;
    use hstore_check::violation::Kind;
    use hstore_client::ErrorCode;

    use super::*;

    #[test]
    fn watch_error_is_a_violation_unless_retryable_during_faults() {
        let is_violation = |code: ErrorCode, is_healed: bool| {
            let recorder = SharedRecorder::new(Duration::default);
            let spec = WatchSpec::new(KeyRange::all());
            let watcher = Watcher {
                id: recorder.watch(ClientId(1), spec.clone()),
                spec,
                next: Revision(2),
                is_slow: false,
                until: Instant::now(),
            };
            recorder.open_stream(watcher.id, Revision(0));
            let at = recorder.now();
            let revision = Revision(1);
            recorder.watch_message(watcher.id, WatchMessage::Created { at, revision });
            let message = String::new();
            let result = watcher.on_error(&recorder, &Error::refused(code, message), is_healed);
            let violations = check_history(&recorder.finish()).violations;
            assert_eq!(result.is_err(), violations.has(Kind::WatchWrongEnd));
            result.is_err()
        };
        assert!(is_violation(ErrorCode::Conflict, false));
        assert!(!is_violation(ErrorCode::NoQuorum, false));
        assert!(is_violation(ErrorCode::NoQuorum, true));
    }
}
