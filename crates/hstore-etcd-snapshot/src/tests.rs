//! Tests of both conversions and of damaged files. The end-to-end tests run etcd itself.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use hstore_core::auth::{Access, TokenKey};
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LeaseTime, LogId, Revision};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;
use hstore_core::record::{Meta, Position, Record};
use hstore_proto::authpb::permission::Type;
use hstore_proto::authpb::{Permission, UserAddOptions};
use hstore_storage::backup::BackupSource as _;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk as _, OpenMode};
use hstore_storage::snapshot::SnapshotReader;
use hstore_storage::store::{NewCluster, RecordReader};
use prost::Message as _;

use crate::bbolt::{PAGE_BYTES, Pages};
use crate::export::write_bucket;
use crate::{Error, EtcdSnapshot, Export, schema};

const KEY: TokenKey = TokenKey([7; 32]);

/// The contents of a database, by bucket and key.
#[derive(Clone)]
pub(crate) struct Buckets(BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>);

impl Buckets {
    pub(crate) fn new(records: &[Record]) -> Buckets {
        let names = [
            schema::META,
            schema::LEASES,
            schema::AUTH,
            schema::USERS,
            schema::ROLES,
        ];
        let mut buckets = BTreeMap::from(names.map(|name| (name, BTreeMap::new())));
        let records = records.iter().cloned().map(schema::encode_record);
        buckets.insert(schema::KEYS, records.collect());
        Buckets(buckets)
    }

    pub(crate) fn with(
        mut self,
        bucket: &'static str,
        key: impl Into<Vec<u8>>,
        value: Vec<u8>,
    ) -> Buckets {
        self.0.entry(bucket).or_default().insert(key.into(), value);
        self
    }

    pub(crate) fn with_lease(self, id: i64, ttl: i64, remaining_ttl: i64) -> Buckets {
        let lease = schema::Lease {
            id,
            ttl,
            remaining_ttl,
        };
        self.with(schema::LEASES, id.to_be_bytes(), lease.encode_to_vec())
    }

    fn with_user(self, name: &str, hash: Option<&str>, roles: &[&str]) -> Buckets {
        let user = schema::User {
            name: name.to_owned(),
            password: hash.unwrap_or_default().into(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            options: Some(UserAddOptions {
                no_password: hash.is_none(),
            }),
        };
        self.with(schema::USERS, name, user.encode_to_vec())
    }

    fn with_role(self, name: &str, permissions: &[(Type, &'static str, &'static str)]) -> Buckets {
        let permissions = permissions.iter().map(|&(access, key, end)| Permission {
            perm_type: access.into(),
            key: key.into(),
            range_end: end.into(),
        });
        let role = schema::Role {
            name: name.to_owned(),
            permissions: permissions.collect(),
        };
        self.with(schema::ROLES, name, role.encode_to_vec())
    }

    pub(crate) fn with_auth(self, root_hash: Option<&str>) -> Buckets {
        self.with_user("root", root_hash, &["root"]).with(
            schema::AUTH,
            schema::AUTH_ENABLED,
            vec![1],
        )
    }

    /// Returns a file without a checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let run = |meta| {
            let mut pages = Pages::new(meta);
            let roots = self.0.iter().map(|(name, pairs)| {
                (
                    *name,
                    write_bucket(&mut pages, pairs.clone().into_iter().collect()),
                )
            });
            let roots = roots.collect();
            (pages.finish(roots), pages.bytes)
        };
        run(Some(run(None).0)).1
    }
}

fn put(revision: i64, key: &str, value_bytes: usize) -> Record {
    Record {
        key: key.to_owned().into(),
        value: vec![revision as u8; value_bytes].into(),
        meta: Meta {
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            ..Meta::default()
        },
    }
}

pub(crate) fn puts(count: i64, value_bytes: usize) -> Vec<Record> {
    (2..count + 2)
        .map(|n| put(n, &format!("key-{n}"), value_bytes))
        .collect()
}

fn position(revision: i64) -> Vec<u8> {
    schema::encode_position(Position {
        revision: Revision(revision),
        sub: 0,
    })
}

/// Returns a well-formed hash that matches no password.
fn bcrypt_hash(cost: u32) -> String {
    format!("$2a${cost:02}${}", ".".repeat(53))
}

fn open(file: &[u8]) -> Result<EtcdSnapshot, Error> {
    let disk = MemoryDisk::new();
    let path = Path::new("/in/etcd.db");
    disk.create_dir_all(Path::new("/in")).unwrap();
    disk.open(path, OpenMode::Create)
        .unwrap()
        .write_at(0, file)
        .unwrap();
    EtcdSnapshot::open(&disk, path, &mut |_| ())
}

#[track_caller]
fn assert_rejected(file: &[u8], code: ErrorCode, reason: &str) {
    let result = open(file).and_then(|snapshot| snapshot.machine(KEY));
    let error = result.expect_err(reason);
    let message = error.to_string();
    assert!(
        message.contains("/in/etcd.db") && message.contains(reason),
        "{message}"
    );
    assert_eq!(error.code(), code, "{message}");
}

/// Converts a file to hstore's format, raising its revision by `bump`.
fn restore(file: &[u8], bump: u64) -> SnapshotReader {
    convert(&open(file).unwrap(), bump)
}

pub(crate) fn convert(snapshot: &EtcdSnapshot, bump: u64) -> SnapshotReader {
    let disk = Arc::new(MemoryDisk::new());
    let machine = snapshot.machine(KEY).unwrap().0;
    let machine = machine.into_new_cluster(bump, false).unwrap();
    let cluster = NewCluster {
        cluster_id: ClusterId(1),
        last: LogId::default(),
        membership: Membership::default(),
    };
    let path = snapshot.restore(
        disk.clone(),
        Path::new("/out"),
        &cluster,
        &machine,
        &mut |_| (),
    );
    SnapshotReader::open(&*disk, &path.unwrap()).unwrap()
}

pub(crate) fn contents(snapshot: &SnapshotReader) -> (Machine, Vec<Record>) {
    let (machine, mut reader) = RecordReader::open(snapshot).unwrap();
    let blocks = std::iter::from_fn(|| reader.next_block().unwrap());
    (machine, blocks.flatten().collect())
}

fn save(export: Export) -> Vec<u8> {
    let mut stream = export.into_stream().unwrap();
    let mut file = Vec::new();
    let announced = stream.remaining_bytes();
    while let Some(chunk) = stream.next(50_000).unwrap() {
        assert!((1..=50_000).contains(&chunk.len()));
        file.extend_from_slice(&chunk);
    }
    assert_eq!(file.len() as u64, announced);
    file.extend(stream.trailer().unwrap());
    file
}

fn export(buckets: &Buckets) -> Export {
    Export::new(restore(&buckets.encode(), 0)).unwrap()
}

/// A small database that uses every bucket.
fn sample() -> Buckets {
    Buckets::new(&puts(3, 2))
        .with(schema::META, schema::COMPACTION_KEYS[0], position(3))
        .with_lease(-5, 60, 0)
        .with_role("app", &[(Type::Read, "a", "b")])
        .with_user("worker", None, &["app"])
        .with_auth(Some(&bcrypt_hash(10)))
}

#[test]
fn records_survive_both_conversions() {
    // The values need two levels of branches, and one is too large to be buffered with its node.
    let mut records = puts(150, 20_000);
    records[7].value = vec![1; 1 << 20].into();
    records[8].value = Bytes::new();
    records[9].meta.lease = -5;
    records.push(Record {
        meta: Meta {
            mod_revision: Revision(151),
            sub: 4,
            ..Meta::default()
        },
        ..put(0, "key-2", 0)
    });
    let file = save(export(&Buckets::new(&records)));
    let (machine, restored) = contents(&restore(&file, 0));
    assert!(restored == records);
    assert_eq!(
        (machine.revision(), machine.compacted()),
        (Revision(151), Revision(0))
    );
}

#[test]
fn exported_bytes_are_pinned() {
    let file = save(export(&sample()));
    let checksum = Bytes::copy_from_slice(&file[file.len() - 32..]);
    assert_eq!(
        (file.len(), format!("{checksum:x}").as_str()),
        (
            57_376,
            "ba18ecab74f5e9070a2aa10032ec85f953a7df68a20e5b94837b42ea0023162c"
        )
    );
}

#[test]
fn revision_without_a_record_is_preserved() {
    let bumped = restore(&Buckets::new(&puts(2, 1)).encode(), 1000);
    let file = save(Export::new(bumped).unwrap());
    // etcdutl raises a revision with an empty value.
    let raised = Buckets::new(&puts(2, 1))
        .with(schema::KEYS, position(1003), Vec::new())
        .with(schema::META, schema::COMPACTION_KEYS[1], position(1003));
    for file in [file, raised.encode()] {
        let (machine, records) = contents(&restore(&file, 0));
        assert_eq!((machine.revision(), records), (Revision(1003), puts(2, 1)));
    }
}

#[test]
fn auth_revision_continues_and_older_tokens_stay_ended() {
    use hstore_core::auth::{Identity, Principal};
    let buckets = sample().with(
        schema::AUTH,
        schema::AUTH_REVISION,
        40_u64.to_be_bytes().into(),
    );
    for file in [buckets.encode(), save(export(&buckets))] {
        let machine = contents(&restore(&file, 0)).0;
        let accepts = |revision| {
            let name = "root".into();
            let revision = hstore_core::id::AuthRevision(revision);
            machine
                .auth()
                .check_user(&Principal::User(Identity { name, revision }))
                .is_ok()
        };
        assert_eq!(
            (machine.auth().revision().0, accepts(39), accepts(40)),
            (40, false, true)
        );
    }
}

#[test]
fn unfinished_compaction_counts_as_done() {
    let [finished, scheduled] = schema::COMPACTION_KEYS;
    // The compaction has already removed the last record, a tombstone at revision 9.
    let buckets = Buckets::new(&puts(5, 1))
        .with(schema::META, finished, position(3))
        .with(schema::META, scheduled, position(9));
    let (machine, _records) = contents(&restore(&buckets.encode(), 0));
    assert_eq!(
        (machine.revision(), machine.compacted()),
        (Revision(9), Revision(9))
    );
}

#[test]
fn lease_keeps_its_checkpoint_on_import_but_not_on_export() {
    let buckets = Buckets::new(&[])
        .with_lease(-1, 60, 0)
        .with_lease(2, 60, 10);
    let ends = |file: &[u8]| {
        let machine = open(file).unwrap().machine(KEY).unwrap().0;
        [-1, 2].map(|id| machine.lease(id).unwrap().ends)
    };
    assert_eq!(
        ends(&buckets.encode()),
        [LeaseTime(60_000), LeaseTime(10_000)]
    );
    assert_eq!(ends(&save(export(&buckets))), [LeaseTime(60_000); 2]);
}

#[test]
fn irregular_accounts_keep_their_access_and_cause_warnings() {
    let permissions = [
        (Type::Readwrite, "", "\0"),
        (Type::Read, "a", "b"),
        (Type::Write, "a", "b"),
        (Type::Read, "z", "b"),
    ];
    let buckets = Buckets::new(&[])
        .with_role("app", &permissions)
        .with_user("costly", Some(&bcrypt_hash(15)), &["app", "deleted"])
        .with_user("empty", Some(""), &[])
        .with_auth(None);
    let (machine, warnings) = open(&buckets.encode()).unwrap().machine(KEY).unwrap();
    let auth = machine.auth();
    assert!(auth.is_enabled());
    let granted = auth.role("app").unwrap().permissions().iter();
    let granted: Vec<_> = granted.map(|p| (&p.keys.start()[..], p.access)).collect();
    assert_eq!(granted, [(&b"a"[..], Access::ReadWrite)]);
    assert!(auth.user("costly").unwrap().roles().eq(["app"]));
    assert!(auth.user("root").unwrap().password().is_none());
    let expected = [
        "roles: app",
        "14: costly, empty",
        "client certificate",
        "no checksum",
    ];
    assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
    for (warning, text) in warnings.iter().zip(expected) {
        assert!(warning.contains(text), "{warning}");
    }
}

#[test]
fn export_keeps_authentication_and_argon2_hashes_and_reports_a_lockout() {
    let argon2 = "$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHQ$aGFzaA";
    let export = export(&Buckets::new(&[]).with_auth(Some(argon2)));
    assert!(export.locks_out_root());
    let warnings = export.warnings().join("\n");
    assert!(warnings.contains("client certificate") && warnings.ends_with("passwd): root"));
    let (machine, warnings) = open(&save(export)).unwrap().machine(KEY).unwrap();
    assert!(machine.auth().is_enabled() && warnings.is_empty());
    let root = machine.auth().user("root").unwrap();
    assert_eq!(root.password().unwrap().as_str(), argon2);
}

#[test]
fn every_branch_has_two_children() {
    // Each leaf gets one key and each branch three or four children, so all cases occur early.
    for count in 0..40_u8 {
        let mut pages = Pages::new(None);
        write_bucket(
            &mut pages,
            (0..count)
                .map(|n| (vec![n; 1000], vec![0; 20_000]))
                .collect(),
        );
        let mut rest = &pages.bytes[..];
        let mut children = 0;
        let mut nodes = 0;
        while !rest.is_empty() {
            let mut header = &rest[8..];
            let kind = header.get_u16_le();
            let elements = header.get_u16_le();
            assert!(kind != 1 || elements >= 2, "{count} keys");
            children += if kind == 1 { elements } else { 0 };
            nodes += u16::from(kind <= 2);
            rest.advance((1 + header.get_u32_le() as usize) * PAGE_BYTES);
        }
        assert_eq!(children + 1, nodes, "every node but the root has a parent");
    }
}

#[test]
fn truncation_and_checksum_mismatch_are_rejected() {
    let mut file = save(export(&sample()));
    let body = file.len() - 32;
    for len in (20..body)
        .step_by(509)
        .chain([PAGE_BYTES, body - PAGE_BYTES, body + 31])
    {
        assert_rejected(&file[..len], ErrorCode::DataCorrupt, "is damaged");
    }
    file[body - 1] ^= 1;
    assert_rejected(&file, ErrorCode::DataCorrupt, "SHA-256 mismatch");
}

#[test]
fn damaged_byte_without_a_checksum_never_disables_authentication_or_drops_a_record() {
    let mut file = sample().encode();
    let mut rejected = 0;
    for offset in (0..file.len()).filter(|offset| offset % PAGE_BYTES < 256) {
        let original = file[offset];
        for damaged in [original ^ 0x80, 0]
            .into_iter()
            .filter(|byte| *byte != original)
        {
            file[offset] = damaged;
            let result = open(&file).and_then(|snapshot| Ok((snapshot.machine(KEY)?.0, snapshot)));
            match result {
                Err(_) => rejected += 1,
                // The flag itself has no redundancy.
                Ok(_) if file[..offset].ends_with(schema::AUTH_ENABLED.as_bytes()) => {}
                Ok((machine, snapshot)) => {
                    assert!(machine.auth().is_enabled(), "byte {offset}");
                    assert_eq!(snapshot.contents().records, 3, "byte {offset}");
                }
            }
        }
        file[offset] = original;
    }
    assert!(rejected > 500, "{rejected}");
}

#[test]
fn cyclic_shared_and_missing_pages_are_rejected() {
    let file = Buckets::new(&puts(3, 20_000)).encode();
    let is_branch = |page: &[u8]| page[8..10] == [1, 0];
    let branch = file.chunks(PAGE_BYTES).position(is_branch).unwrap();
    let child = |index: usize| branch * PAGE_BYTES + 16 * (index + 1) + 8;
    let first_child = (&file[child(0)..]).get_u64_le();
    for (page, reason) in [
        (branch as u64, "referenced more than once"),
        (first_child, "referenced more than once"),
        (first_child + 1, "invalid header"),
        (2, "not a valid tree node"),
        (u64::MAX, "out of range"),
    ] {
        let mut file = file.clone();
        file[child(1)..][..8].copy_from_slice(&page.to_le_bytes());
        assert_rejected(&file, ErrorCode::DataCorrupt, reason);
    }
}

#[test]
fn unsupported_database_is_rejected() {
    let version = |text: &str| sample().with(schema::META, schema::STORAGE_VERSION, text.into());
    assert!(open(&version("3.7.0").encode()).is_ok());
    let unusable = ErrorCode::FileUnusable;
    assert_rejected(&version("3.10.0").encode(), unusable, "from etcd 3.10");
    let other = Buckets(BTreeMap::new()).with("logs", "a", vec![1]);
    assert_rejected(&other.encode(), unusable, "lacks etcd's buckets");
    let large = sample().with_user(&"u".repeat(1 << 20), None, &[]);
    assert_rejected(&large.encode(), unusable, "exceed the limit");
}
