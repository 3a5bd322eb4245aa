//! Decides which objects are older than the retention period.
//!
//! Invariant: a snapshot supersedes older objects only if both its date and the cluster's running
//! time show that it is older than the period. Running time never exceeds real time, so no clock
//! can make it expire early.

use std::collections::BTreeMap;
use std::time::Duration;

use hstore_core::id::{LeaseTime, LogIndex};
use hstore_core::options::Options;
use hstore_node::{Node, entry_times};
use hstore_runtime::dynamic_settings::options::{BACKUP_RETENTION, backup_retention};
use tokio::time::Instant;

use super::audit::lease_time_of_stamp;
use super::clock::time_us;
use super::sink::{ArchiveError, Sink};
use crate::catalog::{Catalog, Object, count_old};
use crate::format::{self, EncryptedSegment, ObjectName, SEGMENT_BYTES_MAX, SnapshotName};

/// An object that is dated further in the future shows that the clock was corrected.
const CLOCK_OFFSET_US_MAX: u64 = 60_000_000;

/// The most segments that are read for the running time of one snapshot.
const SEGMENTS_READ_MAX: usize = 8;

/// Returns the retention period. A value that this release cannot parse keeps everything.
pub(super) fn period(options: &Options) -> Duration {
    let text = options.get(BACKUP_RETENTION.name);
    backup_retention(text.unwrap_or(BACKUP_RETENTION.default)).unwrap_or(Duration::MAX)
}

/// Returns the time that was `age` ago, in microseconds since the Unix epoch.
pub(super) fn ago_us(node: &Node, age: Duration) -> u64 {
    let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
    time_us(node, Instant::now()).saturating_sub(age_us)
}

/// Returns the time after which the date of an object must be wrong.
pub(super) fn future_us(node: &Node) -> u64 {
    time_us(node, Instant::now()) + CLOCK_OFFSET_US_MAX
}

pub(super) struct Retention<'a> {
    node: &'a Node,
    sink: &'a Sink,
    /// For snapshots that look old, a running time by which their last write had been made.
    reached_at: BTreeMap<SnapshotName, LeaseTime>,
}

impl<'a> Retention<'a> {
    pub(super) fn new(node: &'a Node, sink: &'a Sink) -> Retention<'a> {
        let reached_at = BTreeMap::new();
        Retention {
            node,
            sink,
            reached_at,
        }
    }

    /// Returns how many of the first `snapshots` are older than `period` by their dates.
    fn count_dated(&self, snapshots: &[Object<SnapshotName>], period: Duration) -> usize {
        count_old(snapshots, ago_us(self.node, period), future_us(self.node))
    }

    /// Returns whether the running time confirms the age of a snapshot, unless it was not read yet.
    fn is_old(&self, snapshot: SnapshotName, period: Duration) -> Option<bool> {
        let reached_at = self.reached_at.get(&snapshot)?;
        let age_ms = self.node.running_time().0.saturating_sub(reached_at.0);
        Some(Duration::from_millis(age_ms) >= period)
    }

    /// Returns whether the oldest of `snapshots` may have expired.
    pub(super) fn is_due(&self, snapshots: &[Object<SnapshotName>], period: Duration) -> bool {
        self.count_dated(snapshots, period) > 1
            && self.is_old(snapshots[1].name, period) != Some(false)
    }

    /// Returns the objects that no point within `period` needs.
    pub(super) async fn expired(
        &mut self,
        catalog: &Catalog,
        period: Duration,
    ) -> Result<Vec<ObjectName>, ArchiveError> {
        let snapshots = catalog.snapshots();
        self.reached_at
            .retain(|name, _| snapshots.iter().any(|it| it.name == *name));
        let mut count = 0;
        for &Object { name, .. } in &snapshots[..self.count_dated(snapshots, period)] {
            // The age of the first one matters only for the segments before it.
            if !self.reached_at.contains_key(&name) {
                let reached_at = self.read_running_time(catalog, name.point.index).await?;
                self.reached_at.insert(name, reached_at);
            }
            if self.is_old(name, period) == Some(true) {
                count = snapshots.partition_point(|it| it.name <= name);
            } else if name != snapshots[0].name {
                break;
            }
        }
        Ok(catalog.superseded_by(count))
    }

    /// Returns the lease time of the last batch up to `index`, or else a later one.
    async fn read_running_time(
        &self,
        catalog: &Catalog,
        index: LogIndex,
    ) -> Result<LeaseTime, ArchiveError> {
        let segments = catalog.segments().iter();
        let segments = segments.filter(|it| it.name.last.index >= index);
        let readable = segments.filter(|it| it.bytes <= SEGMENT_BYTES_MAX);
        for &Object { name, bytes } in readable.take(SEGMENTS_READ_MAX) {
            let bytes = self.sink.get(ObjectName::Segment(name), bytes).await?;
            let encrypted = EncryptedSegment::decode(&name, &bytes).ok().flatten();
            let is_outline = encrypted.is_some();
            let entries = format::decode_segment(&name, encrypted.map_or(bytes, |it| it.outline));
            let mut found = None;
            for entry in entries.unwrap_or_default() {
                if entry.id.index > index && found.is_some() {
                    break;
                }
                let lease_time = if is_outline {
                    lease_time_of_stamp(&entry.payload)
                } else {
                    entry_times(&entry.payload).1
                };
                found = lease_time.or(found);
            }
            if let Some(found) = found {
                return Ok(found);
            }
        }
        Ok(self.node.last_running_time())
    }
}
