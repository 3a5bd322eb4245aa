//! Archives snapshots, and deletes the objects that are older than the retention period.
//!
//! This runs beside the log's loop, so a long upload does not delay new entries.
//!
//! Invariants:
//! - No snapshot starts while the log cannot be written. Retention continues, to free a full disk.
//! - Snapshots and retention fail independently.
//! - Objects are only deleted according to the retention that a quorum has just confirmed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hstore_encryption::{Encryptor, Recipients};
use hstore_node::{Backup, Node};
use object_store::MultipartUpload;
use tokio::time::{Instant, sleep};

use super::audit::Auditor;
use super::clock::time_us;
use super::report::{Progress, Report};
use super::retention::{self, Retention, ago_us, future_us};
use super::sink::{ArchiveError, Sink};
use super::{INTERVAL, read_deadline, recipients};
use crate::catalog::{Catalog, Object};
use crate::format::{ObjectName, Point, SnapshotName};

/// A snapshot is due when the log after the last one exceeds both this and that snapshot's size.
const LOG_BYTES_MIN: u64 = 256 << 20;

/// A snapshot is also due after this time or half the retention period, if there were writes.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_hours(6);

/// How often the newest snapshot is checked to still exist.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often a part of the newest snapshot is read.
const READ_BACK_INTERVAL: Duration = Duration::from_mins(1);

/// The archive is listed after `CHECK_INTERVAL` plus this time for each of its segments, which
/// bounds the cost to one page of an S3 listing every two seconds.
const LIST_INTERVAL_PER_SEGMENT: Duration = Duration::from_millis(2);

/// How often the conditions for a snapshot are evaluated.
const POLL: Duration = Duration::from_millis(100);

/// The pause after a failure doubles up to this limit, since an attempt may copy the whole store.
const BACKOFF_MAX: Duration = Duration::from_mins(5);

/// The time allowed for preparing a backup, and for each read from it.
const BACKUP_TIMEOUT: Duration = Duration::from_hours(1);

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
    retention: Retention<'a>,
    /// When the newest snapshot must be confirmed to exist.
    check_at: Instant,
    /// When the archive must be listed.
    list_at: Instant,
    uploads: Backoff,
    deletes: Backoff,
    reads: Backoff,
    /// The snapshot that was read back last, and when.
    read_back: Option<(SnapshotName, Instant)>,
}

/// The last failure of a step, until it succeeds.
#[derive(Default)]
struct Backoff {
    error: Option<String>,
    pause: Duration,
    retry_at: Option<Instant>,
}

impl Backoff {
    fn is_ready(&self) -> bool {
        self.retry_at <= Some(Instant::now())
    }

    fn record(&mut self, result: Result<(), ArchiveError>) {
        let pause = BACKOFF_MAX.min(2 * self.pause.max(INTERVAL));
        *self = result.err().map_or_else(Backoff::default, |error| Backoff {
            error: Some(error.to_string()),
            pause,
            retry_at: Some(Instant::now() + pause),
        });
    }
}

/// Takes snapshots and applies the retention period. Never returns; cancel safe.
pub(super) async fn maintain(node: &Node, sink: &Sink, report: &Report) {
    let mut maintenance = Maintenance {
        node,
        sink,
        report,
        snapshots: Vec::new(),
        recipients: Bytes::new(),
        retention: Retention::new(node, sink),
        check_at: Instant::now(),
        list_at: Instant::now(),
        uploads: Backoff::default(),
        deletes: Backoff::default(),
        reads: Backoff::default(),
        read_back: None,
    };
    let is_ready = |progress: &Progress| {
        let has_tried = progress.complete_at.is_some() || progress.log_error.is_some();
        progress.has_resumed && has_tried && !progress.is_diverged
    };
    loop {
        sleep(POLL).await;
        if !is_ready(&report.get()) {
            continue;
        }
        let error = maintenance.step().await.err().map(|it| it.to_string());
        let error = error.or_else(|| maintenance.uploads.error.clone());
        let error = error.or_else(|| maintenance.reads.error.clone());
        let error = error.or_else(|| maintenance.deletes.error.clone());
        report.update(|progress| progress.snapshot_error = error);
        sleep(INTERVAL).await;
    }
}

fn marker(recipients: Option<&Recipients>) -> Bytes {
    recipients
        .map(ToString::to_string)
        .unwrap_or_default()
        .into()
}

impl Maintenance<'_> {
    async fn step(&mut self) -> Result<(), ArchiveError> {
        let retention = retention::period(&self.node.options());
        let is_superseded = self.retention.is_due(&self.snapshots, retention);
        let mut catalog = None;
        if is_superseded && self.may_delete() || !self.is_confirmed().await? {
            catalog = Some(self.refresh().await?);
        }
        // After a change, the newest state must be restorable with the new keys alone.
        let has_new_keys = marker(recipients(self.node)?.as_ref()) != self.recipients;
        if !has_new_keys && !self.is_snapshot_due(retention) {
            self.uploads.record(Ok(()));
        } else if self.uploads.is_ready() && self.report.get().log_error.is_none() {
            let result = self.upload().await;
            self.uploads.record(result);
            catalog = Some(self.refresh().await?);
        }
        self.check_readable().await;
        if let Some(catalog) = catalog.filter(|_| self.may_delete()) {
            let expired = self.expired(&catalog).await?;
            let result = self.delete(expired).await.map_err(Box::new);
            self.deletes.record(result.map_err(ArchiveError::Retention));
        }
        Ok(())
    }

    /// A service can accept every upload, and still fail the requests of a restore.
    async fn check_readable(&mut self) {
        let Some(&Object { name, bytes }) = self.snapshots.last() else {
            return;
        };
        let is_recent = self
            .read_back
            .is_some_and(|(last, at)| last == name && at.elapsed() < READ_BACK_INTERVAL);
        if !is_recent && self.reads.is_ready() {
            let result = self.sink.read_back(ObjectName::Snapshot(name), bytes).await;
            self.read_back = result.is_ok().then(|| (name, Instant::now()));
            self.reads.record(result);
        }
    }

    /// Older objects are kept while the newest ones are in doubt.
    fn may_delete(&self) -> bool {
        let progress = self.report.get();
        self.deletes.is_ready() && progress.snapshot_needed.is_none() && !progress.is_diverged
    }

    /// Returns whether the last listing is recent, and nothing shows that it is outdated.
    async fn is_confirmed(&mut self) -> Result<bool, ArchiveError> {
        let now = Instant::now();
        if now >= self.list_at || self.report.get().is_stale {
            return Ok(false);
        }
        let Some(newest) = self.snapshots.last().filter(|_| now >= self.check_at) else {
            return Ok(true);
        };
        let size = self.sink.size(ObjectName::Snapshot(newest.name)).await?;
        self.check_at = now + CHECK_INTERVAL;
        Ok(size == Some(newest.bytes))
    }

    fn is_snapshot_due(&self, retention: Duration) -> bool {
        let progress = self.report.get();
        let Some(newest) = self.snapshots.last().filter(|_| progress.is_restorable) else {
            return true;
        };
        let point = newest.name.point;
        let is_old = point.time_us <= ago_us(self.node, SNAPSHOT_AGE_MAX.min(retention / 2));
        let is_log_large = progress.log_bytes >= LOG_BYTES_MIN.max(newest.bytes);
        // A snapshot that a wrong clock dated later would never count as old.
        let is_misdated = point.time_us > future_us(self.node);
        progress.archived > point.index && (is_old || is_log_large || is_misdated)
    }

    /// Lists and audits the archive, and publishes whether it is restorable.
    async fn refresh(&mut self) -> Result<Catalog, ArchiveError> {
        let node = self.node;
        let sink = self.sink;
        let report = self.report;
        self.list_at = Instant::now();
        report.update(|progress| progress.is_stale = false);
        let archived = report.get().archived;
        let catalog = Auditor { node, sink, report }.audit().await?;
        let ranges = catalog.ranges();
        let newest = catalog.snapshots().last();
        let newest = newest.map(|it| it.name.point.index);
        let is_reached = ranges.last().is_some_and(|it| it.last.index >= archived);
        if !is_reached && report.get().is_restorable {
            tracing::warn!("objects are missing from the backup; archiving a new snapshot");
        }
        let after_newest = newest.into_iter().flat_map(|it| catalog.segments_after(it));
        report.update(|progress| {
            progress.is_restorable = is_reached;
            progress.log_bytes = after_newest.map(|it| it.bytes).sum();
            progress.gap = ranges.last_chunk().map(|[before, after]| {
                let from = before.last.revision;
                let to = after.first.revision;
                format!("the changes between revisions {from} and {to} are missing")
            });
        });
        self.recipients = sink.get_recipients().await?;
        self.snapshots = catalog.snapshots().to_vec();
        self.check_at = Instant::now() + CHECK_INTERVAL;
        self.list_at = self.check_at + LIST_INTERVAL_PER_SEGMENT * catalog.segments().len() as u32;
        Ok(catalog)
    }

    /// Returns the objects to delete. The last segment stays, for the next leader to compare.
    async fn expired(&mut self, catalog: &Catalog) -> Result<Vec<ObjectName>, ArchiveError> {
        let last = catalog
            .last_segment()
            .map(|it| ObjectName::Segment(it.name));
        let kept = [last, self.report.get().last_object];
        let mut expired = async |period| {
            let mut names = self.retention.expired(catalog, period).await?;
            names.retain(|name| !kept.contains(&Some(*name)));
            Ok::<_, ArchiveError>(names)
        };
        if expired(retention::period(&self.node.options()))
            .await?
            .is_empty()
        {
            return Ok(Vec::new());
        }
        let settings = self.node.read_settings(read_deadline()).await?;
        expired(retention::period(settings.options())).await
    }

    async fn delete(&mut self, mut expired: Vec<ObjectName>) -> Result<(), ArchiveError> {
        if expired.is_empty() {
            return Ok(());
        }
        self.list_at = Instant::now();
        // Snapshots go first, so that no restore begins from one whose log is being deleted.
        let count = expired.partition_point(|name| matches!(name, ObjectName::Snapshot(_)));
        let segments = expired.split_off(count);
        self.sink.delete(expired).await?;
        self.sink.delete(segments).await
    }

    async fn upload(&self) -> Result<(), ArchiveError> {
        let backup = self.node.backup(Instant::now() + BACKUP_TIMEOUT).await?;
        let point = Point {
            index: backup.applied().index,
            revision: backup.header().revision,
            time_us: time_us(self.node, Instant::now()),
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
            if !progress.is_restorable && progress.snapshot_needed.is_none() {
                progress.last_object = Some(name);
            }
            progress.snapshot_needed.take_if(|it| *it <= point.index);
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
        let deadline = || Instant::now() + BACKUP_TIMEOUT;
        let mut pending = BytesMut::new();
        let mut sent = 0;
        let mut is_complete = false;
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
                sent += part.len() as u64;
                let put = upload.put_part(part.freeze().into());
                self.sink
                    .limit("write", Some(name), part_bytes, put)
                    .await?;
            }
        }
        // A snapshot that appeared before the log had reached it would look like a gap.
        let index = backup.applied().index;
        drop(backup);
        while self.report.get().archived < index || self.report.get().is_diverged {
            sleep(POLL).await;
        }
        self.report.add_known(index, name, sent);
        let complete = upload.complete();
        let completed = self.sink.limit("write", Some(name), bytes, complete);
        completed.await.map(drop)
    }
}
