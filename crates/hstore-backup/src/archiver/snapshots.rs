//! Archives snapshots, and deletes the objects that are older than the retention period.
//!
//! This runs beside the log's loop, so a long upload does not delay new entries.
//!
//! Invariants:
//! - Nothing is spooled or deleted while the log cannot be written.
//! - Objects are only deleted according to the retention that a quorum has just confirmed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hstore_core::options::Options;
use hstore_encryption::{Encryptor, Recipients};
use hstore_node::{Backup, Node};
use hstore_runtime::dynamic_settings::options::{BACKUP_RETENTION, backup_retention};
use object_store::MultipartUpload;
use tokio::time::{Instant, sleep};

use super::clock::time_us;
use super::report::Report;
use super::sink::{ArchiveError, Sink};
use super::{INTERVAL, read_deadline, recipients};
use crate::catalog::Object;
use crate::format::{ObjectName, Point, SnapshotName};

/// A snapshot is due when the log after the last one exceeds both this and that snapshot's size.
const LOG_BYTES_MIN: u64 = 256 << 20;

/// A snapshot is also due after this time or half the retention period, if there were writes.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_hours(6);

/// How often the newest snapshot is checked to still exist.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often the conditions for a snapshot are evaluated.
const POLL: Duration = Duration::from_millis(100);

/// The pause after a failure doubles up to this limit, since each attempt copies the whole store.
const BACKOFF_MAX: Duration = Duration::from_mins(5);

/// The time allowed for copying the store to a temporary file, and for each read from that file.
const SPOOL_TIMEOUT: Duration = Duration::from_hours(1);

/// The size of an upload's parts, unless that would need more than S3's 10,000 parts.
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 9_000;

/// The size of each read from the snapshot.
const READ_BYTES: usize = 1 << 20;

struct Maintenance<'a> {
    node: &'a Node,
    sink: &'a Sink,
    report: &'a Report,
    /// The snapshots as of the last listing, oldest first.
    snapshots: Vec<Object<SnapshotName>>,
    /// The recipients of the newest snapshot.
    recipients: Bytes,
    /// When the snapshots were last confirmed, or `None` if they must be listed.
    checked_at: Option<Instant>,
}

/// Takes snapshots and applies the retention period. Never returns; cancel safe.
pub(super) async fn maintain(node: &Node, sink: &Sink, report: &Report) {
    let mut maintenance = Maintenance {
        node,
        sink,
        report,
        snapshots: Vec::new(),
        recipients: Bytes::new(),
        checked_at: None,
    };
    let mut backoff = INTERVAL;
    loop {
        sleep(POLL).await;
        if report.get().complete_at.is_none() || report.get().log_error.is_some() {
            continue;
        }
        let error = maintenance.step().await.err().map(|it| it.to_string());
        let has_failed = error.is_some();
        report.update(|progress| progress.snapshot_error = error);
        if has_failed {
            maintenance.checked_at = None;
            backoff = BACKOFF_MAX.min(2 * backoff);
        } else {
            backoff = INTERVAL;
        }
        sleep(backoff).await;
    }
}

/// Returns the retention period. A value that this release cannot parse keeps everything.
fn retention(options: &Options) -> Duration {
    let text = options.get(BACKUP_RETENTION.name);
    backup_retention(text.unwrap_or(BACKUP_RETENTION.default)).unwrap_or(Duration::MAX)
}

/// Returns the time that was `age` ago, in microseconds since the Unix epoch.
fn ago_us(age: Duration) -> u64 {
    let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
    time_us(Instant::now()).saturating_sub(age_us)
}

fn marker(recipients: Option<&Recipients>) -> Bytes {
    recipients
        .map(ToString::to_string)
        .unwrap_or_default()
        .into()
}

impl Maintenance<'_> {
    async fn step(&mut self) -> Result<(), ArchiveError> {
        let retention = retention(&self.node.options());
        let is_expired = |it: &Object<SnapshotName>| it.name.point.time_us <= ago_us(retention);
        let oldest = self.snapshots.first_chunk::<2>();
        let is_superseded = oldest.is_some_and(|both| both.iter().all(is_expired));
        if is_superseded || !self.is_confirmed().await? {
            self.refresh().await?;
        }
        // After a change, the newest state must be restorable with the new keys alone.
        let has_new_keys = marker(recipients(self.node)?.as_ref()) != self.recipients;
        if has_new_keys || self.is_snapshot_due(retention) {
            self.upload().await?;
            self.refresh().await?;
        }
        Ok(())
    }

    /// Returns whether the newest snapshot is known to exist.
    async fn is_confirmed(&mut self) -> Result<bool, ArchiveError> {
        let (Some(checked_at), Some(newest)) = (self.checked_at, self.snapshots.last()) else {
            return Ok(false);
        };
        if checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(true);
        }
        self.checked_at = Some(Instant::now());
        let size = self.sink.size(ObjectName::Snapshot(newest.name)).await?;
        Ok(size.is_some())
    }

    fn is_snapshot_due(&self, retention: Duration) -> bool {
        let progress = self.report.get();
        let Some(newest) = self.snapshots.last().filter(|_| progress.is_restorable) else {
            return true;
        };
        let point = newest.name.point;
        let is_old = point.time_us <= ago_us(SNAPSHOT_AGE_MAX.min(retention / 2));
        let is_log_large = progress.log_bytes >= LOG_BYTES_MIN.max(newest.bytes);
        progress.archived > point.index && (is_old || is_log_large)
    }

    /// Lists the archive, publishes whether it is restorable, and deletes what has expired.
    async fn refresh(&mut self) -> Result<(), ArchiveError> {
        let (archived, last_object) = (self.report.get().archived, self.report.get().last_object);
        let catalog = self.sink.list().await?;
        self.recipients = self.sink.get_recipients().await?;
        let (ranges, newest) = (catalog.ranges(), catalog.snapshots().last());
        let newest = newest.map(|it| it.name.point.index);
        let is_reached = ranges.last().is_some_and(|it| it.last.index >= archived);
        let after_newest = newest.into_iter().flat_map(|it| catalog.segments_after(it));
        self.report.update(|progress| {
            progress.is_restorable = is_reached && newest >= progress.restarted_at;
            progress.restarted_at.take_if(|_| progress.is_restorable);
            progress.log_bytes = after_newest.map(|it| it.bytes).sum();
        });
        let settings = self.node.read_settings(read_deadline()).await?;
        let mut expired = catalog.expired(ago_us(retention(settings.options())));
        expired.retain(|name| Some(*name) != last_object);
        // Snapshots go first, so that no restore begins from one whose log is being deleted.
        let count = expired.partition_point(|name| matches!(name, ObjectName::Snapshot(_)));
        let segments = expired.split_off(count);
        self.snapshots = catalog.snapshots().to_vec();
        (self.snapshots).retain(|it| !expired.contains(&ObjectName::Snapshot(it.name)));
        let oldest = self.snapshots.first().map(|it| it.name.point.index);
        let gap = ranges.last_chunk().and_then(|[before, after]| {
            let (from, to) = (before.last.revision, after.first.revision);
            let gap = format!("the changes between revisions {from} and {to} are missing");
            (Some(before.last.index) >= oldest).then_some(gap)
        });
        self.report.update(|progress| progress.gap = gap);
        self.sink.delete(expired).await?;
        self.sink.delete(segments).await?;
        self.checked_at = Some(Instant::now());
        Ok(())
    }

    async fn upload(&self) -> Result<(), ArchiveError> {
        let backup = self.node.backup(Instant::now() + SPOOL_TIMEOUT).await?;
        let point = Point {
            index: backup.applied().index,
            revision: backup.header().revision,
            time_us: time_us(Instant::now()),
        };
        let cluster = self.node.cluster_id();
        let name = ObjectName::Snapshot(SnapshotName { cluster, point });
        let bytes = backup.remaining_bytes();
        let recipients = recipients(self.node)?;
        let encryptor = recipients.as_ref().map(Encryptor::new);
        let mut upload = self.sink.begin_upload(name, bytes).await?;
        if let Err(error) = self.send(name, backup, encryptor, &mut *upload).await {
            // If this fails too, the parts stay until the bucket's lifecycle rule removes them.
            let _failed = self.sink.limit("abort", None, 0, upload.abort()).await;
            return Err(error);
        }
        tracing::info!(%name, bytes, "archived a snapshot");
        let marker = marker(recipients.as_ref());
        if marker != self.recipients {
            self.sink.put_recipients(marker).await?;
        }
        self.report.update(|progress| {
            // The last segment may have been lost along with the former snapshots.
            if !progress.is_restorable && progress.restarted_at.is_none() {
                progress.last_object = Some(name);
            }
        });
        Ok(())
    }

    /// Sends the snapshot in parts of equal size, which some object stores require.
    async fn send(
        &self,
        name: ObjectName,
        mut backup: Backup,
        mut encryptor: Option<Encryptor>,
        upload: &mut dyn MultipartUpload,
    ) -> Result<(), ArchiveError> {
        let bytes = backup.remaining_bytes();
        let part_bytes = PART_BYTES.max(bytes / PARTS_MAX);
        let deadline = || Instant::now() + SPOOL_TIMEOUT;
        let (mut pending, mut is_complete) = (BytesMut::new(), false);
        while !is_complete {
            let chunk = backup.next(READ_BYTES, deadline()).await?;
            is_complete = chunk.is_none();
            let chunk = chunk
                .or_else(|| backup.trailer().map(Bytes::from_owner))
                .unwrap_or_default();
            match &mut encryptor {
                Some(encryptor) => pending.extend_from_slice(&encryptor.push(&chunk)),
                None => pending.extend_from_slice(&chunk),
            }
            if let Some(encryptor) = encryptor.take_if(|_| is_complete) {
                pending.extend_from_slice(&encryptor.finish());
            }
            while pending.len() as u64 >= part_bytes || is_complete && !pending.is_empty() {
                let part = pending.split_to(pending.len().min(part_bytes as usize));
                let put = upload.put_part(part.freeze().into());
                self.sink
                    .limit("write", Some(name), part_bytes, put)
                    .await?;
            }
        }
        // A snapshot that appeared before the log had reached it would look like a gap.
        let index = backup.applied().index;
        drop(backup);
        while self.report.get().archived < index {
            sleep(POLL).await;
        }
        let complete = upload.complete();
        let completed = self.sink.limit("write", Some(name), bytes, complete);
        completed.await.map(drop)
    }
}
