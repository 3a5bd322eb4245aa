//! Tests with constructed data directories, for states that are hard to get from etcd itself.
#![allow(clippy::unwrap_used, reason = "tests")]

mod etcd;
mod workload;

use std::fs;
use std::path::PathBuf;

use hstore_core::record::Record;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{self as pb, AlarmType};
use prost::Message;
use serde_json::json;
use tempfile::TempDir;

use self::workload::{alarm, put, txn};
use super::wire::{self, Caller, LogId, Operation};
use crate::tests::{Buckets, contents, convert, puts};
use crate::{Error, EtcdDirectory, EtcdSnapshot, schema};

/// Builds a WAL segment.
#[derive(Clone, Default)]
struct Segment {
    bytes: Vec<u8>,
    crc: u32,
    last: LogId,
}

impl Segment {
    /// Returns a log in which entry 1 adds the member, and term 2 follows.
    fn new(member_id: u64) -> Segment {
        let segment = Segment::default()
            .next(member_id)
            .snapshot(0, 0)
            .after(0, 1);
        segment.change(wire::ADD_VOTER, member_id, "a").after(1, 2)
    }

    fn next(&self, member_id: u64) -> Segment {
        let bytes = Vec::new();
        let cluster_id = 9;
        let segment = Segment { bytes, ..*self }.record(wire::RECORD_CRC, &());
        segment.record(
            wire::RECORD_IDENTITY,
            &wire::Identity {
                member_id,
                cluster_id,
            },
        )
    }

    fn record(mut self, kind: i32, message: &impl Message) -> Segment {
        let data: bytes::Bytes = message.encode_to_vec().into();
        let crc = crc32c::crc32c_append(self.crc, &data);
        let record = wire::Record { kind, crc, data }.encode_to_vec();
        self.bytes
            .extend(super::wal::length_word(record.len() as u64).to_le_bytes());
        self.bytes.extend(record);
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        Segment { crc, ..self }
    }

    /// Continues after `index` in `term`.
    fn after(mut self, index: u64, term: u64) -> Segment {
        self.last = LogId { index, term };
        self
    }

    fn snapshot(self, index: u64, term: u64) -> Segment {
        self.record(wire::RECORD_SNAPSHOT, &LogId { index, term })
    }

    fn commit(self, commit: u64) -> Segment {
        let term = self.last.term;
        self.record(wire::RECORD_HARD_STATE, &wire::HardState { term, commit })
    }

    fn entry(mut self, kind: i32, message: &impl Message) -> Segment {
        self.last.index += 1;
        let LogId { index, term } = self.last;
        let data = message.encode_to_vec().into();
        self.record(
            wire::RECORD_ENTRY,
            &wire::Entry {
                kind,
                term,
                index,
                data,
            },
        )
    }

    fn request(self, operation: Operation) -> Segment {
        let caller = Caller::default();
        let operation = Some(operation);
        self.entry(wire::ENTRY_NORMAL, &wire::Request { caller, operation })
    }

    fn put(self, key: &str) -> Segment {
        self.request(Operation::Put(put(key, "v")))
    }

    /// An empty `url` promotes the member.
    fn change(self, kind: i32, member_id: u64, url: &str) -> Segment {
        let is_learner = kind == wire::ADD_LEARNER;
        let json = json!({"peerURLs": [url], "isLearner": is_learner, "isPromote": url.is_empty()});
        let member_json = json.to_string().into();
        self.entry(
            wire::ENTRY_CONF_CHANGE,
            &wire::ConfChange {
                kind,
                member_id,
                member_json,
            },
        )
    }
}

/// Returns an empty database of member 1.
fn database(version: &str, index: u64, term: u64) -> Buckets {
    applied(Buckets::new(&[]), index, term).with(
        schema::CLUSTER,
        schema::CLUSTER_VERSION,
        version.into(),
    )
}

fn applied(buckets: Buckets, index: u64, term: u64) -> Buckets {
    buckets
        .with(schema::MEMBERS, "1", br#"{"name":"stored"}"#.into())
        .with(
            schema::META,
            schema::APPLIED_INDEX,
            index.to_be_bytes().into(),
        )
        .with(
            schema::META,
            schema::APPLIED_TERM,
            term.to_be_bytes().into(),
        )
}

struct Dir(TempDir);

impl Dir {
    fn new(segment: &Segment) -> Dir {
        Dir(TempDir::new().unwrap())
            .db(&database("3.5.0", 1, 1))
            .wal(0, &segment.bytes)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("member").join(name)
    }

    fn with(self, name: &str, bytes: &[u8]) -> Dir {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // Some file systems flush a file that is overwritten.
        let _absent = fs::remove_file(&path);
        fs::write(path, bytes).unwrap();
        self
    }

    fn db(self, buckets: &Buckets) -> Dir {
        self.with("snap/db", &buckets.encode())
    }

    fn wal(self, sequence: u64, bytes: &[u8]) -> Dir {
        self.with(&format!("wal/{sequence:016x}-{sequence:016x}.wal"), bytes)
    }

    fn open(&self) -> Result<EtcdDirectory, Error> {
        EtcdDirectory::open(self.0.path(), None, &mut |_| ())
    }

    fn replay(&self) -> Result<EtcdSnapshot, Error> {
        Ok(self.open()?.replay(0, None, &mut |_| ())?.0)
    }

    fn checksums(&self) -> crate::Checksums {
        self.open().unwrap().replay(0, None, &mut |_| ()).unwrap().1
    }

    fn keys(&self) -> String {
        keys(&self.replay().unwrap())
    }

    #[track_caller]
    fn assert_refused(&self, reason: &str) {
        let message = self.replay().err().expect(reason).to_string();
        assert!(
            message.contains(reason) && message.contains("; "),
            "{message}"
        );
    }
}

fn records(snapshot: &EtcdSnapshot) -> Vec<Record> {
    contents(&convert(snapshot, 0)).1
}

/// Concatenates the keys of all records.
fn keys(snapshot: &EtcdSnapshot) -> String {
    String::from_utf8(
        records(snapshot)
            .into_iter()
            .flat_map(|record| record.key)
            .collect(),
    )
    .unwrap()
}

/// The snapshot at index 3 in term 3.
const SNAP: &str = "snap/0000000000000003-0000000000000003.snap";

/// Returns a `.snap` file whose v2 store has one node.
fn snap(path: &str) -> Vec<u8> {
    let nest = |node, name: &str| json!({"Children": {name: node}});
    let root = path.rsplit('/').fold(json!({"Value": "{}"}), nest);
    let snapshot = wire::Snapshot {
        v2_store_json: json!({"Root": root}).to_string().into(),
        ..Default::default()
    };
    let data: bytes::Bytes = snapshot.encode_to_vec().into();
    let crc = crc32c::crc32c(&data);
    wire::SnapFile { crc, data }.encode_to_vec()
}

#[test]
fn overwritten_entries_are_dropped_and_uncommitted_ones_applied() {
    let first = Segment::new(1).put("a").commit(2).put("x").put("y");
    let dir = Dir::new(&first).wal(1, &first.next(1).after(2, 3).put("b").bytes);
    let s = dir.open().unwrap().summary;
    assert_eq!((s.last_term, s.last_index, s.commit_index), (3, 3, 2));
    assert_eq!(dir.keys(), "ab");
    // The overwriting entry may itself be part of a snapshot.
    let dir = Dir::new(&first.after(2, 3).put("b").commit(3).snapshot(3, 3));
    let dir = dir.with(SNAP, &snap("0/members/1/raftAttributes"));
    assert_eq!(dir.db(&database("3.5.0", 3, 3)).keys(), "");
}

#[test]
fn received_snapshot_takes_effect_once_it_is_committed() {
    let old = Segment::new(1).put("x").put("y").put("z");
    let uncommitted = old.clone().snapshot(3, 3);
    let file = snap("0/members/1/raftAttributes");
    for segment in [&old.commit(3), &uncommitted] {
        assert_eq!(Dir::new(segment).with(SNAP, &file).keys(), "xyz");
    }
    let dir = Dir::new(&uncommitted.commit(3)).with(SNAP, &file);
    dir.assert_refused("older than the snapshot");
    let received = applied(Buckets::new(&puts(1, 1)), 3, 3).encode();
    let mut dir = dir.with("snap/0000000000000003.snap.db", &received);
    assert_eq!(dir.keys(), "key-2");
    // Without the `.snap` file, the superseded entries must not come back.
    for offset in 0..file.len() {
        let mut mutated = file.clone();
        mutated[offset] ^= 1;
        for bytes in [&mutated, &file[..offset]] {
            dir = dir.with(SNAP, bytes);
            dir.assert_refused("matches no .snap file");
        }
    }
}

#[test]
fn only_the_last_segment_may_be_torn() {
    let whole = Segment::new(1).put("a");
    let long = whole.clone().put(&"b".repeat(2000)).bytes;
    let mut blank = long.clone();
    blank[1024..1536].fill(0);
    let mut misaligned = blank.clone();
    misaligned[whole.bytes.len()] ^= 1;
    Dir::new(&whole)
        .wal(0, &misaligned)
        .assert_refused("invalid record length");
    for bytes in [&blank, &long[..1024]] {
        let dir = Dir::new(&whole).wal(0, bytes);
        assert_eq!(dir.keys(), "a");
        assert!(dir.replay().unwrap().warnings[0].contains("after entry 2"));
        dir.wal(1, &whole.next(1).bytes)
            .assert_refused("incomplete");
    }
}

#[test]
fn inconsistent_files_are_refused() {
    let log = || Segment::new(1).put("a");
    for (sequence, second, reason) in [
        (2, log().next(1), "file is missing"),
        (1, log().put("b").next(1), "CRC mismatch"),
        (1, log().next(2), "another member"),
        (1, Segment::default(), "no header"),
        (1, log().next(1).after(3, 2).put("b"), "gap in the log"),
        (1, log().next(1).commit(3), "ends at entry 2"),
        (1, log().next(1).record(6, &()), "unknown record"),
    ] {
        Dir::new(&log())
            .wal(sequence, &second.bytes)
            .assert_refused(reason);
    }
    for (buckets, reason) in [
        (database("3.5.0", 3, 2), "ends at entry 2"),
        (database("3.5.0", 2, 7), "another member"),
        (database("3.8.0", 1, 1), "from etcd 3.8"),
    ] {
        Dir::new(&log()).db(&buckets).assert_refused(reason);
    }
    let dir = Dir::new(&Segment::new(2));
    dir.assert_refused("another member");
    for (name, reason) in [("wal", "--wal-dir"), ("snap", "database is missing")] {
        fs::remove_dir_all(dir.path(name)).unwrap();
        dir.assert_refused(reason);
    }
}

#[test]
fn unconvertible_contents_are_refused() {
    let log = || Segment::new(1);
    let v2 = |method: &'static str| wire::ClusterRequest {
        method: method.into(),
        path: "/1/key".into(),
        ..Default::default()
    };
    for (segment, reason) in [
        (log().entry(0, &v2("POST")), "v2 API"),
        (log().entry(0, &v2("OTHER")), "entry 2 has an unknown"),
        (log().entry(0, &wire::Request::default()), "unknown"),
        (log().entry(2, &()), "unknown"),
        (log().change(4, 2, "b"), "unknown"),
        (log().put(""), "invalid request"),
        (log().request(alarm(AlarmType::Corrupt, true)), "CORRUPT"),
    ] {
        Dir::new(&segment).assert_refused(reason);
    }
    let position = [&(i64::MAX - 1).to_be_bytes()[..], b"_", &[0; 8]].concat();
    let full = database("3.5.0", 1, 1).with(schema::META, schema::COMPACTION_KEYS[0], position);
    Dir::new(&log().put("a"))
        .db(&full)
        .assert_refused("overflows");
    let dir = Dir::new(&log().snapshot(3, 3).commit(3)).with(SNAP, &snap("1/key"));
    dir.assert_refused("v2 API");
    fs::File::create(dir.path(SNAP))
        .unwrap()
        .set_len(super::SNAP_BYTES_MAX + 1)
        .unwrap();
    dir.assert_refused("v2 API");
}

#[test]
fn damaged_wal_is_refused_or_yields_a_prefix() {
    let segment = Segment::new(1).put("a").put("b").commit(3).put("c");
    let mut dir = Dir::new(&segment);
    for offset in 0..segment.bytes.len() {
        dir = dir.wal(0, &segment.bytes[..offset]);
        assert!(
            dir.replay()
                .ok()
                .is_none_or(|s| "abc".starts_with(&keys(&s)))
        );
        for mask in [1, 2, 0x80] {
            let mut bytes = segment.bytes.clone();
            bytes[offset] ^= mask;
            dir = dir.wal(0, &bytes);
            if let Ok(snapshot) = dir.replay() {
                // A plausible length beyond the end of the file looks like a torn write.
                let keys = keys(&snapshot);
                let is_torn = !snapshot.warnings.is_empty();
                let is_prefix = is_torn && offset % 8 < 4 && "abc".starts_with(&keys);
                assert!(keys == "abc" || is_prefix, "byte {offset} ^ {mask}: {keys}");
            }
        }
    }
}

#[test]
fn damaged_database_causes_no_panic() {
    let mut dir = Dir::new(&Segment::new(1).put("key-2"));
    let mut file = applied(Buckets::new(&puts(1, 1)), 1, 1).encode();
    for offset in (0..file.len()).filter(|offset| offset % 4096 < 96) {
        file[offset] ^= 0x80;
        dir = dir.with("snap/db", &file);
        assert!(dir.replay().ok().is_none_or(|s| s.contents.records == 2));
        file[offset] ^= 0x80;
    }
}

#[test]
fn summary_lists_pending_changes_except_rejected_ones() {
    let segment = Segment::new(1)
        .change(wire::ADD_LEARNER, 2, "b")
        .commit(2)
        .change(wire::ADD_LEARNER, 3, "second learner")
        .change(wire::ADD_VOTER, 4, "b")
        .change(wire::ADD_VOTER, 2, "")
        .change(wire::REMOVE_MEMBER, 2, "b")
        .change(wire::ADD_VOTER, 2, "removed");
    for (version, name, pending) in [("3.5.0", "", &[5, 6][..]), ("3.6.0", "stored", &[3, 5, 6])] {
        let s = Dir::new(&segment)
            .db(&database(version, 1, 1))
            .open()
            .unwrap()
            .summary;
        let members = s.members.iter().map(|m| (m.name.as_str(), m.is_learner));
        assert!(members.eq([(name, false), ("", true)]), "{s:?}");
        assert!(
            s.pending_changes.iter().map(|c| &c.index).eq(pending),
            "{s:?}"
        );
    }
}

#[test]
fn name_and_version_are_read_from_v3_requests() {
    let version = wire::Wrapper {
        value: "3.7.0".into(),
    };
    let published = wire::Published {
        name: "new".into(),
        client_urls: vec!["http://a:1".into()],
    };
    let request = wire::ClusterRequest {
        version: Some(version),
        attributes: Some(wire::Attributes {
            member_id: 1,
            published,
        }),
        ..Default::default()
    };
    let dir = Dir::new(&Segment::new(1).entry(0, &request).commit(2));
    let s = dir.open().unwrap().summary;
    assert_eq!(
        (&*s.members[0].name, s.cluster_version),
        ("new", Some((3, 7)))
    );
    assert_eq!(s.members[0].client_urls, ["http://a:1"]);
}

#[test]
fn rules_follow_the_cluster_version() {
    let write = |key| Op::RequestPut(put(key, "v"));
    let future = Op::RequestRange(pb::RangeRequest {
        revision: 99,
        ..Default::default()
    });
    let segment = Segment::new(1)
        .request(Operation::Txn(txn([future, write("a")])))
        .request(alarm(AlarmType::Nospace, true))
        .request(alarm(AlarmType::Corrupt, true))
        .request(alarm(AlarmType::Corrupt, false))
        .put("c");
    for (version, keys) in [("3.5.0", "ac"), ("3.6.0", "a"), ("3.7.0", "")] {
        assert_eq!(Dir::new(&segment).db(&database(version, 1, 1)).keys(), keys);
    }
}

#[test]
fn entry_that_depends_on_the_patch_release_is_refused() {
    let nested = || Operation::Txn(txn([Op::RequestTxn(txn([Op::RequestPut(put("a", "v"))]))]));
    let full = Segment::new(1)
        .request(alarm(AlarmType::Nospace, true))
        .request(nested());
    Dir::new(&full).assert_refused("entry 3, a transaction that some patch releases");
    assert_eq!(Dir::new(&full).db(&database("3.4.0", 1, 1)).keys(), "a");

    let secured =
        |segment, version| Dir::new(&segment).db(&database(version, 1, 1).with_auth(None));
    let denied = Segment::new(1).request(nested());
    secured(denied.clone(), "3.6.0").assert_refused("some patch releases");
    assert_eq!(secured(denied, "3.7.0").keys(), "");
    let flat = Operation::Txn(txn([Op::RequestPut(put("a", "v"))]));
    assert_eq!(secured(Segment::new(1).request(flat), "3.5.0").keys(), "");
}

#[test]
fn members_are_compared_at_a_committed_revision_that_both_have() {
    let member = |keys: &str, commit| {
        let write = |log: Segment, key| match key {
            '-' => log.entry(wire::ENTRY_NORMAL, &()),
            key => log.put(&key.to_string()),
        };
        Dir::new(&keys.chars().fold(Segment::new(1), write).commit(commit)).checksums()
    };
    let own = member("abac", 5);
    for (keys, commit, is_same) in [
        ("ab", 3, true),
        ("abx", 3, true),
        ("abx", 4, false),
        ("aba-", 5, false),
        ("abacd", 6, true),
        ("xbacd", 6, false),
    ] {
        assert_eq!(
            own.matches(&member(keys, commit).fingerprint()),
            Some(is_same),
            "{keys}"
        );
    }
    let with_root = Dir::new(&Segment::new(1)).db(&database("3.5.0", 1, 1).with_auth(None));
    assert_eq!(
        own.matches(&with_root.checksums().fingerprint()),
        Some(false)
    );
    let mut compacted = member("abac", 5);
    compacted.compacted = 4;
    assert_eq!(
        compacted.matches(&member("aba", 4).fingerprint()),
        Some(true)
    );
    assert_eq!(compacted.matches(&member("ab", 3).fingerprint()), None);
}

#[test]
fn leases_and_users_are_compared_unless_a_later_entry_changes_them() {
    let member = |items: &str, commit| {
        let add = |log: Segment, item: char| {
            log.request(match item.to_digit(10) {
                Some(id) => Operation::LeaseGrant(pb::LeaseGrantRequest {
                    id: id.into(),
                    ttl: 9,
                }),
                None => Operation::UserAdd(pb::AuthUserAddRequest {
                    name: item.into(),
                    ..Default::default()
                }),
            })
        };
        Dir::new(&items.chars().fold(Segment::new(1), add).commit(commit)).checksums()
    };
    let own = member("1a2b", 5);
    for (items, commit, is_same) in [
        ("1a", 3, true),
        ("1a3c", 3, true),
        ("3a", 3, false),
        ("1c", 3, false),
    ] {
        let other = member(items, commit);
        assert_eq!(own.matches(&other.fingerprint()), Some(is_same), "{items}");
        assert_eq!(other.matches(&own.fingerprint()), Some(is_same), "{items}");
    }
}

#[test]
fn replay_finds_the_stored_keys_that_the_log_refers_to() {
    let mut stored = puts(7, 1);
    for (record, key) in stored.iter_mut().zip(["a", "b", "c", "d", "d", "e", "f"]) {
        record.key = key.into();
    }
    (stored[2].meta.lease, stored[3].meta.lease) = (5, 5);
    let delete = |key: &'static str, end: &'static str| pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    };
    let mut if_absent = txn([Op::RequestPut(put("x", ""))]);
    if_absent.compare.push(pb::Compare {
        key: "a".into(),
        ..Default::default()
    });
    if_absent.failure = txn([Op::RequestDeleteRange(delete("b", ""))]).success;
    let segment = Segment::new(1)
        .request(Operation::Txn(if_absent))
        .request(Operation::LeaseRevoke(pb::LeaseRevokeRequest { id: 5 }))
        .request(Operation::DeleteRange(delete("e", "z")));
    let buckets = applied(Buckets::new(&stored).with_lease(5, 60, 0), 1, 1);
    assert_eq!(Dir::new(&segment).db(&buckets).keys(), "abcddefbcef");
}

#[test]
fn lease_checkpoint_is_applied() {
    let id = 1;
    let ttl = 60;
    let remaining_ttl = 10;
    let leases = vec![wire::Checkpoint { id, remaining_ttl }];
    let segment = Segment::new(1)
        .request(Operation::LeaseGrant(pb::LeaseGrantRequest { ttl, id }))
        .request(Operation::LeaseCheckpoint(wire::Checkpoints { leases }));
    assert_eq!(
        Dir::new(&segment).replay().unwrap().leases[&id].remaining_ttl,
        10
    );
}

#[test]
fn conversion_reports_progress_and_keeps_etcd_out() {
    let value = "v".repeat(300_000);
    let dir = Dir::new(&Segment::new(1).request(Operation::Put(put("a", &value))));
    let mut steps = Vec::new();
    let mut progress = |progress: crate::Progress| steps.push(progress.step);
    let directory = EtcdDirectory::open(dir.0.path(), None, &mut progress).unwrap();
    let snapshot = directory.replay(0, None, &mut progress).unwrap().0;
    assert_eq!(steps, ["reading the WAL", "replaying the WAL"]);
    assert!(
        fs::File::open(dir.path("snap/db"))
            .unwrap()
            .try_lock()
            .is_err()
    );
    assert!(records(&snapshot)[0].value == value);
}
