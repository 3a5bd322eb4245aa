//! Reads the data directory of a stopped etcd member, as etcd does when it restarts.
//!
//! `member/snap/db` holds the state up to its applied ("consistent") index. The log starts at the
//! newest `member/snap/*.snap` that the WAL confirms.
//!
//! Invariants:
//! - Files are only read, under a shared lock on the database, which excludes etcd.
//! - Memory usage depends on the keys and the number of records and log entries, but not on the values.

mod accounts;
mod checksums;
mod cluster;
mod groups;
mod keys;
mod recent;
mod replay;
#[cfg(test)]
mod tests;
mod wal;
mod wire;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use hstore_storage::disk::Disk as _;
use hstore_storage::os::OsDisk;
use hstore_storage::store::InitialSegments;
use prost::Message as _;

pub use self::checksums::{Checksums, Fingerprint};
use self::cluster::Cluster;
pub use self::cluster::{Member, PendingChange};
pub use self::recent::RecentWrites;
use self::wal::{Log, Wal};
use self::wire::{LogId, SnapFile};
use crate::bbolt::{Database, Source, io_error};
use crate::import::reporter;
use crate::pipeline::{self, Sink};
use crate::{Error, EtcdSnapshot, Progress, schema};

/// Only v2 data makes a `.snap` file larger than this.
const SNAP_BYTES_MAX: u64 = 64 << 20;

/// Returns whether `data_dir` has the layout of etcd's data directory. It may be damaged.
pub fn is_etcd_directory(data_dir: &Path) -> bool {
    data_dir.join("member/snap").is_dir() || data_dir.join("member/wal").is_dir()
}

/// The identity, membership and log position of an etcd member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// etcd's cluster ID.
    pub cluster_id: u64,
    /// This member's ID. It is not in `members` if it was removed or has not caught up yet.
    pub member_id: u64,
    /// Whether the committed log removes this member.
    pub is_removed: bool,
    /// The major and minor cluster version, unless the cluster has not chosen one yet.
    pub cluster_version: Option<(u32, u32)>,
    /// The members at `commit_index`, sorted by ID.
    pub members: Vec<Member>,
    /// The membership changes after `commit_index`, except those that etcd would reject.
    pub pending_changes: Vec<PendingChange>,
    /// The newest term that the member has seen.
    pub current_term: u64,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The last entry that is known to be committed. Later ones may have been acknowledged too.
    pub commit_index: u64,
    /// The last entry that the database includes.
    pub applied_index: u64,
}

/// The data directory of a stopped member of etcd 3.4 to 3.7. etcd cannot start in it until this
/// value, or the snapshot made from it, is dropped. The files stay open, so they may be renamed.
pub struct EtcdDirectory {
    lock: File,
    database: Database,
    log: Log,
    summary: Summary,
}

impl EtcdDirectory {
    /// Opens etcd's `--data-dir` and `--wal-dir`. It verifies the WAL since etcd's last snapshot,
    /// but reads no keys from the database.
    pub fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<EtcdDirectory, Error> {
        let wal_dir = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        EtcdDirectory::read(&data_dir.join("member/snap"), &wal_dir, progress).map_err(in_directory)
    }

    /// Returns the member's identity, membership and log position.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the database's compaction revision. The log may have a later one.
    pub fn compacted(&self) -> Result<i64, Error> {
        Ok(crate::import::read_compacted(&self.database)?.0)
    }

    /// Verifies the database and applies the rest of the log in memory. That includes the entries
    /// after the commit index, as if this member had won an election.
    ///
    /// `salt` must be random. It salts the passwords that etcd 3.4 logs in plain text.
    /// The checksums let the result be compared with that of other members.
    /// The same pass writes the records to `segments`, which must be discarded after an error.
    pub fn replay(
        mut self,
        salt: u128,
        segments: Option<&mut InitialSegments>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(EtcdSnapshot, Checksums), Error> {
        self.database.is_last_pass = segments.is_some();
        let source = self.database.source.clone();
        let read =
            |sink: &mut Sink<'_>| replay::run(self, salt, progress, sink).map_err(in_directory);
        let replay = if let Some(segments) = segments {
            let replay = pipeline::run(&source, read, |record| segments.push(record))?;
            segments.seal()?;
            replay
        } else {
            read(&mut |_record| Ok(()))?
        };
        match replay.ambiguous_index {
            None => Ok((replay.state, replay.checksums)),
            Some(index) => Err(source.unsupported(format!(
                "it lacks entry {index}, a transaction that some patch releases of etcd apply and \
                 others reject; start etcd, write any key, and stop it with SIGTERM"
            ))),
        }
    }

    fn read(
        snap_dir: &Path,
        wal_dir: &Path,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<EtcdDirectory, Error> {
        let lock = lock(snap_dir.join("db"))?;
        let (log, base) = read_log(snap_dir, wal_dir, progress)?;
        let (database, applied_index) = open_database(snap_dir, log.start)?;
        let last = log.last();
        let commit_index = log.state.commit.max(applied_index);
        if commit_index > last.index {
            let reason = format!(
                "entry {commit_index} is committed, but the WAL ends at entry {}",
                last.index
            );
            return Err(damaged(wal_dir, reason));
        }
        let mut summary = Summary {
            cluster_id: log.identity.cluster_id,
            member_id: log.identity.member_id,
            current_term: log.state.term.max(last.term),
            last_term: last.term,
            last_index: last.index,
            commit_index,
            applied_index,
            ..Summary::default()
        };
        let stored = Cluster::from_database(&database)?;
        // The database has no cluster ID, so only its term and its members link it to the WAL.
        let term = read_u64(&database, schema::META, schema::APPLIED_TERM)?;
        let has_term = term != 0 && stored.version >= Some((3, 5));
        let term_differs = has_term && term != log.term_at(applied_index);
        // A restore by etcd 3.4 updates neither of them.
        let is_restored = log.start.term == 1 && applied_index == log.start.index;
        let shares_member = cluster::summarize(stored, base, &log, &mut summary)?;
        if !is_restored && (term_differs || !shares_member) {
            return Err(foreign_wal(&database.source, wal_dir));
        }
        Ok(EtcdDirectory {
            lock,
            database,
            log,
            summary,
        })
    }
}

/// bbolt holds an exclusive `flock` on an open database.
fn lock(path: PathBuf) -> Result<File, Error> {
    if path.try_exists().is_ok_and(|exists| !exists) {
        return Err(damaged(&path, "the database is missing".to_owned()));
    }
    let file = File::open(&path).map_err(|error| io_error(&path, error))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Locked { path }),
        Err(TryLockError::Error(error)) => Err(io_error(&path, error)),
    }
}

/// Returns the log, and the cluster at its start. A crash may leave newer `.snap` files that
/// are incomplete or never took effect.
fn read_log(
    snap_dir: &Path,
    wal_dir: &Path,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Log, Cluster), Error> {
    let wal = Wal::open(wal_dir)?;
    let mut advance = reporter("reading the WAL", wal.len_bytes(), progress);
    for (term, index, path) in list_numbered(snap_dir, ".snap")?.into_iter().rev() {
        let source = Source::open(&OsDisk::new(), &path)?;
        if source.len > SNAP_BYTES_MAX {
            return Err(cluster::v2_data(&source));
        }
        if let Ok(file) = SnapFile::decode(source.read(0, source.len)?)
            && !file.data.is_empty()
            && file.crc == crc32c::crc32c(&file.data)
        {
            if let Some(log) = wal.read(LogId { index, term }, &mut advance)? {
                return Ok((log, Cluster::from_snapshot(&source, &file.data)?));
            }
            // No leader has term 1, so this file is from a restore, which also writes a new WAL.
            if term == 1 {
                return Err(foreign_wal(&source, wal_dir));
            }
        }
    }
    let log = wal.read(LogId::default(), &mut advance)?.ok_or_else(|| {
        let reason = format!("the WAL matches no .snap file in {}", snap_dir.display());
        damaged(wal_dir, reason)
    })?;
    Ok((log, Cluster::default()))
}

/// Returns the database and its applied index. A follower that stopped while it installed a
/// snapshot has not yet renamed the database that it received.
fn open_database(snap_dir: &Path, start: LogId) -> Result<(Database, u64), Error> {
    let received = format!("{:016x}.snap.db", start.index);
    let paths = ["db", &received].map(|name| snap_dir.join(name));
    for path in paths.iter().filter(|path| path.exists()) {
        let database = Database::open(Source::open(&OsDisk::new(), path)?)?;
        let applied_index = read_u64(&database, schema::META, schema::APPLIED_INDEX)?;
        if applied_index >= start.index {
            return Ok((database, applied_index));
        }
    }
    let reason = format!(
        "the database is older than the snapshot at entry {}",
        start.index
    );
    Err(damaged(snap_dir, reason))
}

/// Lists the files whose names consist of two hexadecimal numbers and `suffix`, in order.
fn list_numbered(dir: &Path, suffix: &str) -> Result<Vec<(u64, u64, PathBuf)>, Error> {
    let names = match OsDisk::new().list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(|error| io_error(dir, error))?,
    };
    let files = names.iter().filter_map(|name| {
        let (first, second) = name.strip_suffix(suffix)?.split_once('-')?;
        Some((parse_hex(first)?, parse_hex(second)?, dir.join(name)))
    });
    Ok(files.collect())
}

fn parse_hex(text: impl AsRef<[u8]>) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(text.as_ref()).ok()?, 16).ok()
}

/// Reads a counter, which is 0 if it is absent.
fn read_u64(database: &Database, bucket: &str, key: &str) -> Result<u64, Error> {
    let bytes = database
        .get(bucket, key)?
        .map_or(Ok([0; 8]), |value| value[..].try_into());
    let invalid = |_| database.source.damaged(format!("invalid {key}"));
    bytes.map(u64::from_be_bytes).map_err(invalid)
}

fn foreign_wal(source: &Source, wal_dir: &Path) -> Error {
    source.unsupported(format!(
        "the WAL in {} belongs to another member or cluster; use the data directory and the WAL \
         directory of the same member",
        wal_dir.display()
    ))
}

fn damaged(path: &Path, reason: String) -> Error {
    let path = path.to_owned();
    Error::DamagedDirectory { path, reason }
}

/// Rewords the errors of the code that also reads snapshot files.
fn in_directory(error: Error) -> Error {
    match error {
        Error::Damaged { path, reason } => damaged(&path, reason),
        other => other,
    }
}
