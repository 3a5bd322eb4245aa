//! The single WAL writer, with group commit. All log and vote changes go through one queue to one
//! executor, and changes that are queued together share one sync.
//!
//! Invariants:
//! - Changes are written in submission order (openraft, `protocol/io_ordering`).
//! - A change is acknowledged only after the sync that covers it has returned.
//! - An entry is readable once submitted: it stays in `unwritten` until the WAL can serve it.
//! - A deferred append stays queued until another change or `sync_deferred` starts a write.
//! - After any failure, nothing more is written and the node stops.
//!
//! openraft bounds the queue: it waits for votes, truncations and its own appends, and has only as
//! many entries in flight as the proposal queue and the replication windows allow.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, LogIndex};
use hstore_core::injected_bugs::Bug;
use hstore_storage::wal::{LogEntry, Wal, WalError, WalStats};
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::disk_health::Activity;
use crate::env::Executor;
use crate::error::StopReason;
use crate::raft::types::TypeConfig;
use crate::runtime::Shutdown;
use crate::sync::Mutex;
use crate::trace::Timeline;

/// Signals that a change is durable or has failed.
type Completion = oneshot::Sender<io::Result<()>>;

enum Change {
    Append(Vec<LogEntry>, IOFlushed<TypeConfig>),
    Vote(Bytes, Completion),
    Truncate(Option<LogId>, Completion),
    Purge(LogId),
    RepeatState,
    /// Writes nothing; completes when all earlier changes are durable.
    Barrier(Completion),
}

/// The state shared by readers and the executor.
#[derive(Default)]
struct Queue {
    /// Changes that the executor has not taken yet.
    waiting: Vec<Change>,
    /// Whether a job that will drain `waiting` is queued or running.
    scheduled: bool,
    /// The entries whose append does not start a write.
    deferred: Option<RangeInclusive<LogId>>,
    /// Submitted entries that are not yet readable from the WAL, in order.
    unwritten: VecDeque<LogEntry>,
    stats: WalStats,
    /// The newest vote, whether it is written or queued.
    vote: Option<Bytes>,
    /// Whether `vote` is not queued yet, but waits for the next append.
    is_vote_deferred: bool,
    /// Whether `save_vote` is waiting for the disk.
    is_saving_vote: bool,
    /// The last durable entry.
    synced: Option<LogIndex>,
    /// The number of batches written.
    batches: u64,
}

/// A handle to the WAL writer. Clones share the queue.
#[derive(Clone)]
pub(crate) struct LogWriter {
    queue: Arc<Mutex<Queue>>,
    wal: Arc<Mutex<Option<Wal>>>,
    executor: Executor,
    /// Deletes purged segments, so that deletion does not delay syncs.
    remover: Executor,
    shutdown: Shutdown,
    timeline: Timeline,
}

impl LogWriter {
    pub(crate) fn new(
        wal: Wal,
        vote: Option<Bytes>,
        executor: Executor,
        remover: Executor,
        shutdown: Shutdown,
        timeline: Timeline,
    ) -> LogWriter {
        let stats = wal.stats();
        LogWriter {
            queue: Arc::new(Mutex::new(Queue {
                stats,
                vote,
                synced: last_index(&wal),
                ..Queue::default()
            })),
            wal: Arc::new(Mutex::new(Some(wal))),
            executor,
            remover,
            shutdown,
            timeline,
        }
    }

    /// Appends entries, which are readable when this returns; `done` is called when they are
    /// durable.
    pub(crate) fn append(&self, entries: Vec<LogEntry>, done: IOFlushed<TypeConfig>) {
        if let Some(last) = entries.last() {
            self.timeline.logged(last.id.index);
        }
        let mut queue = self.queue.lock();
        queue.unwritten.extend(entries.iter().cloned());
        // The vote precedes the entries, so that no entry is durable under an older vote.
        if std::mem::take(&mut queue.is_vote_deferred)
            && let Some(vote) = queue.vote.clone()
        {
            queue.waiting.push(Change::Vote(vote, oneshot::channel().0));
        }
        let is_deferred = queue.deferred.as_ref().is_some_and(|deferred| {
            !entries.is_empty() && entries.iter().all(|entry| deferred.contains(&entry.id))
        });
        if is_deferred && Bug::DeferredEntryAcknowledged.is_enabled() {
            done.io_completed(Ok(()));
            return queue
                .waiting
                .push(Change::Append(entries, IOFlushed::noop()));
        }
        queue.waiting.push(Change::Append(entries, done));
        if !is_deferred {
            self.schedule(queue);
        }
    }

    /// Lets `entries`, which are about to be appended, share a later sync.
    pub(in crate::raft) fn defer_sync(&self, entries: RangeInclusive<LogId>) {
        let deferred = &mut self.queue.lock().deferred;
        let first = *deferred.as_ref().unwrap_or(&entries).start();
        *deferred = Some(first..=*entries.end());
    }

    /// Starts the sync of all deferred entries, including those that are not appended yet.
    pub(crate) fn sync_deferred(&self) {
        let mut queue = self.queue.lock();
        queue.deferred = None;
        if !queue.waiting.is_empty() {
            self.schedule(queue);
        }
    }

    /// Saves a vote; it is durable when this returns.
    pub(crate) async fn save_vote(&self, vote: Bytes) -> io::Result<()> {
        {
            let mut queue = self.queue.lock();
            queue.vote = Some(vote.clone());
            queue.is_vote_deferred = false;
            queue.is_saving_vote = true;
        }
        let saved = self.submit_and_wait(|done| Change::Vote(vote, done)).await;
        self.queue.lock().is_saving_vote = false;
        saved
    }

    /// Saves a vote with the next append, and so without a sync of its own.
    pub(super) fn defer_vote(&self, vote: Bytes) {
        let mut queue = self.queue.lock();
        queue.vote = Some(vote);
        queue.is_vote_deferred = true;
    }

    pub(in crate::raft) fn is_saving_vote(&self) -> bool {
        self.queue.lock().is_saving_vote
    }

    /// Forces a write and a sync that change nothing.
    pub(in crate::raft) fn rewrite_vote(&self) -> oneshot::Receiver<io::Result<()>> {
        let (done, rx) = oneshot::channel();
        // The lock is held until the change is queued, so that it cannot follow a newer vote.
        let queue = self.queue.lock();
        let change = match queue.vote.clone() {
            Some(vote) => Change::Vote(vote, done),
            None => Change::Barrier(done),
        };
        self.submit(queue, change);
        rx
    }

    pub(in crate::raft) fn activity(&self) -> Activity {
        let queue = self.queue.lock();
        Activity {
            completed: queue.batches,
            pending: queue.scheduled.into(),
        }
    }

    /// Waits until everything submitted so far is durable. It causes no sync of its own.
    pub(crate) async fn durable(&self) -> io::Result<()> {
        self.submit_and_wait(Change::Barrier).await
    }

    /// Removes all entries after `last`.
    pub(crate) async fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        self.submit_and_wait(|done| Change::Truncate(last, done))
            .await
    }

    /// Removes all entries up to and including `upto` in the background.
    pub(crate) fn purge(&self, upto: LogId) {
        self.submit(self.queue.lock(), Change::Purge(upto));
    }

    /// Makes the earlier records dispensable once a snapshot or a closed store covers their entries.
    pub(in crate::raft) fn repeat_state(&self) {
        self.submit(self.queue.lock(), Change::RepeatState);
    }

    /// Returns the first index of the longest range that ends at `upto` and fits both limits, or 0
    /// if the log is closed. Blocks while a sync is in progress.
    pub(crate) fn keep_from(&self, upto: u64, entries_max: u64, bytes_max: u64) -> u64 {
        let wal = self.wal.lock();
        let first = wal
            .as_ref()
            .map(|wal| wal.keep_from(LogIndex(upto), entries_max, bytes_max));
        first.map_or(0, |first| first.0)
    }

    /// Runs `job` between two batches of changes. An error stops the node.
    pub(super) async fn with_wal<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Wal) -> Result<T, WalError> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        let run = move || {
            let mut wal = this.wal.lock();
            let wal = wal.as_mut().filter(|_| this.shutdown.reason().is_none());
            let wal = wal.ok_or_else(closed_error)?;
            let result = job(wal).map_err(|error| this.fail(&error));
            this.queue.lock().stats = wal.stats();
            result
        };
        // Under load, the log executor never leaves `drain_queue`.
        self.remover.run(run).await?
    }

    /// Returns the index of the first unwritten entry, and the unwritten entries in `start..end`.
    pub(crate) fn unwritten(&self, start: u64, end: u64) -> (Option<u64>, Vec<LogEntry>) {
        let queue = self.queue.lock();
        let first = queue.unwritten.front().map(|entry| entry.id.index.0);
        let skip = first.map_or(0, |first| start.saturating_sub(first) as usize);
        let entries = queue
            .unwritten
            .iter()
            .skip(skip)
            .take_while(|entry| entry.id.index.0 < end)
            .cloned()
            .collect();
        (first, entries)
    }

    /// Returns the index of the last durable entry.
    pub(in crate::raft) fn synced(&self) -> Option<LogIndex> {
        self.queue.lock().synced
    }

    /// Returns the WAL statistics as of the last sync.
    pub(crate) fn stats(&self) -> WalStats {
        self.queue.lock().stats
    }

    /// Writes the queued changes and closes the WAL. Later changes fail.
    pub(crate) async fn close(&self) -> io::Result<()> {
        self.repeat_state();
        let this = self.clone();
        self.executor
            .run(move || {
                this.drain_queue();
                match this.wal.lock().take().map(Wal::close) {
                    None | Some(Ok(())) => Ok(()),
                    Some(Err(error)) => Err(this.fail(&error)),
                }
            })
            .await
            .map_err(|_closed| closed_error())?
    }

    async fn submit_and_wait(&self, change: impl FnOnce(Completion) -> Change) -> io::Result<()> {
        let (done, rx) = oneshot::channel();
        self.submit(self.queue.lock(), change(done));
        rx.await.map_err(|_closed| closed_error())?
    }

    fn submit(&self, mut queue: MutexGuard<'_, Queue>, change: Change) {
        queue.waiting.push(change);
        self.schedule(queue);
    }

    /// Schedules a write job if there is none.
    fn schedule(&self, mut queue: MutexGuard<'_, Queue>) {
        let schedule = !std::mem::replace(&mut queue.scheduled, true);
        // An inline executor runs the job immediately, and the job takes this lock.
        drop(queue);
        if schedule {
            let this = self.clone();
            if self.executor.submit(move || this.drain_queue()).is_err() {
                self.shutdown
                    .fail(ErrorCode::Internal, "the log executor is closed");
            }
        }
    }

    /// Drains the queue, with one sync per batch. Runs on the executor.
    fn drain_queue(&self) {
        loop {
            let changes = {
                let mut queue = self.queue.lock();
                if queue.waiting.is_empty() {
                    queue.scheduled = false;
                    return;
                }
                std::mem::take(&mut queue.waiting)
            };
            self.write(changes);
        }
    }

    fn write(&self, mut changes: Vec<Change>) {
        let mut wal = self.wal.lock();
        let unsynced = bug_skips_sync(&changes);
        let is_traced = self.timeline.is_enabled();
        let last = is_traced.then(|| last_appended(&changes)).flatten();
        let mut result = match (self.shutdown.reason(), wal.as_ref()) {
            (None | Some(StopReason::Requested | StopReason::Removed), Some(_)) => Ok(()),
            // A failed node must not write, because its state can no longer be trusted.
            _ => Err(closed_error()),
        };
        for change in &mut changes {
            if let (Ok(()), Some(wal)) = (&result, wal.as_mut()) {
                let written = self.write_one(wal, change);
                result = written.map_err(|error| self.fail(&error));
            }
        }
        // A failed sync is never retried: the kernel may have dropped the pages, and would then
        // report success for data that is not on the disk.
        if let (Ok(()), Some(wal), false) = (&result, wal.as_mut(), unsynced) {
            result = wal.sync_and_seal().map_err(|error| self.fail(&error));
            let stats = wal.stats();
            let mut queue = self.queue.lock();
            queue.stats = stats;
            queue.batches += 1;
            if result.is_ok() {
                queue.synced = last_index(wal);
            }
            drop(queue);
            if let (Ok(()), Some(last)) = (&result, last) {
                self.timeline.synced(last);
            }
        }
        drop(wal);
        // openraft counts this node toward a quorum, and responds to a leader or a candidate, only
        // after these completions. An acknowledged write is therefore synced on a majority.
        for change in changes {
            // The change takes effect even if its caller has stopped waiting.
            match change {
                Change::Append(_, done) => done.io_completed(clone_result(&result)),
                Change::Vote(_, done) | Change::Truncate(_, done) | Change::Barrier(done) => {
                    let _gone = done.send(clone_result(&result));
                }
                Change::Purge(_) | Change::RepeatState => {}
            }
        }
    }

    fn write_one(&self, wal: &mut Wal, change: &mut Change) -> Result<(), WalError> {
        match change {
            Change::Append(entries, _) => {
                let count = entries.len();
                wal.append(std::mem::take(entries))?;
                let mut queue = self.queue.lock();
                assert!(
                    count <= queue.unwritten.len(),
                    "an entry stays readable until it is written"
                );
                queue.unwritten.drain(..count);
                Ok(())
            }
            Change::Barrier(_) => Ok(()),
            Change::RepeatState => wal.repeat_state(),
            Change::Vote(vote, _) => wal.save_vote(vote.clone()),
            Change::Truncate(last, _) => {
                // openraft waits for a truncation, so no later append is queued, and the earlier
                // ones have just been written. Readers would otherwise still find removed entries.
                assert!(
                    self.queue.lock().unwritten.is_empty(),
                    "no entry is queued behind a truncation"
                );
                wal.truncate_after(*last)
            }
            Change::Purge(upto) => {
                if let Some(obsolete) = wal.purge_deferred(*upto)? {
                    let this = self.clone();
                    // If the executor is closed, the segments are deleted at the next startup.
                    let _closed = self.remover.submit(move || {
                        if let Err(error) = obsolete.remove() {
                            this.fail(&error);
                        }
                    });
                }
                Ok(())
            }
        }
    }

    /// Stops the node because of a WAL error.
    pub(in crate::raft) fn fail(&self, error: &WalError) -> io::Error {
        self.shutdown.fail(wal_code(error), error)
    }
}

fn last_index(wal: &Wal) -> Option<LogIndex> {
    wal.reader().state().last.map(|id| id.index)
}

fn last_appended(changes: &[Change]) -> Option<LogIndex> {
    let entries = changes.iter().filter_map(|change| match change {
        Change::Append(entries, _) => entries.last(),
        Change::Vote(..)
        | Change::Truncate(..)
        | Change::Barrier(_)
        | Change::Purge(_)
        | Change::RepeatState => None,
    });
    entries.map(|entry| entry.id.index).max()
}

/// Returns whether an injected bug leaves these changes unsynced until a later sync.
fn bug_skips_sync(changes: &[Change]) -> bool {
    let mut changes = changes.iter();
    if Bug::AcknowledgedBeforeSync.is_enabled() {
        return changes.all(|change| matches!(change, Change::Append(..)));
    }
    Bug::VoteNotSynced.is_enabled() && changes.all(|change| matches!(change, Change::Vote(..)))
}

/// Maps a WAL error to its stable error code.
pub(crate) fn wal_code(error: &WalError) -> ErrorCode {
    match error {
        WalError::Io { source, .. } => hstore_storage::disk::io_code(source),
        WalError::Corrupt { .. } | WalError::Missing { .. } => ErrorCode::DataCorrupt,
        WalError::TooNew { .. } => ErrorCode::FormatTooNew,
        WalError::Gap { .. } | WalError::TooLarge { .. } | WalError::Purged { .. } => {
            ErrorCode::Internal
        }
    }
}

fn clone_result(result: &io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    }
}

fn closed_error() -> io::Error {
    io::Error::other("the log is closed")
}
