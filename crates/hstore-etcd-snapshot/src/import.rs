//! Verifies an etcd snapshot, and converts it to the initial snapshot of a new cluster.
//!
//! Invariants:
//! - The file is only read, and is verified completely before anything is written.
//! - Memory usage does not depend on the number or size of the records in the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::{AUTH_BYTES_MAX, AuthRefusal, TokenKey};
use hstore_core::id::{LeaseTime, Revision};
use hstore_core::limits::{LEASE_TTL_MAX_S, LEASE_TTL_MIN_S};
use hstore_core::machine::{LEASE_LIMIT_MAX, Machine};
use hstore_core::outcome::LeaseState;
use hstore_core::record::{Meta, Record};
use hstore_storage::backup::{TRAILER_BYTES, UNIT_BYTES};
use hstore_storage::disk::Disk;
use hstore_storage::store::{InitialSegments, InitialSnapshotWriter, NewCluster};
use prost::Message;
use ring::digest::{self, SHA256};

use crate::auth::{Accounts, etcd_verifies};
use crate::bbolt::{self, Database, Extent, Source};
use crate::pipeline::{self, Sink};
use crate::{Error, schema};

/// The size of sequential reads, and the interval of progress reports.
pub(crate) const READ_BYTES: u64 = 256 << 10;
/// The newest value of etcd's schema version that is known.
const STORAGE_VERSION_MAX: (u32, u32) = (3, 7);

/// Returns whether `path` is a readable file in the format of etcd's database. It may be damaged.
pub fn is_etcd_file(disk: &dyn Disk, path: &Path) -> bool {
    Source::open(disk, path).is_ok_and(|source| bbolt::has_magic(&source))
}

/// The progress of one pass over the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The name of the pass, such as `verifying the checksum`.
    pub step: &'static str,
    /// The bytes read so far. Free pages and metadata are not always counted.
    pub done_bytes: u64,
    /// The size of the file.
    pub total_bytes: u64,
}

/// A summary of an etcd snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The size of the file.
    pub len_bytes: u64,
    /// The verified trailer, or `None` for a file that was copied from a data directory.
    pub sha256: Option<Bytes>,
    /// The store's revision.
    pub revision: Revision,
    /// The revision up to which history is compacted, even if etcd had not finished doing so.
    pub compacted: Revision,
    /// The number of records, including history.
    pub records: u64,
    /// The number of leases.
    pub leases: usize,
    /// The number of users.
    pub users: usize,
    /// The number of roles.
    pub roles: usize,
    /// Whether authentication is enabled.
    pub is_auth_enabled: bool,
    /// Whether etcd would require authentication, but accept no administrator's password.
    pub locks_out_root: bool,
}

/// A verified snapshot of etcd 3.4 to 3.7, a copy of its `member/snap/db`, or the result of
/// [`EtcdDirectory::replay`](crate::EtcdDirectory::replay).
pub struct EtcdSnapshot {
    pub(crate) database: Database,
    pub(crate) contents: Contents,
    pub(crate) leases: BTreeMap<i64, schema::Lease>,
    pub(crate) accounts: Accounts,
    /// The records from the WAL, which follow those of the database.
    pub(crate) replayed: Vec<(Bytes, Stored)>,
    pub(crate) warnings: Vec<String>,
    /// Keeps etcd from starting in the data directory while it is read.
    pub(crate) lock: Option<std::fs::File>,
}

/// A revision of a key, whose value stays in etcd's files.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) meta: Meta,
    pub(crate) value: Extent,
}

/// A record as the database stores it.
pub(crate) struct Pair<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) value: &'a Bytes,
    /// The location of `value`.
    pub(crate) extent: Extent,
}

impl EtcdSnapshot {
    /// Opens a file and verifies its checksum, its structure and every record.
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<EtcdSnapshot, Error> {
        let database = Database::open(Source::open(disk, path)?)?;
        let mut snapshot = EtcdSnapshot::verify(database, progress, |_record, _pair| Ok(()))?;
        if snapshot.contents.sha256.is_none() {
            snapshot.warnings.push(
                "the file has no checksum, so damaged values cannot be detected; unless etcd was \
                 stopped cleanly before it was copied, it may also lack the latest writes"
                    .to_owned(),
            );
        }
        Ok(snapshot)
    }

    /// Verifies a database, and visits each record.
    pub(crate) fn verify(
        database: Database,
        progress: &mut dyn FnMut(Progress),
        mut visit: impl FnMut(Record, Pair<'_>) -> Result<(), Error>,
    ) -> Result<EtcdSnapshot, Error> {
        let sha256 = verify_trailer(&database.source, progress)?;
        let compacted = read_compacted(&database)?;
        let mut revision = compacted.max(Revision::EMPTY);
        let mut records = 0;
        for_each_record(
            &database,
            compacted,
            "verifying the records",
            progress,
            |record, pair| {
                revision = revision.max(record.meta.mod_revision);
                records += u64::from(!record.key.is_empty());
                visit(record, pair)
            },
        )?;
        let leases = read_leases(&database)?;
        let accounts = read_accounts(&database)?;
        let contents = Contents {
            len_bytes: database.source.len,
            sha256,
            revision,
            compacted,
            records,
            ..Contents::default()
        };
        let mut snapshot = EtcdSnapshot {
            database,
            contents,
            leases,
            accounts,
            replayed: Vec::new(),
            warnings: Vec::new(),
            lock: None,
        };
        snapshot.summarize();
        Ok(snapshot)
    }

    /// Updates the summary of the leases and accounts.
    pub(crate) fn summarize(&mut self) {
        self.contents.leases = self.leases.len();
        self.contents.users = self.accounts.users.len();
        self.contents.roles = self.accounts.roles.len();
        self.contents.is_auth_enabled = self.accounts.is_enabled;
        self.contents.locks_out_root = self.accounts.lacks_admin_password(etcd_verifies);
    }

    /// Returns a summary of the file.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Returns the state with the file's revisions, leases, roles and users, and warnings for the
    /// operator. `key` must be random; it signs tokens if authentication is enabled.
    pub fn machine(&self, key: TokenKey) -> Result<(Machine, Vec<String>), Error> {
        let source = &self.database.source;
        let leases = self.leases.values().map(lease_state);
        let mut machine = Machine::from_import(self.contents.revision, LeaseTime(0), leases)
            .and_then(|machine| machine.with_imported_history(self.contents.compacted))
            .ok_or_else(|| too_many_leases(source))?;
        let imported = self.accounts.import(&mut machine, key);
        let mut warnings = imported.map_err(|refusal| match refusal {
            AuthRefusal::Full => too_many_accounts(source),
            refusal => source.damaged(format!("invalid users or roles: {refusal}")),
        })?;
        warnings.extend_from_slice(&self.warnings);
        Ok((machine, warnings))
    }

    /// Writes the initial snapshot of a new cluster to `dir`, and returns its path. `machine` must
    /// be derived from [`EtcdSnapshot::machine`].
    pub fn restore(
        &self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        cluster: &NewCluster,
        machine: &Machine,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<PathBuf, Error> {
        let mut writer = InitialSnapshotWriter::create(disk, dir, cluster, machine)?;
        pipeline::run(
            &self.database.source,
            |sink| self.read_records(progress, sink),
            |record| writer.push(record),
        )?;
        Ok(writer.finish()?.0)
    }

    /// Adds all records to `segments`.
    pub fn write(
        &self,
        segments: &mut InitialSegments,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), Error> {
        pipeline::run(
            &self.database.source,
            |sink| self.read_records(progress, sink),
            |record| segments.push(record),
        )
    }

    fn read_records(
        &self,
        progress: &mut dyn FnMut(Progress),
        visit: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let compacted = self.contents.compacted;
        for_each_record(
            &self.database,
            compacted,
            "converting",
            progress,
            |record, _pair| {
                if !record.key.is_empty() {
                    visit(record)?;
                }
                Ok(())
            },
        )?;
        let total_bytes = self
            .replayed
            .iter()
            .map(|(_key, stored)| stored.value.len)
            .sum();
        let mut advance = reporter("converting the WAL", total_bytes, progress);
        for (key, stored) in &self.replayed {
            let key = key.clone();
            let value = stored.value.read()?;
            let meta = stored.meta;
            visit(Record { key, value, meta })?;
            advance(stored.value.len);
        }
        Ok(())
    }
}

/// Returns a function that adds up the bytes of a pass, and reports them at intervals.
pub(crate) fn reporter(
    step: &'static str,
    total_bytes: u64,
    progress: &mut dyn FnMut(Progress),
) -> impl FnMut(u64) {
    let mut done_bytes = 0;
    let mut reported = 0;
    move |bytes| {
        done_bytes = total_bytes.min(done_bytes + bytes);
        if done_bytes - reported >= READ_BYTES {
            reported = done_bytes;
            progress(Progress {
                step,
                done_bytes,
                total_bytes,
            });
        }
    }
}

fn verify_trailer(
    source: &Source,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<Bytes>, Error> {
    let total_bytes = match source.len % UNIT_BYTES {
        0 => return Ok(None),
        TRAILER_BYTES => source.len - TRAILER_BYTES,
        _ => return Err(source.damaged("it does not end with a whole page or a checksum")),
    };
    let mut hasher = digest::Context::new(&SHA256);
    for done_bytes in (0..total_bytes).step_by(READ_BYTES as usize) {
        hasher.update(&source.read(done_bytes, READ_BYTES.min(total_bytes - done_bytes))?);
        progress(Progress {
            step: "verifying the checksum",
            done_bytes,
            total_bytes,
        });
    }
    let trailer = source.read(total_bytes, TRAILER_BYTES)?;
    if hasher.finish().as_ref() != trailer {
        return Err(source.damaged("SHA-256 mismatch"));
    }
    Ok(Some(trailer))
}

fn for_each_record(
    database: &Database,
    compacted: Revision,
    step: &'static str,
    progress: &mut dyn FnMut(Progress),
    mut visit: impl FnMut(Record, Pair<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let source = &database.source;
    let mut last = None;
    let mut advance = reporter(step, source.len, progress);
    let exists = database.for_each_located(schema::KEYS, |key, value, extent| {
        advance((key.len() + value.len()) as u64);
        let record = schema::decode_record(&key, value.clone(), compacted);
        let Some(record) = record.filter(|record| last < Some(record.meta.position())) else {
            let revision = last.unwrap_or_default().revision;
            return Err(source.damaged(format!("invalid record after revision {revision}")));
        };
        last = Some(record.meta.position());
        visit(
            record,
            Pair {
                key: &key,
                value: &value,
                extent,
            },
        )
    })?;
    exists.then_some(()).ok_or_else(|| not_etcd(source))
}

/// Checks the schema version and returns the compaction revision. etcd rejects reads below a
/// compaction as soon as it is scheduled, and may have removed any of that history.
pub(crate) fn read_compacted(database: &Database) -> Result<Revision, Error> {
    let source = &database.source;
    let mut compacted = Revision(0);
    let exists = database.for_each(schema::META, |key, value| {
        if schema::COMPACTION_KEYS.iter().any(|name| key == name) {
            let position = schema::decode_position(&value);
            let position = position.ok_or_else(|| source.damaged("invalid compaction revision"))?;
            compacted = compacted.max(position.revision);
        } else if key == schema::STORAGE_VERSION && !value.is_empty() {
            check_version(source, &value)?;
        }
        Ok(())
    })?;
    exists.then_some(compacted).ok_or_else(|| not_etcd(source))
}

/// Returns the major and minor version in `text`, unless it is too new.
pub(crate) fn check_version(source: &Source, text: &[u8]) -> Result<(u32, u32), Error> {
    let (major, minor) = parse_version(text).ok_or_else(|| source.damaged("invalid version"))?;
    if (major, minor) > STORAGE_VERSION_MAX {
        return Err(source.unsupported(format!(
            "it is from etcd {major}.{minor}, and only 3.4 to 3.7 are supported; run \
             hstore-server import-etcd against a running etcd instead"
        )));
    }
    Ok((major, minor))
}

fn parse_version(text: &[u8]) -> Option<(u32, u32)> {
    let mut numbers = str::from_utf8(text).ok()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn read_leases(database: &Database) -> Result<BTreeMap<i64, schema::Lease>, Error> {
    let source = &database.source;
    let mut leases = BTreeMap::new();
    let exists = database.for_each(schema::LEASES, |key, value| {
        let lease = schema::Lease::decode(value).ok();
        let lease = lease.filter(|lease| lease.id != 0 && key[..] == lease.id.to_be_bytes());
        let lease = lease.ok_or_else(|| source.damaged("invalid lease"))?;
        leases.insert(lease.id, lease);
        // This only bounds memory. The state machine enforces the exact limit.
        if leases.len() as u64 > LEASE_LIMIT_MAX {
            return Err(too_many_leases(source));
        }
        Ok(())
    })?;
    exists.then_some(leases).ok_or_else(|| not_etcd(source))
}

fn lease_state(lease: &schema::Lease) -> (i64, LeaseState) {
    let ttl = lease.ttl.clamp(LEASE_TTL_MIN_S, LEASE_TTL_MAX_S);
    // As in etcd, a lease restarts with its full TTL unless it has a checkpoint.
    let remaining = match lease.remaining_ttl {
        ..=0 => ttl,
        remaining => remaining.min(ttl),
    };
    let ends = LeaseTime(0).after_seconds(remaining);
    (lease.id, LeaseState { ttl, ends })
}

fn read_accounts(database: &Database) -> Result<Accounts, Error> {
    let source = &database.source;
    // Any doubt is an error, because the default would open the cluster to everyone.
    let invalid = || source.damaged("invalid authentication state");
    let mut is_enabled = false;
    let mut revision = 1;
    let exists = database.for_each(schema::AUTH, |key, value| {
        match (str::from_utf8(&key), &value[..]) {
            (Ok(schema::AUTH_ENABLED), [flag @ (0 | 1)]) => is_enabled = *flag == 1,
            // The highest values are reserved, and no cluster reaches them.
            (Ok(schema::AUTH_REVISION), bytes @ [0, ..]) => {
                revision = u64::from_be_bytes(bytes.try_into().map_err(|_| invalid())?).max(1);
            }
            _ => return Err(invalid()),
        }
        Ok(())
    })?;
    if !exists {
        return Err(invalid());
    }
    Ok(Accounts {
        is_enabled,
        revision,
        users: read_named(database, schema::USERS, |user: &schema::User| &user.name)?,
        roles: read_named(database, schema::ROLES, |role: &schema::Role| &role.name)?,
    })
}

/// Reads a bucket of users or roles, whose keys are their names.
fn read_named<M: Message + Default>(
    database: &Database,
    bucket: &str,
    name: fn(&M) -> &String,
) -> Result<Vec<M>, Error> {
    let source = &database.source;
    let invalid = || source.damaged(format!("invalid bucket {bucket}"));
    let mut messages = Vec::new();
    let mut bytes = 0;
    let exists = database.for_each(bucket, |key, value| {
        bytes += value.len();
        if bytes > AUTH_BYTES_MAX {
            return Err(too_many_accounts(source));
        }
        let message = M::decode(&value[..]).ok();
        messages.push(message.filter(|m| key == name(m)).ok_or_else(invalid)?);
        Ok(())
    })?;
    exists.then_some(messages).ok_or_else(invalid)
}

fn not_etcd(source: &Source) -> Error {
    source.unsupported("it is a bbolt database, but lacks etcd's buckets")
}

fn too_many_leases(source: &Source) -> Error {
    source.unsupported("it has more leases than hstore allows; revoke some and save it again")
}

fn too_many_accounts(source: &Source) -> Error {
    source.unsupported(format!(
        "its users and roles exceed the limit of {AUTH_BYTES_MAX} bytes; delete some and save it \
         again"
    ))
}
