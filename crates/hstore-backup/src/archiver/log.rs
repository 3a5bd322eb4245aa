//! Archives the committed log in segments.
//!
//! Invariants:
//! - A segment continues the archive, or else a new snapshot is required before the archive counts
//!   as restorable again.
//! - An archive whose last entries differ from this node's log is never extended.
//! - The log is held from the last archived entry on, which the next leader compares.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LogIndex, Revision};
use hstore_node::{CommittedEntry, Node, without_signing_keys};
use tokio::time::{Instant, sleep_until};

use super::clock::{EntryClock, EntryTime, time_us};
use super::report::Report;
use super::sink::{ArchiveError, Sink};
use super::{INTERVAL, read_deadline, recipients};
use crate::format::{
    self, EncryptedSegment, Entry, Head, ObjectName, Point, SEGMENT_BYTES_MAX, SegmentName,
};

/// A segment ends with the read that reaches this size.
const SEGMENT_BYTES: usize = 8 << 20;

/// How often the head is written, which also tests the location while there are no writes.
const HEAD_INTERVAL: Duration = Duration::from_millis(2500);

/// Identifies an entry in the outline of an encrypted segment. A hash would let a reader confirm
/// guesses at the payload, so it consists of the length and the leader's clock.
type Stamp = [u8; 12];

fn stamp(committed: &CommittedEntry) -> Stamp {
    let mut stamp = Stamp::default();
    stamp[..4].copy_from_slice(&(committed.entry.payload.len() as u32).to_le_bytes());
    stamp[4..].copy_from_slice(&committed.lease_time.map_or(0, |time| time.0).to_le_bytes());
    stamp
}

/// Where the next segment begins.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    next: LogIndex,
    /// Whether the archive holds the entry before `next`.
    is_contiguous: bool,
    /// A lower bound of the revision before `next`.
    revision: Revision,
    clock: EntryClock,
}

impl Cursor {
    fn restart(next: LogIndex) -> Cursor {
        Cursor {
            next,
            is_contiguous: false,
            revision: Revision(0),
            clock: EntryClock::default(),
        }
    }
}

pub(super) struct LogArchiver<'a> {
    node: &'a Node,
    sink: &'a Sink,
    report: &'a Report,
    /// `None` until the end of the archive has been found.
    cursor: Option<Cursor>,
    head_at: Option<Instant>,
}

impl<'a> LogArchiver<'a> {
    pub(super) fn new(node: &'a Node, sink: &'a Sink, report: &'a Report) -> LogArchiver<'a> {
        LogArchiver {
            node,
            sink,
            report,
            cursor: None,
            head_at: None,
        }
    }

    /// Archives new entries at every interval. Never returns; cancel safe.
    pub(super) async fn run(&mut self) {
        loop {
            let started_at = Instant::now();
            if let Err(error) = self.round().await {
                // The error stands until something is written.
                self.head_at = None;
                let error = Some(error.to_string());
                self.report.update(|progress| progress.log_error = error);
            }
            sleep_until(started_at + INTERVAL).await;
        }
    }

    /// Archives the entries that this node has applied, without asking a quorum for more.
    pub(super) async fn finish(&mut self) -> Result<(), ArchiveError> {
        self.archive_applied().await.map(drop)
    }

    async fn round(&mut self) -> Result<(), ArchiveError> {
        if self.cursor.is_none() {
            self.cursor = Some(self.resume().await?);
        }
        let started_at = Instant::now();
        let is_current = self.node.caught_up(read_deadline()).await.is_ok();
        let reached = self.archive_applied().await?;
        let Some((index, revision)) = reached.filter(|_| is_current) else {
            return Ok(());
        };
        if self.head_at.is_none_or(|at| at.elapsed() >= HEAD_INTERVAL) {
            let head = Head {
                cluster: self.node.cluster_id(),
                point: Point {
                    index,
                    revision,
                    time_us: time_us(started_at),
                },
            };
            self.sink.put(head.name(), head.encode()).await?;
            self.head_at = Some(started_at);
        }
        self.report.update(|progress| {
            (progress.complete_at, progress.log_error) = (Some(started_at), None);
        });
        Ok(())
    }

    /// Archives up to the last applied entry. Returns its index and revision if that was reached.
    async fn archive_applied(&mut self) -> Result<Option<(LogIndex, Revision)>, ArchiveError> {
        let status = self.node.status();
        let (Some(mut cursor), Some(goal)) = (self.cursor, status.applied.map(|id| id.index))
        else {
            return Ok(None);
        };
        while cursor.next <= goal {
            let Some((mut entries, stamps)) = self.read(&mut cursor, goal).await? else {
                tracing::warn!(
                    index = cursor.next.0,
                    "the log was purged before it was archived; starting again from a snapshot"
                );
                self.cursor = Some(Cursor::restart(goal));
                self.node.hold_log(Some(goal));
                return Ok(None);
            };
            if cursor.next > goal {
                cursor.revision = status.store.revision;
            }
            let cluster = self.node.cluster_id();
            let Some((name, mut bytes)) =
                format::encode_segment(cluster, cursor.revision, &entries)
            else {
                return Ok(None);
            };
            for (entry, stamp) in entries.iter_mut().zip(stamps) {
                entry.payload = Bytes::from_owner(stamp);
            }
            if let Some(recipients) = recipients(self.node)? {
                let outline = format::encode_segment(cluster, cursor.revision, &entries);
                let (_name, outline) = outline.expect("the same entries were just encoded");
                let file = recipients.encrypt(&std::mem::take(&mut bytes)).into();
                bytes = EncryptedSegment { outline, file }.encode(&name);
            }
            drop(entries);
            let len = bytes.len() as u64;
            self.sink.put(ObjectName::Segment(name), bytes).await?;
            self.report.update(|progress| {
                if !cursor.is_contiguous {
                    (progress.restarted_at, progress.is_restorable) = (Some(name.first), false);
                }
                progress.log_bytes += len;
            });
            cursor.is_contiguous = true;
            self.cursor = Some(cursor);
            self.advance_to(name);
        }
        Ok(Some((goal, status.store.revision)))
    }

    fn advance_to(&self, segment: SegmentName) {
        self.node.hold_log(Some(segment.first));
        self.report.update(|progress| {
            progress.archived = segment.last.index;
            progress.last_object = Some(ObjectName::Segment(segment));
        });
    }

    /// Reads the entries of the next segment with their stamps, or returns `None` if they have been purged.
    async fn read(
        &self,
        cursor: &mut Cursor,
        goal: LogIndex,
    ) -> Result<Option<(Vec<Entry>, Vec<Stamp>)>, ArchiveError> {
        let (mut entries, mut stamps, mut bytes) = (Vec::new(), Vec::new(), 0);
        let node = self.node.header(cursor.revision).member;
        while cursor.next <= goal && bytes < SEGMENT_BYTES {
            let Some(chunk) = self.node.read_committed(cursor.next).await? else {
                return Ok(None);
            };
            if chunk.is_empty() {
                break;
            }
            for committed in chunk.into_iter().filter(|it| it.entry.id.index <= goal) {
                let time = cursor.clock.next(&committed, node);
                stamps.push(stamp(&committed));
                let (id, payload) = (committed.entry.id, committed.entry.payload);
                bytes += size_of::<Entry>() + payload.len();
                cursor.next = LogIndex(id.index.0 + 1);
                entries.push(Entry {
                    id,
                    time_us: time.us,
                    is_time_exact: time.is_exact,
                    payload,
                });
            }
        }
        Ok(Some((entries, stamps)))
    }

    /// Finds the end of the archive.
    async fn resume(&self) -> Result<Cursor, ArchiveError> {
        let (last, snapshot) = self.newest_objects().await?;
        // After this, the node has applied every entry that a former leader had archived.
        self.node.caught_up(read_deadline()).await?;
        let applied = self
            .node
            .status()
            .applied
            .map_or(LogIndex(0), |id| id.index);
        if last.map(|(name, _)| name.last.index).max(snapshot) > Some(applied) {
            return Err(self.diverged().await);
        }
        if let Some((name, bytes)) = last
            && let Some(cursor) = self.continue_after(name, bytes).await?
        {
            self.advance_to(name);
            return Ok(cursor);
        }
        // Overlap with the former leader's segments, which may be in a directory on its own host.
        let former = self.report.get().archived;
        let is_known = former > LogIndex(0) && former < applied;
        Ok(Cursor::restart(if is_known { former } else { applied }))
    }

    /// Returns the newest segment with its size, and the index of the newest snapshot if known.
    async fn newest_objects(
        &self,
    ) -> Result<(Option<(SegmentName, u64)>, Option<LogIndex>), ArchiveError> {
        // Listing a large archive is slow, so start from the former leader's last report.
        let reported = self.report.get().last_object;
        if let Some(object @ ObjectName::Segment(name)) = reported
            && let Some(bytes) = self.sink.size(object).await?
        {
            return Ok((Some((name, bytes)), None));
        }
        let catalog = self.sink.list().await?;
        let last = catalog.segments().iter().max_by_key(|it| it.name.last);
        let snapshot = catalog.snapshots().last().map(|it| it.name.point.index);
        Ok((last.map(|it| (it.name, it.bytes)), snapshot))
    }

    /// Compares a segment with the log, as far as the log still has its entries. Returns the
    /// position after it, or `None` if it is damaged.
    async fn continue_after(
        &self,
        name: SegmentName,
        bytes: u64,
    ) -> Result<Option<Cursor>, ArchiveError> {
        if bytes > SEGMENT_BYTES_MAX {
            return Ok(None);
        }
        let bytes = self.sink.get(ObjectName::Segment(name), bytes).await?;
        let outline = EncryptedSegment::decode(&name, &bytes)
            .ok()
            .flatten()
            .map(|it| it.outline);
        let is_outline = outline.is_some();
        let Ok(archived) = format::decode_segment(&name, outline.unwrap_or(bytes)) else {
            tracing::warn!(%name, "the last segment is damaged; starting again from a snapshot");
            return Ok(None);
        };
        let mut clock = EntryClock::default();
        let (mut local, mut is_compared) = (Vec::new().into_iter(), false);
        for entry in archived {
            if local.len() == 0 {
                let chunk = self.node.read_committed(entry.id.index).await?;
                local = chunk.unwrap_or_default().into_iter();
            }
            if let Some(own) = local.next() {
                let is_equal = if is_outline {
                    entry.payload == stamp(&own)[..]
                } else {
                    // A segment from before cluster version 3 still has its signing keys.
                    own.entry.payload == entry.payload
                        || own.entry.payload == without_signing_keys(entry.payload)
                };
                if own.entry.id != entry.id || !is_equal {
                    return Err(self.diverged().await);
                }
                let (us, is_exact) = (entry.time_us, entry.is_time_exact);
                clock.observe(&own, EntryTime { us, is_exact });
                is_compared = true;
            }
        }
        if !is_compared && self.sink.has_divergence_marker().await? {
            return Err(self.diverged().await);
        }
        Ok(Some(Cursor {
            next: LogIndex(name.last.index.0 + 1),
            is_contiguous: true,
            revision: name.last.revision,
            clock,
        }))
    }

    /// Records a mismatch in the archive, since it cannot be seen once the log has been purged.
    async fn diverged(&self) -> ArchiveError {
        let marked = self.sink.put_divergence_marker().await;
        let diverged = ArchiveError::Diverged(self.sink.location().to_owned());
        marked.err().unwrap_or(diverged)
    }
}
