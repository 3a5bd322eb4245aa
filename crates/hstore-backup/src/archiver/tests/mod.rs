//! Tests of the archiver with an in-memory node and a real directory.

mod bucket;
mod clocks;
mod histories;
mod model;
mod s3;
mod writer;

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal, Put};
use hstore_core::id::{ClusterId, Incarnation};
use hstore_node::{
    ArchiveStatus, Duplex, Env, Hello, Identity, InlineExecutors, NodeConfig, PeerAddress,
    Transport, TransportError, WallClock,
};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use tempfile::TempDir;
use tokio::time::sleep;

use super::clock::{entry_time, time_us};
use super::*;
use crate::catalog::Catalog;
use crate::format::{Entry, ObjectName, Point, SnapshotName, decode_segment};

/// The log size that triggers a node's snapshot. A hold keeps four times as much.
const LOG_BYTES: usize = 64 << 10;

thread_local! {
    static STARTED: Instant = Instant::now();
    static SKEW_S: Cell<i64> = const { Cell::new(0) };
}

/// The wall clock of this thread's nodes. It follows the simulated time.
struct TestClock;

impl TestClock {
    fn true_time() -> Duration {
        Duration::from_secs(1_700_000_000) + STARTED.with(Instant::elapsed)
    }

    fn set_skew(seconds: i64) {
        SKEW_S.set(seconds);
    }
}

impl WallClock for TestClock {
    fn since_epoch(&self) -> Duration {
        let true_us = TestClock::true_time().as_micros() as u64;
        Duration::from_micros(true_us.saturating_add_signed(SKEW_S.get() * 1_000_000))
    }
}

struct NoPeers;

impl Transport for NoPeers {
    fn connect(
        &self,
        _to: PeerAddress,
        _hello: Hello,
    ) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        Box::pin(std::future::pending())
    }
}

/// A one-node cluster that archives to `backup` in a temporary directory.
struct Cluster {
    node: Node,
    sink: Sink,
    backup: PathBuf,
}

impl Cluster {
    async fn start(id: u64, dir: &TempDir) -> Cluster {
        let node = start_node(new_disk(id), |_config| {}).await;
        let backup = dir.path().join("backup");
        let sink = Sink::new(backup.to_str().unwrap(), ClusterId(id), dir.path());
        Cluster { node, sink, backup }
    }

    /// Runs the archiver until `test` has finished.
    async fn archive(&self, test: impl Future<Output = ()>) {
        self.node.hold_log(Some(LogIndex(0)));
        Report::reset(&self.node, self.sink.location(), None);
        let stop = CancellationToken::new();
        let test = async {
            test.await;
            stop.cancel();
        };
        tokio::join!(run(self.node.clone(), &self.sink, &stop), test);
    }

    async fn put(&self, value: impl Into<Bytes>) {
        put(&self.node, value.into()).await;
    }

    /// Writes in small steps, between which the node can take snapshots and purge its log.
    async fn write(&self, bytes: usize) {
        for _ in 0..bytes / 8192 {
            self.put(vec![7; 8192]).await;
            sleep(Duration::from_millis(300)).await;
        }
    }

    async fn until(&self, condition: impl Fn(&ArchiveStatus) -> bool) -> ArchiveStatus {
        let deadline = deadline();
        loop {
            let status = self.node.archive_status().unwrap();
            if condition(&status) {
                return status;
            }
            assert!(Instant::now() < deadline, "{status:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn until_current(&self) -> ArchiveStatus {
        let applied = self.node.status().applied.unwrap().index.0;
        self.until(|it| it.is_restorable && it.error.is_none() && it.archived_index >= applied)
            .await
    }

    /// Makes the location unusable while `bytes` are written.
    async fn write_during_outage(&self, bytes: usize) {
        let moved = self.backup.with_extension("moved");
        std::fs::rename(&self.backup, &moved).unwrap();
        // An archiver that creates the directory again in between is displaced as well.
        while std::fs::write(&self.backup, "").is_err() {
            std::fs::remove_dir_all(&self.backup).unwrap();
        }
        self.write(bytes).await;
        let status = self.until(|status| status.error.is_some()).await;
        assert!(status.age_ms >= 5000, "{status:?}");
        std::fs::remove_file(&self.backup).unwrap();
        std::fs::rename(&moved, &self.backup).unwrap();
    }

    async fn catalog(&self) -> Catalog {
        self.sink.list().await.unwrap()
    }

    async fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for segment in self.catalog().await.segments() {
            let bytes = self.sink.get(ObjectName::Segment(segment.name), 0).await;
            entries.extend(decode_segment(&segment.name, bytes.unwrap()).unwrap());
        }
        entries
    }
}

fn new_disk(id: u64) -> Arc<MemoryDisk> {
    let disk = Arc::new(MemoryDisk::new());
    let identity = Identity::bootstrap(ClusterId(id), "test".to_owned(), Incarnation(7));
    identity.write(&*disk, Path::new("/data")).unwrap();
    disk
}

async fn start_node(disk: Arc<MemoryDisk>, configure: fn(&mut NodeConfig)) -> Node {
    let text = || "one".to_owned();
    let mut config = NodeConfig::new("/data".into(), text(), text(), text());
    config.segment_bytes = 1 << 18;
    config.snapshot_log_bytes_min = LOG_BYTES as u64;
    config.log_keep_entries_max = 0;
    configure(&mut config);
    let env = Env {
        transport: Arc::new(NoPeers),
        disk,
        executors: Arc::new(InlineExecutors),
        clock: Arc::new(TestClock),
        engine: Arc::new(MemorySource::new()),
        seed: 1,
        gate: None,
    };
    let node = Node::start(config, env, None).await.unwrap();
    wait_for_leadership(&node, true).await;
    node.caught_up(deadline()).await.unwrap();
    node
}

async fn put(node: &Node, value: Bytes) {
    let put = Put {
        key: "key".into(),
        value,
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let proposal = Proposal::new(Principal::Node, Command::Put(put));
    node.submit(proposal, deadline()).await.unwrap();
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_mins(1)
}

fn contains(entry: &Entry, text: &str) -> bool {
    String::from_utf8_lossy(&entry.payload).contains(text)
}

#[tokio::test(start_paused = true)]
async fn log_is_held_for_a_short_outage_and_purged_in_a_long_one() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let test = async {
        let archived = cluster.until_current().await.archived_index;
        cluster.write_during_outage(3 * LOG_BYTES).await;
        assert!(cluster.node.status().snapshot.unwrap().index.0 > archived);
        let status = cluster.until_current().await;
        assert_eq!(cluster.catalog().await.gaps(), []);
        assert_eq!(status.gap, None);

        cluster.write_during_outage(12 * LOG_BYTES).await;
        assert!(cluster.node.status().purged.unwrap().index.0 > status.archived_index);
        cluster.until_current().await;
        cluster.until(|status| status.gap.is_some()).await;
        assert_eq!(cluster.catalog().await.ranges().len(), 2);
    };
    cluster.archive(test).await;
}

#[tokio::test(start_paused = true)]
async fn trust_document_is_not_archived() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let test = async {
        cluster.until_current().await;
        let root = Principal::Node;
        let key = Bytes::from("private key");
        let replace = cluster.node.replace_trust(&root, 0, key, deadline());
        let (replaced, ()) = tokio::join!(replace, cluster.put("public value"));
        replaced.unwrap();
    };
    cluster.archive(test).await;
    let entries = cluster.entries().await;
    assert!(entries.iter().any(|it| contains(it, "public value")));
    assert!(!entries.iter().any(|it| contains(it, "private key")));
    assert_eq!(cluster.catalog().await.gaps(), []);
}

#[tokio::test(start_paused = true)]
async fn different_history_under_the_same_cluster_id_is_left_alone() {
    let dir = TempDir::new().unwrap();
    let original = Cluster::start(1, &dir).await;
    let test = async {
        original.until_current().await;
        original.put("original").await;
        original.until_current().await;
    };
    original.archive(test).await;
    let before = original.catalog().await;
    // The copy is first behind the archive, then ahead of it, and then has purged its log.
    let copy = Cluster::start(1, &dir).await;
    for bytes in [0, LOG_BYTES, 12 * LOG_BYTES] {
        copy.write(bytes).await;
        let test = async {
            let error = copy.until(|status| status.error.is_some()).await.error;
            assert!(error.unwrap().contains("different history"));
        };
        copy.archive(test).await;
        assert_eq!(copy.catalog().await, before);
    }
    let end = before.ranges()[0].last.index;
    assert!(copy.node.status().purged.unwrap().index > end);
    original.put("later").await;
    original.archive(original.until_current().map(drop)).await;
}

#[tokio::test(start_paused = true)]
async fn entry_keeps_its_logged_time_if_it_is_archived_late() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let node = &cluster.node;
    sleep(Duration::from_secs(10)).await;
    let written_us = TestClock::true_time().as_micros() as u64;
    cluster.put("value").await;
    let entries = node.read_committed(applied_index(node)).await.unwrap();
    let mut entry = entries.unwrap().remove(0);
    // A follower may append an entry after the others have committed it.
    sleep(Duration::from_millis(100)).await;
    entry.entry.id.leader.0 += 1;
    entry.appended_at = Some(Instant::now());
    assert!(entry_time(node, &entry, None).us <= written_us + 5000);
    entry.entry.id.leader = node.id();
    sleep(Duration::from_secs(10)).await;
    TestClock::set_skew(500);
    for appended_at in [None, Some(Instant::now())] {
        entry.appended_at = appended_at;
        let time = entry_time(node, &entry, None);
        assert!(
            time.is_exact && time.us.abs_diff(written_us) < 5000,
            "{time:?}"
        );
    }
    // The batch of an earlier release has only a lease time.
    entry.entry.payload = Bytes::from_static(&[1, 1, 2, 7, 0]);
    assert!(entry_time(node, &entry, None).is_exact);
    entry.appended_at = None;
    assert!(!entry_time(node, &entry, None).is_exact);
}

#[tokio::test(start_paused = true)]
async fn deleted_archive_is_replaced() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let test = async {
        cluster.until_current().await;
        std::fs::rename(&cluster.backup, dir.path().join("moved")).unwrap();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.catalog().await.ranges().len(), 1);
    };
    cluster.archive(test).await;
}

#[tokio::test]
async fn entry_is_dated_between_its_request_and_its_response() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let mut interval = (0, 0);
    let test = async {
        cluster.until(|status| status.archived_index > 0).await;
        let before = time_us(&cluster.node, Instant::now());
        cluster.put("dated").await;
        interval = (before, time_us(&cluster.node, Instant::now()));
        sleep(Duration::from_millis(300)).await;
    };
    cluster.archive(test).await;
    let entries = cluster.entries().await;
    let entry = entries.iter().find(|it| contains(it, "dated")).unwrap();
    // Each conversion reads two clocks, and the thread may be preempted in between.
    let range = interval.0 - 100_000..interval.1 + 100_000;
    assert!(range.contains(&entry.time_us), "{entry:?} in {range:?}");
}

#[tokio::test]
async fn snapshots_during_writes_are_not_reported_as_gaps() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(1, &dir).await;
    let node = &cluster.node;
    let root = Principal::Node;
    let set = node.set_option(&root, "backup-retention", Some("1s"), deadline());
    set.await.unwrap();
    let test = async {
        cluster.until_current().await;
        let first = cluster.catalog().await.snapshots()[0];
        let deadline = deadline();
        while cluster.catalog().await.snapshots().contains(&first) {
            cluster.put("value").await;
            sleep(Duration::from_millis(20)).await;
            assert_eq!(node.archive_status().unwrap().gap, None);
            assert!(
                Instant::now() < deadline,
                "the first snapshot never expired"
            );
        }
    };
    cluster.archive(test).await;
}

#[tokio::test]
async fn abandoned_uploads_are_removed_before_the_next_one_begins() {
    let dir = TempDir::new().unwrap();
    let cluster = ClusterId(1);
    let point = Point {
        index: LogIndex(1),
        revision: hstore_core::id::Revision(1),
        time_us: 1,
    };
    let name = ObjectName::Snapshot(SnapshotName { cluster, point });
    let sink = Sink::new(dir.path().to_str().unwrap(), cluster, dir.path());
    let temporary = |number: u32| dir.path().join(format!("{name}#{number}"));
    let begin = async || sink.begin_upload(name, 0).await.unwrap();
    let mut uploads = vec![begin().await, begin().await];
    // A concurrent cleanup would often finish first too.
    for _ in 0..200 {
        let file = std::fs::File::open(temporary(1)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        // An upload takes the lowest free number.
        uploads.push(begin().await);
        let exists = [1, 2, 3].map(|it| temporary(it).exists());
        assert_eq!(exists, [true, true, false]);
    }
}
