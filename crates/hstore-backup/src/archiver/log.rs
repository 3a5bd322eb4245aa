//! Archives the committed log in segments.
//!
//! Invariants:
//! - A segment continues the archive, or else a new snapshot is required before the archive counts
//!   as restorable again.
//! - An archive whose last entries differ from this node's log is never extended.
//! - If another writer has replaced the head, the archive is audited before it is extended.
//! - The log is held from the last archived entry on, which the next leader compares.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LogIndex, Revision};
use hstore_node::Node;
use tokio::time::{Instant, sleep, sleep_until};

use super::audit::{Auditor, Comparison, Stamp, stamp};
use super::clock::{EntryTime, entry_time, time_us};
use super::report::Report;
use super::sink::{ArchiveError, Sink};
use super::{INTERVAL, applied_index, read_deadline, recipients};
use crate::catalog::Object;
use crate::format::{
    self, EncryptedSegment, Entry, Head, Link, ObjectName, Point, Segment, SegmentName,
};

/// A segment ends with the read that reaches this size.
const SEGMENT_BYTES: usize = 8 << 20;

/// How often the head is written, which also tests the location while there are no writes.
const HEAD_INTERVAL: Duration = Duration::from_millis(2500);

/// A writer has stopped if it has not replaced the head for this long.
const HEAD_LIFETIME: Duration = Duration::from_secs(4);

/// How often an archive with another history is checked again, which takes a listing.
const DIVERGED_INTERVAL: Duration = Duration::from_secs(10);

/// Where the next segment begins.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    next: LogIndex,
    /// Whether the archive holds the entry before `next`.
    is_contiguous: bool,
    /// A lower bound of the revision before `next`.
    revision: Revision,
    /// The time of the entry before `next`.
    time: Option<EntryTime>,
}

impl Cursor {
    fn restart(next: LogIndex) -> Cursor {
        Cursor {
            next,
            is_contiguous: false,
            revision: Revision(0),
            time: None,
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
    /// The head that this leader last read or wrote. Its time makes it unique.
    head: Option<Bytes>,
}

impl<'a> LogArchiver<'a> {
    pub(super) fn new(node: &'a Node, sink: &'a Sink, report: &'a Report) -> LogArchiver<'a> {
        LogArchiver {
            node,
            sink,
            report,
            cursor: None,
            head_at: None,
            head: None,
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
            if self.report.get().is_diverged {
                sleep(DIVERGED_INTERVAL).await;
            }
            sleep_until(started_at + INTERVAL).await;
        }
    }

    /// Archives the entries that this node has applied, without asking a quorum for more.
    pub(super) async fn finish(&mut self) -> Result<(), ArchiveError> {
        if self.cursor.is_some() {
            self.check_head().await?;
        }
        self.archive_applied().await.map(drop)
    }

    async fn round(&mut self) -> Result<(), ArchiveError> {
        if self.cursor.is_none() {
            self.cursor = Some(self.resume().await?);
            self.report.update(|progress| progress.has_resumed = true);
        }
        self.check_head().await?;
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
                    time_us: time_us(self.node, started_at),
                },
            };
            self.sink.put(head.name(), head.encode()).await?;
            self.head = Some(head.encode());
            self.head_at = Some(started_at);
        }
        self.report.update(|progress| {
            if !progress.is_diverged {
                progress.complete_at = Some(started_at);
                progress.log_error = None;
            }
        });
        Ok(())
    }

    fn auditor(&self) -> Auditor<'a> {
        let node = self.node;
        let sink = self.sink;
        let report = self.report;
        Auditor { node, sink, report }
    }

    /// Audits the archive if its head has changed. The cause may be a deposed leader, a copy of the
    /// cluster, or a file system that was mounted or unmounted.
    async fn check_head(&mut self) -> Result<(), ArchiveError> {
        let found = self.sink.get_head().await?;
        let is_changed = self.head.as_ref().is_some_and(|head| *head != found);
        if is_changed || self.report.get().is_diverged {
            self.auditor().audit().await?;
            self.report
                .update(|it| (it.is_diverged, it.is_stale) = (false, true));
        }
        self.head = Some(found);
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
            if self.report.get().is_diverged {
                return Ok(None);
            }
            let Some((segment, stamps)) = self.read(&mut cursor, goal).await? else {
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
            let Segment { mut entries, links } = segment;
            let Some((name, mut bytes)) =
                format::encode_chained(cluster, cursor.revision, &entries, &links)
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
            let object = ObjectName::Segment(name);
            let len = bytes.len() as u64;
            self.report.add_known(name.last.index, object, len);
            self.sink.put(object, bytes).await?;
            if !cursor.is_contiguous {
                self.report.require_snapshot(name.first);
            }
            self.report.update(|progress| progress.log_bytes += len);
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
    ) -> Result<Option<(Segment, Vec<Stamp>)>, ArchiveError> {
        let mut entries = Vec::new();
        let mut stamps = Vec::new();
        let mut bytes = 0;
        let link = |index: Option<u64>, is_verbatim| Link {
            state_hash: index.and_then(|index| self.node.state_hash_at(LogIndex(index))),
            is_verbatim,
        };
        let mut links = vec![link(cursor.next.0.checked_sub(1), false)];
        while cursor.next <= goal && bytes < SEGMENT_BYTES {
            let Some(chunk) = self.node.read_committed(cursor.next).await? else {
                return Ok(None);
            };
            if chunk.is_empty() {
                break;
            }
            for committed in chunk.into_iter().filter(|it| it.entry.id.index <= goal) {
                let time = entry_time(self.node, &committed, cursor.time);
                cursor.time = Some(time);
                stamps.push(stamp(&committed));
                let id = committed.entry.id;
                let payload = committed.entry.payload;
                links.push(link(Some(id.index.0), !committed.is_redacted));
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
        Ok(Some((Segment { entries, links }, stamps)))
    }

    /// Finds the end of the archive.
    async fn resume(&self) -> Result<Cursor, ArchiveError> {
        // After this, the node has applied every entry that a former leader had archived.
        self.node.caught_up(read_deadline()).await?;
        if let Some(segment) = self.last_segment().await? {
            let name = segment.name;
            let comparison = self.auditor().compare(segment).await?;
            let next = Cursor::restart(LogIndex(name.last.index.0 + 1));
            self.advance_to(name);
            let Comparison::Equal(time) = comparison else {
                self.report.require_snapshot(name.last.index);
                return Ok(next);
            };
            return Ok(Cursor {
                is_contiguous: true,
                revision: name.last.revision,
                time: Some(time),
                ..next
            });
        }
        // Overlap with the former leader's segments, which may be in a directory on its own host.
        let former = self.report.get().archived;
        let applied = applied_index(self.node);
        let is_known = former > LogIndex(0) && former < applied;
        Ok(Cursor::restart(if is_known { former } else { applied }))
    }

    /// Returns the segment to continue from.
    async fn last_segment(&self) -> Result<Option<Object<SegmentName>>, ArchiveError> {
        let reported = self.report.get().last_object;
        if reported.is_none() {
            self.check_no_writer().await?;
        }
        // Listing a large archive is slow, so start from the former leader's last report.
        let is_restorable = self.report.get().is_restorable;
        if let Some(object @ ObjectName::Segment(name)) = reported.filter(|_| is_restorable)
            && let Some(bytes) = self.sink.size(object).await?
        {
            self.auditor().check_applied(name.last.index).await?;
            return Ok(Some(Object { name, bytes }));
        }
        Ok(self.auditor().audit().await?.last_segment())
    }

    /// Fails if another writer keeps replacing the head, so that a copy cannot take the archive from
    /// a running cluster. A deposed leader replaces it at most once.
    async fn check_no_writer(&self) -> Result<(), ArchiveError> {
        let mut found = self.sink.get_head().await?;
        let Ok(head) = Head::decode(self.node.cluster_id(), found.clone()) else {
            return Ok(());
        };
        let age_us = time_us(self.node, Instant::now()).saturating_sub(head.point.time_us);
        let remaining = HEAD_LIFETIME.saturating_sub(Duration::from_micros(age_us));
        for pause in [remaining, HEAD_LIFETIME] {
            sleep(pause).await;
            let previous = std::mem::replace(&mut found, self.sink.get_head().await?);
            if previous == found {
                return Ok(());
            }
        }
        Err(self.auditor().diverged().await)
    }
}
