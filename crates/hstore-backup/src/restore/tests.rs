//! Restores and verifies archives whose segments and batches are laid out by the test.

use std::path::Path;

use bytes::Bytes;
use hstore_core::auth::{AuthCommand, Principal, TokenKey};
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Proposal, Put};
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LeaseTime, LogId, LogIndex, Revision};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::data_dir::DataDirOptions;
use hstore_storage::os::OsDisk;
use hstore_storage::store::{InitialSnapshotWriter, NewCluster};
use tempfile::TempDir;

use super::*;
use crate::format::{Entry, Head, Point, SnapshotName, encode_segment};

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
    write_snapshot_at(root, index, index * 10)
}

fn write_snapshot_at(root: &Path, index: u64, time_us: u64) -> String {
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
        time_us,
    };
    let cluster = CLUSTER;
    let name = SnapshotName { cluster, point }.to_string();
    write(&root.join(&name), &std::fs::read(path).unwrap());
    name
}

/// Writes a segment, and returns its name. From index 2 on, each entry puts three new keys, and
/// its time is ten times its index plus `skew_us`.
fn write_segment(root: &Path, (first, last): (u64, u64), skew_us: u64, value: &str) -> String {
    let entry = |index| Entry {
        time_us: index * 10 + skew_us,
        is_time_exact: skew_us != UNKNOWN_SKEW_US,
        ..entry(index, LeaseTime(index), value)
    };
    write_entries(root, &(first..=last).map(entry).collect::<Vec<_>>())
}

fn entry(index: u64, time: LeaseTime, value: &str) -> Entry {
    let put = |n| {
        let put = Put {
            key: format!("{index}/{n}").into(),
            value: value.to_owned().into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        Proposal::new(Principal::Anonymous, Command::Put(put)).encode()
    };
    let proposals = (0..3).map(put).collect();
    let batch = Batch { time, proposals };
    Entry {
        id: log_id(index),
        time_us: 0,
        is_time_exact: true,
        // The version and the kind of a batch entry.
        payload: Bytes::from([&[1, 1], &batch.encode()[..]].concat()),
    }
}

fn write_entries(root: &Path, entries: &[Entry]) -> String {
    let last = entries.last().unwrap().id.index.0;
    let revision = Revision(1 + 3 * (last as i64 - 1));
    let (name, bytes) = encode_segment(CLUSTER, revision, entries).unwrap();
    write(&root.join(name.to_string()), &bytes);
    name.to_string()
}

async fn open(root: &Path) -> Archive {
    Archive::open(root.to_str().unwrap()).await.unwrap()
}

async fn restore(archive: &Archive, point: RestorePoint) -> Result<Restored, CodedError> {
    restore_to(&TempDir::new().unwrap(), archive, point).await
}

pub(crate) async fn restore_to(
    data: &TempDir,
    archive: &Archive,
    point: RestorePoint,
) -> Result<Restored, CodedError> {
    let options = DataDirOptions {
        data: Some(data.path().to_owned()),
        name: Some("n1".to_owned()),
        cluster: None,
    };
    let builder = DataDirBuilder::create(&options, "restore", "")?;
    let plan = Plan::new(archive, archive.catalogs(), None, point)?;
    let restorer = Restorer {
        builder: &builder,
        bump_revision: Some(0),
        mark_compacted: false,
        users: Some(super::UserChoice::Then),
        root_password: None,
    };
    restorer.restore_archive(archive, plan).await
}

#[tokio::test]
async fn time_is_rejected_if_the_times_are_unknown() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    write_segment(root.path(), (2, 4), 0, "v");
    write_segment(root.path(), (5, 5), UNKNOWN_SKEW_US, "v");
    let archive = open(root.path()).await;
    let at = async |time_us| restore(&archive, RestorePoint::Time(time_us)).await;
    assert_eq!(at(39).await.unwrap().revision, Revision(7));
    assert_eq!(at(1050).await.unwrap().revision, Revision(13));
    let error = at(900).await.unwrap_err();
    assert!(error.message.ends_with("revisions 10 to 13"), "{error}");
}

/// The segment that passes the time ends with a new leader's blank entry.
#[tokio::test]
async fn time_during_an_election_selects_the_last_write_before_it() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    let batch = |index| Entry {
        time_us: index * 10,
        ..entry(index, LeaseTime(index), "v")
    };
    let blank = Entry {
        id: log_id(4),
        time_us: 40,
        is_time_exact: true,
        payload: Bytes::from_static(&[1, 0]),
    };
    let entries = [batch(2), batch(3), blank];
    let (name, bytes) = encode_segment(CLUSTER, Revision(7), &entries).unwrap();
    write(&root.path().join(name.to_string()), &bytes);
    for first in [5, 8, 11] {
        write_segment(root.path(), (first, first + 2), 0, "v");
    }
    let restored = restore(&open(root.path()).await, RestorePoint::Time(35)).await;
    assert_eq!(restored.unwrap().revision, Revision(7));
}

/// Release 0.4.0 dated the entries that a follower received late by their arrival.
#[tokio::test]
async fn entry_is_no_newer_than_its_logged_time() {
    let root = TempDir::new().unwrap();
    write_snapshot(root.path(), 1);
    let late = |index: u8| {
        let entry = entry(index.into(), LeaseTime(index.into()), "v");
        let stamped = [&[1, 1, 3, 10 * index], &entry.payload[3..]].concat();
        Entry {
            time_us: 150_000,
            payload: stamped.into(),
            ..entry
        }
    };
    write_entries(root.path(), &[2, 3, 4].map(late));
    let restored = restore(&open(root.path()).await, RestorePoint::Time(35_000)).await;
    assert_eq!(restored.unwrap().revision, Revision(7));
}

/// Entries are 100 s apart, and each has a segment. A leader of an earlier release dated entries
/// 20 and 21 by a wrong clock, and added a snapshot. With a small skew, the names still ascend.
#[tokio::test]
async fn log_order_decides_in_an_archive_with_a_wrong_leader() {
    const SECOND_US: i64 = 1_000_000;
    let time_us = |seconds: i64| ((1_700_000_000 + seconds) * SECOND_US).unsigned_abs();
    for (skew_s, term_of_wrong) in [(-18_000, 2), (-60, 2), (-60, 1), (60, 2), (63_000_000, 1)] {
        let root = TempDir::new().unwrap();
        write_snapshot_at(root.path(), 1, time_us(100));
        for index in 2..=40 {
            let (term, skew_s) = match index {
                ..20 => (1, 0),
                20 | 21 => (term_of_wrong, skew_s),
                _ => (2 * term_of_wrong - 1, 0),
            };
            let mut entry = entry(index, LeaseTime(index * 100_000), "v");
            entry.id.term.0 = term;
            entry.time_us = time_us(index.cast_signed() * 100 + skew_s);
            write_entries(root.path(), &[entry]);
        }
        write_snapshot_at(root.path(), 21, time_us(2100 + skew_s));
        let archive = open(root.path()).await;
        let at = async |seconds| restore(&archive, RestorePoint::Time(time_us(seconds))).await;
        for (seconds, index) in [(550, 5), (3050, 30), (2030, 20), (2070, 20), (1970, 19)] {
            let is_near = (19..=21).contains(&index);
            match at(seconds).await {
                Ok(restored) => {
                    assert_eq!(restored.revision.0, 3 * index - 2, "{skew_s} {seconds}");
                }
                Err(error) => assert!(
                    is_near && error.message.contains("the candidates are"),
                    "{skew_s} {seconds}: {error}"
                ),
            }
        }
    }
}

#[tokio::test]
async fn latest_state_is_that_of_a_successor_unless_the_original_has_run_since() {
    let several = Err(ErrorCode::SeveralClusters);
    for (head, expected) in [("@900", Ok(ClusterId(8))), ("@800", several), ("", several)] {
        // The dates of the two archives have no effect.
        for begins_us in [5, 5000] {
            let root = TempDir::new().unwrap();
            write_snapshot(root.path(), 1);
            let cluster = CLUSTER;
            let index = LogIndex(1);
            let revision = Revision(1);
            let point = Point {
                index,
                revision,
                time_us: 900,
            };
            let original = Head { cluster, point };
            write(
                &root.path().join(original.name().to_string()),
                &original.encode(),
            );
            let name = format!("{}/snapshots/{:020}-r9-t{begins_us}.snap", ClusterId(8), 4);
            write(&root.path().join(name), b"unread");
            let marker = root.path().join(crate::lineage::marker(ClusterId(8)));
            write(&marker, format!("{CLUSTER}{head}").as_bytes());
            let archive = open(root.path()).await;
            let plan = Plan::new(&archive, archive.catalogs(), None, RestorePoint::Latest);
            assert_eq!(
                plan.map(|it| it.catalog.cluster()).map_err(|it| it.code),
                expected
            );
        }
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
    let message = &problems[0].message;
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
    assert!(verify(&archive).await[0].message.contains(&needed));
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
        assert!(error.message.ends_with("about log entry 4"), "{error}");
        assert!(error.hint.as_deref().unwrap().ends_with(hint), "{error:?}");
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
    assert!(problems[0].message.contains(&empty));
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
