//! A one-node cluster that archives to a [`Bucket`] in simulated time, and knows its own history.

use hstore_core::version::ClusterVersion;
use tokio::task::{LocalSet, spawn_local};
use tokio_util::task::AbortOnDropHandle;

use super::bucket::Bucket;
use super::*;
use crate::Target;
use crate::restore::RestorePoint;

/// Long enough for the leader to notice any change to a small archive, and to react to it.
pub(super) const SETTLE: Duration = Duration::from_secs(10);

/// Runs a test with an empty bucket and a cluster whose backup there has begun.
pub(super) fn simulate(test: impl AsyncFnOnce(Arc<Bucket>, Writer)) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let bucket = Arc::default();
        let mut writer = Writer::start(new_disk(1), Vec::new()).await;
        while writer.node.cluster_version() < ClusterVersion::SUPPORTED {
            sleep(INTERVAL).await;
        }
        writer.archive_to(&bucket, None);
        sleep(2 * INTERVAL).await;
        test(bucket, writer).await;
    });
}

pub(super) struct Writer {
    pub(super) node: Node,
    disk: Arc<MemoryDisk>,
    /// Every value that was written, with an index at which it had been applied.
    writes: Vec<(LogIndex, Bytes)>,
    pub(super) archiver: Option<AbortOnDropHandle<()>>,
}

impl Writer {
    async fn start(disk: Arc<MemoryDisk>, writes: Vec<(LogIndex, Bytes)>) -> Writer {
        let configure = |config: &mut NodeConfig| {
            // The log is purged after a few writes, and an idle node costs little.
            config.snapshot_log_bytes_min = 1024;
            config.log_keep_entries_max = 4;
            config.heartbeat *= 5;
            config.election_min *= 5;
            config.election_max *= 5;
        };
        let node = start_node(disk.clone(), configure).await;
        Writer {
            node,
            disk,
            writes,
            archiver: None,
        }
    }

    /// Starts a second cluster from a copy of the disk.
    pub(super) async fn copy(&self) -> Writer {
        Writer::start(Arc::new(self.disk.copy()), self.writes.clone()).await
    }

    /// Kills the node with its archiver, and starts the node again.
    pub(super) async fn crash(&mut self) {
        self.archiver = None;
        self.node.abort();
        *self = Writer::start(Arc::new(self.disk.kill()), self.writes.clone()).await;
    }

    /// Kills the archiver, and starts another with the status that it would have as a follower.
    pub(super) fn archive_to(&mut self, bucket: &Arc<Bucket>, status: Option<ArchiveStatus>) {
        let node = self.node.clone();
        node.hold_log(Some(LogIndex(0)));
        node.set_archive_status(Some(status.unwrap_or_default()));
        let mut sink = Sink::new("archive", node.cluster_id(), Path::new(""));
        sink.substitute = Some(Target::from_store(bucket.clone()));
        let task = async move { run(node, &sink, &CancellationToken::new()).await };
        self.archiver = Some(AbortOnDropHandle::new(spawn_local(task)));
    }

    pub(super) async fn put(&mut self, value: &str) {
        let value = Bytes::from(value.to_owned());
        put(&self.node, value.clone()).await;
        self.writes.push((applied_index(&self.node), value));
    }

    /// Writes each value to a segment of its own.
    pub(super) async fn put_slowly(&mut self, values: &[&str]) {
        for value in values {
            self.put(value).await;
            sleep(2 * INTERVAL).await;
        }
    }

    /// Logs an entry that is archived without its secret.
    pub(super) async fn put_secret(&self) {
        let version = self.node.read_trust(deadline()).await.unwrap().version;
        let root = Principal::Node;
        let key = Bytes::from("private key");
        let replaced = self.node.replace_trust(&root, version, key, deadline());
        replaced.await.unwrap();
    }

    pub(super) async fn set_retention(&self, period: &str) {
        let root = Principal::Node;
        let name = "backup-retention";
        let set = self.node.set_option(&root, name, Some(period), deadline());
        set.await.unwrap();
    }

    pub(super) fn status(&self) -> ArchiveStatus {
        self.node.archive_status().unwrap()
    }

    pub(super) fn history(&self) -> Vec<Bytes> {
        self.writes.iter().map(|write| write.1.clone()).collect()
    }

    /// Returns whether `restored` is this cluster's history, at least as far as the status claims.
    pub(super) fn is_restored_by(&self, restored: &[Bytes]) -> bool {
        let archived = LogIndex(self.status().archived_index);
        let claimed = self.writes.partition_point(|write| write.0 <= archived);
        restored.len() >= claimed && self.history().starts_with(restored)
    }

    pub(super) async fn assert_restorable(&self, bucket: &Bucket) {
        assert!(self.status().is_restorable, "{:?}", self.status());
        let restored = bucket.restore(RestorePoint::Latest).await;
        assert_eq!(restored, Ok(self.history()));
    }

    #[track_caller]
    pub(super) fn assert_diverged(&self) {
        let status = self.status();
        assert!(!status.is_restorable, "{status:?}");
        assert!(status.error.unwrap().contains("different history"));
    }
}
