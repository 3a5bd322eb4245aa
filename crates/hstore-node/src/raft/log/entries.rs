//! openraft's log storage: the WAL, overlaid with the entries still queued for writing.
//!
//! Invariants:
//! - Entries are readable as soon as `append` returns, and the log has no gaps.
//! - A replication read is bounded in bytes, but returns at least one entry if any is available.
//! - Log IDs and votes only increase. No applied entry is truncated, and no entry is purged unless
//!   a snapshot covers it. A violation stops the node before the log changes.
//! - Disk reads run on the read pool.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt as _, stream};
use hstore_core::codec::BatchSummary;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::injected_bugs::Bug;
use hstore_storage::wal::{LogEntry, Recovered, WalError, WalReader};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::backlog::Backlog;
use super::damage::LogDamage;
use super::disk_health::Activity;
use super::writer::LogWriter;
use crate::env::Executors;
use crate::raft::applied::AppliedState;
use crate::raft::codec;
use crate::raft::lineage::Lineage;
use crate::raft::snapshot::SnapshotFiles;
use crate::raft::types::{
    Entry, Payload, RaftLogId, TypeConfig, Vote, core_log_id, encode_log_id, raft_log_id,
};
use crate::runtime::Shutdown;
use crate::sync::Mutex;

/// The maximum payload bytes per read, unless the first entry alone is larger.
pub(crate) const READ_BYTES_MAX: usize = 1024 * 1024;

/// Bounds the pause after a large entry, in calls of `Log::pace`.
const PACE_DEBT_MAX: u64 = 10;

/// Slows the retries of a read until its damage is repaired.
const DAMAGED_READ_PAUSE: Duration = Duration::from_millis(200);

/// The bounds of the log, including unwritten entries.
#[derive(Clone, Copy, Default)]
struct Extent {
    purged: Option<LogId>,
    /// The first index, if the log was empty at startup and has not been purged.
    first: u64,
    last: Option<LogId>,
    /// The payload bytes appended since startup, used to trigger snapshots.
    appended_bytes: u64,
    /// The value of `appended_bytes` at which a leader stops proposing.
    pause_at: Option<u64>,
    /// The first and the last index of the entries that this process has proposed.
    proposed: Option<(u64, u64)>,
}

/// A handle to the Raft log. Clones share the log.
#[derive(Clone)]
pub(crate) struct Log {
    reader: WalReader,
    writer: LogWriter,
    executors: Arc<dyn Executors>,
    shutdown: Shutdown,
    extent: Arc<Mutex<Extent>>,
    vote: Arc<Mutex<Option<Vote>>>,
    backlog: Arc<Backlog>,
    pub(in crate::raft) damage: Arc<LogDamage>,
    pub(in crate::raft) lineage: Lineage,
    /// The reads that need the disk.
    reads: Arc<Mutex<Activity>>,
    /// Absent only in openraft's storage suite, which changes the log without a state machine.
    machine: Option<Arc<(watch::Receiver<AppliedState>, SnapshotFiles, NodeId)>>,
}

impl Log {
    pub(crate) fn new(
        reader: WalReader,
        writer: LogWriter,
        executors: Arc<dyn Executors>,
        shutdown: Shutdown,
        recovered: &Recovered,
        lineage: Lineage,
    ) -> Result<Log, codec::CodecError> {
        let vote = recovered.vote.as_deref();
        let vote = vote.map(codec::decode_vote).transpose()?;
        Ok(Log {
            reader,
            writer,
            executors,
            shutdown,
            extent: Arc::new(Mutex::new(Extent {
                purged: recovered.purged,
                first: 0,
                last: recovered.last,
                appended_bytes: 0,
                pause_at: None,
                proposed: None,
            })),
            vote: Arc::new(Mutex::new(vote)),
            backlog: Arc::default(),
            damage: Arc::default(),
            lineage,
            reads: Arc::default(),
            machine: None,
        })
    }

    /// Enables the checks of the invariants.
    pub(in crate::raft) fn checked_against(
        mut self,
        applied: watch::Receiver<AppliedState>,
        snapshots: SnapshotFiles,
        node: NodeId,
    ) -> Log {
        self.machine = Some(Arc::new((applied, snapshots, node)));
        self
    }

    fn check(&self, holds: bool, violation: &str) -> io::Result<()> {
        if holds || self.machine.is_none() {
            return Ok(());
        }
        Err(self.shutdown.fail(ErrorCode::Internal, violation))
    }

    fn is_own(&self, leader: NodeId) -> bool {
        self.machine.as_ref().is_none_or(|it| it.2 == leader)
    }

    fn applied_index(&self) -> Option<LogIndex> {
        self.machine.as_ref()?.0.borrow().last.map(|id| id.index)
    }

    pub(crate) fn writer(&self) -> &LogWriter {
        &self.writer
    }

    pub(in crate::raft) fn read_activity(&self) -> Activity {
        *self.reads.lock()
    }

    pub(in crate::raft) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Returns the index of the last readable entry.
    pub(crate) fn last(&self) -> Option<LogIndex> {
        self.extent.lock().last.map(|last| last.index)
    }

    /// Returns the saved vote. No node, not even this one, can have counted a later one.
    pub(in crate::raft) fn saved_vote(&self) -> Option<Vote> {
        *self.vote.lock()
    }

    /// Returns the term of the saved vote.
    pub(crate) fn term(&self) -> Term {
        let vote = self.vote.lock();
        Term(vote.map_or(0, |vote| vote.leader_id.term))
    }

    /// Returns false if no entry from `next` on changes the authentication state.
    pub(crate) async fn may_change_auth(&self, mut next: u64) -> bool {
        let changes_auth = |entry: &LogEntry| match codec::decode_body(&entry.payload) {
            Ok(codec::Body::Batch(batch)) => BatchSummary::from_encoded(batch).changes_auth,
            other => other.is_err(),
        };
        let end = self.last().map_or(0, |last| last.0 + 1);
        while next < end {
            match self.try_read(next, end).await {
                Ok(Some(entries)) if !entries.iter().any(changes_auth) => {
                    next += entries.len() as u64;
                }
                _ => return true,
            }
        }
        false
    }

    /// Returns the payload bytes appended since startup.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.extent.lock().appended_bytes
    }

    /// Unused bytes expire, and an excess of up to `PACE_DEBT_MAX` times `bytes` is carried over.
    pub(super) fn pace(&self, bytes: Option<u64>) {
        let mut extent = self.extent.lock();
        let appended = extent.appended_bytes;
        let excess = extent.pause_at.map_or(0, |at| appended.saturating_sub(at));
        extent.pause_at = bytes.map(|bytes| appended - excess.min(PACE_DEBT_MAX * bytes) + bytes);
    }

    pub(in crate::raft) fn is_paused(&self) -> bool {
        let extent = self.extent.lock();
        extent
            .pause_at
            .is_some_and(|at| extent.appended_bytes >= at)
    }

    /// Returns the IDs of the last purged entry and the last entry.
    pub(crate) fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let extent = *self.extent.lock();
        (extent.purged, extent.last)
    }

    /// Restricts `start..end` to the bounds of the log.
    fn clamp(&self, start: u64, end: u64) -> (u64, u64) {
        let extent = self.extent.lock();
        let first = extent
            .purged
            .map_or(extent.first, |purged| purged.index.0 + 1);
        let next = extent.last.map_or(0, |last| last.index.0 + 1);
        (start.max(first), end.min(next))
    }

    /// Reads a non-empty prefix of `start..end`, limited by [`READ_BYTES_MAX`].
    ///
    /// The range must be in the log. Entries needed for replication or apply are not purged, so a
    /// missing entry stops the node.
    pub(in crate::raft) async fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.try_read(start, end).await?;
        let index = LogIndex(start);
        self.decode(entries.ok_or_else(|| self.writer.fail(&WalError::Purged { index }))?)
    }

    /// Reads a non-empty prefix of `count` entries, or returns `None` if `start` is not in the log.
    pub(in crate::raft) async fn read_if_present(
        &self,
        start: u64,
        count: u64,
    ) -> io::Result<Option<Vec<LogEntry>>> {
        let (first, end) = self.clamp(start, start + count);
        if first != start || start >= end {
            return Ok(None);
        }
        self.try_read(start, end).await
    }

    /// Like `read`, but returns `None` if the range was concurrently purged or truncated, or will
    /// be purged because it is damaged.
    async fn try_read(&self, start: u64, end: u64) -> io::Result<Option<Vec<LogEntry>>> {
        let (first_unwritten, unwritten) = self.writer.unwritten(start, end);
        let written_end = first_unwritten.map_or(end, |first| first.min(end));
        let mut entries = if start < written_end {
            match self.read_written(start, written_end).await? {
                Some(entries) => entries,
                None => return Ok(None),
            }
        } else {
            Vec::new()
        };
        let mut bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let next = entries.last().map_or(start, |last| last.id.index.0 + 1);
        for (next, entry) in (next..).zip(unwritten) {
            bytes += entry.payload.len();
            if entry.id.index.0 != next || (bytes > READ_BYTES_MAX && !entries.is_empty()) {
                break;
            }
            entries.push(entry);
        }
        if entries.is_empty() {
            if self.clamp(start, end) != (start, end) {
                return Ok(None);
            }
            let (purged, last) = self.bounds();
            let message =
                format!("log entry {start} is missing (purged {purged:?}, last {last:?})");
            return Err(io::Error::other(message));
        }
        Ok(Some(entries))
    }

    async fn read_written(&self, start: u64, end: u64) -> io::Result<Option<Vec<LogEntry>>> {
        let reader = self.reader.clone();
        let range = LogIndex(start)..LogIndex(end);
        let result = if reader.is_in_memory(range.start) {
            reader.read(range, READ_BYTES_MAX)
        } else {
            let reads = Arc::clone(&self.reads);
            reads.lock().pending += 1;
            let read = move || {
                let result = reader.read(range, READ_BYTES_MAX);
                let mut reads = reads.lock();
                reads.pending -= 1;
                reads.completed += 1;
                result
            };
            self.on_read_pool(read).await?
        };
        match result {
            Ok(entries) => Ok(Some(entries)),
            Err(WalError::Purged { .. }) => Ok(None),
            // The store has these entries, so a snapshot can replace them.
            Err(error)
                if Some(LogIndex(start)) <= self.applied_index() && self.damage.report(&error) =>
            {
                sleep(DAMAGED_READ_PAUSE).await;
                Ok(None)
            }
            Err(error) => Err(self.writer.fail(&error)),
        }
    }

    async fn on_read_pool<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (tx, rx) = oneshot::channel();
        let job = Box::new(move || {
            // The caller may have been canceled.
            let _gone = tx.send(read());
        });
        self.executors.read(job)?;
        let closed = |_closed| io::Error::other("the read pool is closed");
        rx.await.map_err(closed)
    }

    fn decode(&self, entries: Vec<LogEntry>) -> io::Result<Vec<Entry>> {
        entries
            .into_iter()
            .map(|entry| codec::decode_entry(raft_log_id(entry.id), entry.payload))
            .collect::<Result<_, _>>()
            .map_err(|error| self.shutdown.fail(ErrorCode::DataCorrupt, &error))
    }

    /// Returns the first index of the longest range that ends at `upto` and fits both limits. After
    /// a concurrent purge, only the remaining entries count. An archiver's hold extends the range.
    pub(crate) async fn keep_from(
        &self,
        upto: u64,
        entries_max: u64,
        bytes_max: u64,
    ) -> io::Result<u64> {
        let writer = self.writer.clone();
        let hold = self.backlog.hold();
        let find = move || {
            let from = writer.keep_from(upto, entries_max, bytes_max);
            let held = hold.map(|hold| {
                let limit = writer.keep_from(upto, u64::MAX, hold.bytes_max);
                hold.from.0.max(limit)
            });
            held.map_or(from, |held| held.min(from))
        };
        self.on_read_pool(find).await
    }
}

/// Stands for an entry that the state machine must read from the log. No real payload is empty.
fn placeholder(log_id: RaftLogId) -> Entry {
    Entry {
        log_id,
        payload: EntryPayload::Normal(Payload::default()),
    }
}

pub(in crate::raft) fn is_placeholder(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(payload) if payload.bytes.is_empty())
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open(&range);
        let (mut next, end) = self.clamp(start, end);
        let mut all = Vec::new();
        while next < end {
            let entries = self.read(next, end).await?;
            next += entries.len() as u64;
            // openraft needs only the IDs and the memberships, but reads 64 entries at a time.
            all.extend(entries.into_iter().map(|entry| match entry.payload {
                EntryPayload::Normal(_) if self.machine.is_some() => placeholder(entry.log_id),
                _ => entry,
            }));
        }
        Ok(all)
    }

    /// openraft collects this stream before it applies any of it, however long the backlog is. It
    /// therefore has only this node's proposals, whose callers wait for them, and a placeholder for
    /// the last entry. The state machine reads the others when it reaches them (ADR 0001).
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        let (start, end) = self.clamp(start, end);
        let proposed = self
            .extent
            .lock()
            .proposed
            .map_or(0..0, |(first, last)| first..last + 1);
        let proposed = if self.machine.is_some() {
            proposed
        } else {
            start..end
        };
        let collect = async {
            let mut own = Vec::new();
            let mut next = start.max(proposed.start);
            while next < end.min(proposed.end) {
                let entries = self.read(next, end.min(proposed.end)).await?;
                next += entries.len() as u64;
                own.extend(
                    entries
                        .into_iter()
                        .filter(|it| self.is_own(core_log_id(&it.log_id).leader)),
                );
            }
            if own.last().map_or(start, |it| it.log_id.index + 1) < end {
                own.push(placeholder(raft_log_id(LogId {
                    index: LogIndex(end - 1),
                    ..LogId::default()
                })));
            }
            io::Result::Ok(stream::iter(own).map(Ok))
        };
        stream::iter([collect.await]).try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.lock())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // If `start` was purged, returning later entries would leave a gap. An empty result makes
        // openraft retry and switch to a snapshot. Also return nothing if the entries are removed
        // during the read. This node then follows a new leader and no longer replicates them.
        let count = end.saturating_sub(start);
        let entries = self.read_if_present(start, count).await?;
        self.decode(entries.unwrap_or_default())
    }
}

// `save_committed` keeps its default. A commit index that is not synced proves nothing after a
// power loss, so `recovery` holds requests back instead.
impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (purged, last) = self.bounds();
        Ok(LogState {
            last_purged_log_id: purged.map(raft_log_id),
            last_log_id: last.map(raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // At most one leader per term is elected because each voter grants one vote in it. openraft
        // sends its response when this returns, so the vote must survive a crash by then.
        let saved = self.vote.lock().map(|it| it.leader_id);
        self.check(saved <= Some(vote.leader_id), "the vote would go back")?;
        if Bug::VoteNotPersisted.is_enabled() {
            // The vote is kept only in memory.
        } else if saved == Some(vote.leader_id) {
            // The candidate of the durable vote has won. Votes are ordered by term and candidate
            // first, so both forms refuse the same requests of other nodes, and a crash that loses
            // this one breaks no promise. No entry precedes it: this node has accepted none since
            // it synced that vote.
            self.writer.defer_vote(codec::encode_vote(vote));
        } else {
            self.writer.save_vote(codec::encode_vote(vote)).await?;
        }
        *self.vote.lock() = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .inspect(|entry| {
                if let EntryPayload::Normal(Payload {
                    on_append: Some(hook),
                    ..
                }) = &entry.payload
                {
                    let _gone = hook.try_send(encode_log_id(&entry.log_id));
                }
            })
            .map(|entry| LogEntry {
                id: core_log_id(&entry.log_id),
                payload: codec::encode_payload(&entry.payload),
            })
            .collect();
        // A follower matches its log with the leader's by one ID. That proves the earlier entries
        // equal only if IDs increase and none is missing (Raft thesis, section 3.5).
        let ids = self
            .bounds()
            .1
            .into_iter()
            .chain(entries.iter().map(|it| it.id));
        self.check(ids.clone().is_sorted(), "log IDs would decrease")?;
        let is_consecutive = ids.is_sorted_by(|a, b| a.index.0 + 1 == b.index.0);
        self.check(is_consecutive, "the log would have a gap")?;
        let first = entries.first().map(|entry| entry.id.index.0);
        let last = entries.last().map(|entry| entry.id);
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        if let Some(first) = first {
            self.backlog.record_append(first);
        }
        let leader = self.vote.lock().map(|vote| NodeId(vote.leader_id.node_id));
        let is_proposal = leader.is_some_and(|leader| self.is_own(leader));
        if is_proposal
            && let Some((previous, first)) = self.bounds().1.zip(entries.first())
            && (previous.term, previous.leader) != (first.id.term, first.id.leader)
        {
            self.lineage
                .begin(raft_log_id(previous), raft_log_id(first.id));
        }
        // Queue the entries before the extent exposes them to readers.
        self.writer.append(entries, callback);
        let mut extent = self.extent.lock();
        if let (None, Some(first)) = (extent.last, first) {
            extent.first = first;
        }
        if is_proposal && let (Some(first), Some(last)) = (first, last) {
            extent.proposed = Some((
                extent.proposed.map_or(first, |it| it.0.min(first)),
                last.index.0,
            ));
        }
        extent.last = last.or(extent.last);
        extent.appended_bytes += bytes as u64;
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> io::Result<()> {
        let last = last_log_id.as_ref().map(core_log_id);
        let current = self.extent.lock().last;
        if current.map(|id| id.index) <= last.map(|id| id.index) {
            return Ok(());
        }
        // A leader has every committed entry, so only uncommitted ones can conflict with its log.
        // `follower::leader_log` fences this node before a leader that has lost one gets here.
        let keeps_applied = self.applied_index() <= last.map(|id| id.index);
        self.check(keeps_applied, "an applied entry would be truncated")?;
        // The truncation is durable before the replacements are queued. After a crash, the log
        // therefore never has old entries behind new ones.
        self.writer.truncate_after(last).await?;
        let mut extent = self.extent.lock();
        extent.last = last.max(extent.purged);
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> io::Result<()> {
        let upto = core_log_id(&log_id);
        // The store is not durable, so after a power loss the state is the snapshot and the log
        // after it. `SnapshotFiles` names a snapshot only once it is synced.
        let covered = self.machine.as_ref().and_then(|it| it.1.last_log_id());
        let is_covered = covered.is_some_and(|id| id.index >= upto.index);
        self.check(is_covered, "the log would be purged beyond the snapshot")?;
        {
            let mut extent = self.extent.lock();
            if extent.purged.map(|purged| purged.index) >= Some(upto.index) {
                return Ok(());
            }
            extent.purged = Some(upto);
            if extent.last.is_none_or(|last| last.index < upto.index) {
                extent.last = Some(upto);
            }
        }
        self.writer.purge(upto);
        Ok(())
    }
}
