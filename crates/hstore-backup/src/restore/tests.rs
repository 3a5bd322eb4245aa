//! Restores and verifies archives whose segments and batches are laid out by the test.

use std::path::Path;

use bytes::Bytes;
use hstore_core::auth::{AuthCommand, Principal, TokenKey};
use hstore_core::codec::Batch;
use hstore_core::command::Put;
use hstore_core::id::{ClusterId, LeaseTime, LogId, LogIndex, Revision};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;
use hstore_core::proposal::{Command, Proposal};
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::data_dir::DataDirOptions;
use hstore_storage::os::OsDisk;
use hstore_storage::store::{InitialSnapshotWriter, NewCluster};
use hstore_term::CommandError;
use tempfile::TempDir;

use super::*;
use crate::format::{Entry, Point, SnapshotName, encode_segment};

const CLUSTER: ClusterId = ClusterId(7);
/// Entries with this skew have only an upper bound for their time.
const UNKNOWN_SKEW_US: u64 = 1000;

fn log_id(index: u64) -> LogId {
    LogId {
        index: LogIndex(index),
        ..LogId::default()
    }
}

fn write(path: &Path, bytes: &[u8]) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, bytes).unwrap();
}

/// Writes the snapshot of an empty store, and returns its name.
fn write_snapshot(root: &Path, index: u64) -> String {
    let cluster = NewCluster {
        cluster_id: CLUSTER,
        last: log_id(index),
        membership: Membership::default(),
    };
    let disk = std::sync::Arc::new(OsDisk::new());
    let machine = Machine::default()
        .into_new_cluster(3 * (index - 1), true)
        .unwrap();
    let writer = InitialSnapshotWriter::create(disk, root, &cluster, &machine);
    let (path, _header) = writer.unwrap().finish().unwrap();
    let point = Point {
        index: LogIndex(index),
        revision: machine.revision(),
        time_us: index * 10,
    };
    let cluster = CLUSTER;
    let name = SnapshotName { cluster, point }.to_string();
    write(&root.join(&name), &std::fs::read(path).unwrap());
    name
}

/// Writes a segment, and returns its name. From index 2 on, each entry puts three new keys, and
/// its time is ten times its index plus `skew_us`.
fn write_segment(root: &Path, (first, last): (u64, u64), skew_us: u64, value: &str) -> String {
    let entry = |index| {
        let put = |n| {
            Proposal::new(
                Principal::Nobody,
                Command::Put(Put {
                    key: format!("{index}/{n}").into(),
                    value: value.to_owned().into(),
                    lease: 0,
                    prev_kv: false,
                    ignore_value: false,
                    ignore_lease: false,
                }),
            )
            .encode()
        };
        let batch = Batch {
            time: LeaseTime(index),
            proposals: (0..3).map(put).collect(),
        };
        Entry {
            id: log_id(index),
            time_us: index * 10 + skew_us,
            is_time_exact: skew_us != UNKNOWN_SKEW_US,
            // The version and the kind of a batch entry.
            payload: Bytes::from([&[1, 1], &batch.encode()[..]].concat()),
        }
    };
    let entries: Vec<Entry> = (first..=last).map(entry).collect();
    let revision = Revision(1 + 3 * (last as i64 - 1));
    let (name, bytes) = encode_segment(CLUSTER, revision, &entries).unwrap();
    write(&root.join(name.to_string()), &bytes);
    name.to_string()
}

async fn open(root: &Path) -> Archive {
    Archive::open(root.to_str().unwrap()).await.unwrap()
}

async fn restore(archive: &Archive, point: RestorePoint) -> Result<Restored, CommandError> {
    restore_to(&TempDir::new().unwrap(), archive, point).await
}

pub(crate) async fn restore_to(
    data: &TempDir,
    archive: &Archive,
    point: RestorePoint,
) -> Result<Restored, CommandError> {
    let options = DataDirOptions {
        data: Some(data.path().to_owned()),
        name: Some("n1".to_owned()),
        cluster: None,
    };
    let builder = DataDirBuilder::create(&options, "restore", "")?;
    let plan = Plan::new(archive, archive.catalogs(), None, point)?;
    let restorer = Restorer::new(&builder, 0, false);
    restorer.restore_archive(archive, plan).await
}

#[tokio::test]
async fn time_is_rejected_if_the_clock_was_set_back_or_times_are_unknown() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    write_segment(root.path(), (2, 2), 0, "v");
    write_segment(root.path(), (3, 3), 500, "v");
    write_segment(root.path(), (4, 4), 0, "v");
    write_segment(root.path(), (5, 5), UNKNOWN_SKEW_US, "v");
    let archive = open(root.path()).await;
    let at = async |time_us| restore(&archive, RestorePoint::Time(time_us)).await;
    assert_eq!(at(39).await.unwrap().revision, Revision(4));
    for (time_us, reason) in [
        (40, "the clock was set back after revision 4"),
        (900, "the times are not known after revision 10"),
    ] {
        let error = at(time_us).await.unwrap_err();
        assert!(error.message().ends_with(reason), "{error}");
    }
}

#[tokio::test]
async fn points_within_batches_and_overlapping_segments_are_exact() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    write_segment(root.path(), (2, 4), 0, "v");
    // The second leader's times for the repeated entries are later.
    write_segment(root.path(), (3, 6), 4, "v");
    let archive = open(root.path()).await;
    assert_eq!(verify(&archive).await, []);
    for (point, revision) in [
        (RestorePoint::Revision(Revision(1)), 1),
        (RestorePoint::Revision(Revision(6)), 6),
        (RestorePoint::Revision(Revision(11)), 11),
        (RestorePoint::Time(39), 7),
        (RestorePoint::Time(40), 10),
        (RestorePoint::Time(54), 13),
        (RestorePoint::Latest, 16),
    ] {
        let restored = restore(&archive, point).await.unwrap();
        let expected = (Revision(revision), revision.unsigned_abs() - 1);
        assert_eq!((restored.revision, restored.keys), expected, "{point}");
    }
}

#[tokio::test]
async fn overlapping_segments_that_disagree_are_reported() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    let first = write_segment(root.path(), (2, 4), 0, "one");
    let second = write_segment(root.path(), (4, 6), 0, "two");
    let problems = verify(&open(root.path()).await).await;
    assert_eq!(problems.len(), 1);
    let message = problems[0].message();
    assert!(message.contains(&first) && message.contains(&second));
    assert!(message.ends_with("disagree about log entry 4"), "{message}");
}

#[tokio::test]
async fn only_expired_objects_may_disappear_during_verification() {
    let root = TempDir::new().unwrap();
    let remove = |name: &str| std::fs::remove_file(root.path().join(name)).unwrap();
    let expired = [
        write_snapshot(root.path(), 1),
        write_segment(root.path(), (2, 4), 0, "v"),
    ];
    write_snapshot(root.path(), 4);
    let needed = write_segment(root.path(), (5, 6), 0, "v");
    let archive = open(root.path()).await;
    for name in expired {
        remove(&name);
    }
    assert_eq!(verify(&archive).await, []);
    remove(&needed);
    assert!(verify(&archive).await[0].message().contains(&needed));
}

#[tokio::test]
async fn two_histories_without_state_hashes_restore_only_before_they_part() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    write_segment(root.path(), (2, 5), 0, "one");
    // The replay has no use for this segment, but would continue with the next.
    write_segment(root.path(), (4, 5), 0, "two");
    write_segment(root.path(), (6, 6), 0, "two");
    for hint in ["--to-revision 7", "an earlier point"] {
        let archive = open(root.path()).await;
        let error = restore(&archive, RestorePoint::Latest).await.unwrap_err();
        assert!(error.message().ends_with("about log entry 4"), "{error}");
        assert!(error.hint_text().unwrap().ends_with(hint), "{error:?}");
        let at = |revision| restore(&archive, RestorePoint::Revision(Revision(revision)));
        assert_eq!(at(7).await.unwrap().keys, 6);
        at(8).await.unwrap_err();
        write_snapshot(root.path(), 5);
    }
}

#[tokio::test]
async fn snapshot_that_the_log_does_not_lead_to_is_reported() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    write_segment(root.path(), (2, 4), 0, "v");
    let empty = write_snapshot(root.path(), 3);
    let problems = verify(&open(root.path()).await).await;
    assert_eq!(problems.len(), 1);
    assert!(problems[0].message().contains(&empty));
}

#[tokio::test]
async fn entry_with_and_without_its_signing_key_is_no_conflict() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    let key = TokenKey([7; 32]);
    for (time_us, key) in [(20, key), (21, key.for_backup())] {
        let command = Command::Auth(AuthCommand::Enable { key });
        let batch = Batch {
            time: LeaseTime(2),
            proposals: vec![Proposal::new(Principal::Node, command).encode()],
        };
        let entry = Entry {
            id: log_id(2),
            time_us,
            is_time_exact: true,
            payload: Bytes::from([&[1, 1], &batch.encode()[..]].concat()),
        };
        let (name, bytes) = encode_segment(CLUSTER, Revision(1), &[entry]).unwrap();
        write(&root.path().join(name.to_string()), &bytes);
    }
    assert_eq!(verify(&open(root.path()).await).await, []);
}
