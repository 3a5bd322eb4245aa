//! Checks that the objects which a restore of the latest state would read belong to this node's
//! history. A copy of the cluster has the same ID, so it writes objects with valid names.
//!
//! Invariants:
//! - An object that contradicts the node's log stops the backup.
//! - An object that appears or changes its size, and cannot be confirmed, is superseded by a
//!   snapshot. Of the objects that a new leader finds, this applies to the last segment and to
//!   overlapping ones, or to all if the archive has seen a second history.

use hstore_core::id::{LeaseTime, LogIndex};
use hstore_node::{CommittedEntry, Node, without_signing_keys};

use super::clock::EntryTime;
use super::report::Report;
use super::sink::{ArchiveError, Sink};
use super::{applied_index, read_deadline};
use crate::catalog::{Catalog, Object};
use crate::format::{self, EncryptedSegment, ObjectName, SEGMENT_BYTES_MAX, SegmentName};

/// A new leader compares this many of the newest segments. The last alone may hold only an
/// election, which can be the same in two histories.
const NEWEST_COMPARED: usize = 4;

/// The maximum number of segments that one audit reads. Further ones count as unconfirmed.
const COMPARED_MAX: usize = 32;

/// Identifies an entry in the outline of an encrypted segment. A hash would let a reader confirm
/// guesses at the payload, so it consists of the length and the leader's clock.
pub(super) type Stamp = [u8; 12];

pub(super) fn stamp(committed: &CommittedEntry) -> Stamp {
    let mut stamp = Stamp::default();
    stamp[..4].copy_from_slice(&(committed.entry.payload.len() as u32).to_le_bytes());
    stamp[4..].copy_from_slice(&committed.lease_time.map_or(0, |time| time.0).to_le_bytes());
    stamp
}

/// Returns the lease time in a stamp, if it is that of a batch.
pub(super) fn lease_time_of_stamp(stamp: &[u8]) -> Option<LeaseTime> {
    let time = u64::from_le_bytes(*stamp.last_chunk()?);
    (time > 0).then_some(LeaseTime(time))
}

/// The result of comparing a segment that does not contradict the log.
pub(super) enum Comparison {
    /// The segment matches as far as the log has its entries. This is the time of the last one.
    Equal(EntryTime),
    /// The log has none of the entries.
    Unconfirmed,
    /// A restore could not use the segment.
    Damaged,
}

#[derive(Clone, Copy)]
pub(super) struct Auditor<'a> {
    pub(super) node: &'a Node,
    pub(super) sink: &'a Sink,
    pub(super) report: &'a Report,
}

impl Auditor<'_> {
    /// Lists the archive, and checks the objects that this leader does not know.
    pub(super) async fn audit(self) -> Result<Catalog, ArchiveError> {
        let catalog = self.sink.list().await?;
        let snapshot = catalog.snapshots().last();
        let base = snapshot.map_or(LogIndex(0), |it| it.name.point.index);
        let last = catalog.last_segment().map_or(base, |it| it.name.last.index);
        let end = base.max(last);
        self.check_applied(end).await?;
        let is_marked = self.sink.has_divergence_marker().await?;
        let start = base.min(last);
        self.check_segments(&catalog, start, is_marked).await?;
        if let Some(snapshot) = snapshot {
            let name = ObjectName::Snapshot(snapshot.name);
            let is_inherited = !self.report.get().is_audited && !is_marked;
            if !is_inherited && !self.is_known(base, name, snapshot.bytes) {
                self.supersede(name, end);
            }
            self.report.add_known(base, name, snapshot.bytes);
        }
        self.report.update(|progress| {
            progress.known.retain(|(index, ..)| *index >= start);
            progress.is_audited = true;
        });
        Ok(catalog)
    }

    /// Fails if the archive has an entry that the cluster has not committed.
    pub(super) async fn check_applied(self, index: LogIndex) -> Result<(), ArchiveError> {
        if index > applied_index(self.node) {
            self.node.caught_up(read_deadline()).await?;
            if index > applied_index(self.node) {
                return Err(self.diverged().await);
            }
        }
        Ok(())
    }

    /// Checks the segments from `start` on, newest first.
    async fn check_segments(
        self,
        catalog: &Catalog,
        start: LogIndex,
        is_marked: bool,
    ) -> Result<(), ArchiveError> {
        let overlapping = catalog.overlapping(start);
        let last = catalog.last_segment();
        let is_first = !self.report.get().is_audited;
        let mut compared = 0;
        for (age, &segment) in catalog.segments().iter().rev().enumerate() {
            let index = segment.name.last.index;
            let name = ObjectName::Segment(segment.name);
            let is_needed = index >= start;
            let is_newest = is_first && age < NEWEST_COMPARED;
            if !(is_needed || is_newest) || self.is_known(index, name, segment.bytes) {
                continue;
            }
            let is_last = Some(segment) == last;
            let is_suspect = !is_first || is_last || overlapping.binary_search(&segment).is_ok();
            let mut comparison = Comparison::Unconfirmed;
            if is_last || (is_suspect || is_newest) && compared < COMPARED_MAX {
                compared += 1;
                comparison = self.compare(segment).await?;
            }
            match comparison {
                Comparison::Unconfirmed if is_last && is_marked => {
                    return Err(self.diverged().await);
                }
                Comparison::Unconfirmed if is_suspect => self.supersede(name, index),
                Comparison::Damaged if is_needed => self.supersede(name, index),
                _ => {}
            }
            self.report.add_known(index, name, segment.bytes);
        }
        Ok(())
    }

    fn is_known(self, index: LogIndex, name: ObjectName, bytes: u64) -> bool {
        self.report.get().known.contains(&(index, name, bytes))
    }

    fn supersede(self, name: ObjectName, index: LogIndex) {
        if self.report.get().snapshot_needed < Some(index) {
            tracing::warn!(%name, "an object is damaged or unconfirmed; archiving a new snapshot");
            self.report.require_snapshot(index);
        }
    }

    /// Compares a segment with the log, and fails if they differ.
    pub(super) async fn compare(
        self,
        segment: Object<SegmentName>,
    ) -> Result<Comparison, ArchiveError> {
        let Object { name, bytes } = segment;
        if bytes > SEGMENT_BYTES_MAX {
            return Ok(Comparison::Damaged);
        }
        let bytes = self.sink.get(ObjectName::Segment(name), bytes).await?;
        let encrypted = EncryptedSegment::decode(&name, &bytes).ok().flatten();
        let is_outline = encrypted.is_some();
        let bytes = encrypted.map_or(bytes, |it| it.outline);
        let Ok(archived) = format::decode_chained(&name, bytes) else {
            return Ok(Comparison::Damaged);
        };
        let mut local = Vec::new().into_iter();
        let mut last = None;
        for entry in &archived.entries {
            if local.len() == 0 {
                let chunk = self.node.read_committed(entry.id.index).await?;
                local = chunk.unwrap_or_default().into_iter();
            }
            let Some(own) = local.next() else {
                continue;
            };
            let is_equal = if is_outline {
                entry.payload == stamp(&own)[..]
            } else {
                // A segment from before cluster version 3 still has its signing keys.
                own.entry.payload == entry.payload
                    || own.entry.payload == without_signing_keys(entry.payload.clone())
            };
            if own.entry.id != entry.id || !is_equal {
                return Err(self.diverged().await);
            }
            let us = entry.time_us;
            let is_exact = entry.is_time_exact;
            last = Some(EntryTime { us, is_exact });
        }
        // With equal entries, another hash means that the writer's state was damaged.
        let own_hash = self.node.state_hash_at(name.last.index);
        let hashes = own_hash.zip(archived.link(name.last.index).state_hash);
        Ok(match last {
            None => Comparison::Unconfirmed,
            Some(_) if hashes.is_some_and(|(own, other)| own != other) => Comparison::Damaged,
            Some(last) => Comparison::Equal(last),
        })
    }

    /// Stops the backup. The archive records the mismatch, which a purged log would not show.
    pub(super) async fn diverged(self) -> ArchiveError {
        let error = ArchiveError::Diverged(self.sink.location().to_owned());
        self.report.update(|progress| {
            progress.is_diverged = true;
            progress.log_error = Some(error.to_string());
        });
        let marked = self.sink.put_divergence_marker().await;
        marked.err().unwrap_or(error)
    }
}
