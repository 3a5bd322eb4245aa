//! Reads a stopped node's snapshot and WAL, and builds the node of a new cluster from them.
//!
//! Invariants:
//! - The stopped node's files are only read.
//! - Every entry in the WAL is applied. A node does not store the commit index, and any of them may
//!   have been acknowledged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Term};
use hstore_core::membership::{Member, Membership};
use hstore_core::record::Record;
use hstore_node::{Identity, Replay, ReplayError, ReplayTarget};
use hstore_runtime::data_dir::write_identity;
use hstore_runtime::random::{random_cluster_id, random_nonzero};
use hstore_runtime::recovery::{Staging, keep_owner};
use hstore_runtime::{StartRecord, replay_target};
use hstore_storage::disk::Disk;
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::{self, Newest, SnapshotError, SnapshotReader};
use hstore_storage::store::{NewCluster, Store, StoreError, resolve_manifest, salvage_manifest};
use hstore_storage::wal::{WalError, WalReader};
use hstore_term::progress::Progress;
use hstore_term::{CommandError, IoContext as _, command_error, output};

use super::lost_keys;

/// Log bytes per read.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The recorded settings that refer to the old cluster's other members.
const OLD_CLUSTER_SETTINGS: [&str; 3] = ["seeds", "bootstrap-expect", "join-peers"];

const DAMAGE_HINT: &str = "nothing was changed; recover another survivor, or restore a backup";
const DISCARD_HINT: &str = "; failing that, --discard-damaged gives up the damaged keys";

type FindSnapshot = fn(&dyn Disk, &Path) -> Result<Newest, SnapshotError>;

/// The state in a stopped node's data directory.
pub(super) struct Survivor {
    pub(super) data: PathBuf,
    pub(super) identity: Identity,
    pub(super) record: StartRecord,
    /// The last entry of the log.
    pub(super) last: LogId,
    /// The newest membership in the log.
    pub(super) membership: Membership,
    new_cluster: ClusterId,
    // Declared before `staging`, so that its files are closed before they are removed.
    replay: Replay,
    staging: Staging,
}

impl Survivor {
    /// Replays the log of the locked directory `data` in `staging`.
    pub(super) fn read(
        data: &Path,
        identity: Identity,
        staging: Staging,
        discards_damaged: bool,
    ) -> Result<Survivor, CommandError> {
        let new_cluster = random_cluster_id();
        let wal_dir = data.join("wal");
        let wal = WalReader::open(&OsDisk::new(), &wal_dir);
        let wal = wal.map_err(|error| damaged(&wal_dir, &error.into()))?;
        let load = |find: FindSnapshot| {
            let path = newest_snapshot(data, &identity, &wal, find)?;
            load_snapshot(replay_target(staging.path(), new_cluster)?, path.as_deref())
        };
        // Loading verifies the file, so a separate pass is only needed to find a substitute.
        let replay = match load(snapshot::newest_unverified) {
            Err(error) if error.code == ErrorCode::DataCorrupt => load(newest_intact),
            replay => replay,
        };
        let (mut replay, lost) = match replay {
            Err(error) if error.code == ErrorCode::DataCorrupt => {
                let path = newest_snapshot(data, &identity, &wal, snapshot::newest_valid)?;
                match path.filter(|it| is_manifest(it)) {
                    Some(path) if discards_damaged => {
                        salvage(replay_target(staging.path(), new_cluster)?, &path)?
                    }
                    Some(_) => return Err(error.hint(format!("{DAMAGE_HINT}{DISCARD_HINT}"))),
                    None => return Err(error),
                }
            }
            replay => (replay?, Vec::new()),
        };
        replay_log(&mut replay, &wal).map_err(|error| damaged(&wal_dir, &error))?;
        let (Some(last), membership) = replay.store().applied() else {
            let message = format!("{} has no snapshot and an empty log", data.display());
            return Err(command_error!(DataUnusable, "{message}").hint(DAMAGE_HINT));
        };
        // Only the initial snapshot of a new cluster precedes the log.
        if wal.state().last.is_none() && last.term != Term(0) {
            let message = format!(
                "{} is empty, so recent writes are missing",
                wal_dir.display()
            );
            return Err(command_error!(DataCorrupt, "{message}").hint(format!(
                "{DAMAGE_HINT}; hstore-server restore also reads the .snap file in snapshots/"
            )));
        }
        lost_keys::discard(replay.store(), lost).map_err(|it| damaged(data, &it.into()))?;
        let record = StartRecord::read(data)?.unwrap_or_else(|| {
            let own = membership.members.get(&identity.node);
            StartRecord {
                name: own.map_or("n1", Member::startup_name).to_owned(),
                ..StartRecord::default()
            }
        });
        Ok(Survivor {
            data: data.to_owned(),
            identity,
            record,
            last,
            membership,
            new_cluster,
            replay,
            staging,
        })
    }

    /// Returns the state after the last entry.
    pub(super) fn store(&self) -> &Store {
        self.replay.store()
    }

    /// Writes the new node's files and commits the recovery.
    pub(super) fn commit(self, bump: u64) -> Result<(), CommandError> {
        let (machine, revision) = (self.store().machine(), self.store().revision());
        crate::serve::restore_trust(&self.data, machine.trust())?;
        for name in ["tls/trust.json", "tls/trust.json.copy"] {
            keep_owner(&self.data, &self.data.join(name));
        }
        // The node keeps its ID, unless its log ends before the allocation of that ID.
        let is_allocated = self.identity.node <= machine.notices().newest;
        let machine = machine.into_recovered_cluster(bump).ok_or_else(|| {
            command_error!(
                InvalidArgument,
                "revision {revision} cannot be raised by {bump}"
            )
        })?;
        let index = LogIndex(self.last.index.0.max(1));
        let identity = Identity {
            cluster: self.new_cluster,
            node: if is_allocated {
                self.identity.node
            } else {
                NodeId(1)
            },
            incarnation: Incarnation(random_nonzero()),
            ..self.identity.clone().member(index)
        };
        let record = new_record(self.record, self.identity.cluster);
        let cluster = single_node_cluster(&identity, &record.name, index);
        let dir = self.staging.path();
        let total = self.replay.store().stats().used_bytes();
        let progress = Progress::new("writing the snapshot", total);
        self.replay
            .finish(&cluster, machine, &|bytes| progress.add(bytes))
            .map_err(|error| damaged(dir, &error))?;
        write_identity(&identity, dir)?;
        record.write(dir)?;
        self.staging
            .commit((self.identity.cluster, self.identity.node))
    }
}

/// Like [`snapshot::newest_valid`], but also verifies the segments of a manifest.
fn newest_intact(disk: &dyn Disk, dir: &Path) -> Result<Newest, SnapshotError> {
    let mut newest = snapshot::newest_valid(disk, dir)?;
    if let Some((path, _header)) = newest.snapshot.take() {
        let reader = resolve_manifest(disk, SnapshotReader::open(disk, &path)?);
        match reader.and_then(SnapshotReader::verify) {
            Ok(header) => newest.snapshot = Some((path, header)),
            Err(error @ SnapshotError::Damaged { .. }) => newest.damaged.push((path, error)),
            Err(error) => return Err(error),
        }
    }
    Ok(newest)
}

/// Returns the snapshot from which the log continues, or `None` if the log is complete.
fn newest_snapshot(
    data: &Path,
    identity: &Identity,
    wal: &WalReader,
    find: FindSnapshot,
) -> Result<Option<PathBuf>, CommandError> {
    let dir = data.join("snapshots");
    let failed = |path: &Path, error: StoreError| damaged(path, &error.into());
    let mut newest = find(&OsDisk::new(), &dir).map_err(|error| failed(&dir, error.into()))?;
    let snapshot = newest
        .snapshot
        .as_ref()
        .map(|(_, header)| header.last.index);
    let log = wal.state();
    let log_end = log.last.map(|last| last.index);
    let gap = log.purged.filter(|purged| snapshot < Some(purged.index));
    let is_needed = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        gap.is_some() || snapshot::parse_file_name(&name).map(|(index, _)| index) > log_end
    };
    for (path, error) in newest.damaged.drain(..) {
        if is_needed(&path) {
            return Err(failed(&path, error.into()));
        }
        output::eprint_line(format_args!("warning: {error}; using the log instead"));
    }
    if let Some(purged) = gap.map(|purged| purged.index) {
        return Err(failed(&dir, StoreError::Gap { purged, snapshot }));
    }
    match newest.snapshot {
        Some((path, header)) if header.cluster_id != identity.cluster => {
            let foreign = StoreError::ForeignSnapshot {
                path,
                found: header.cluster_id,
                expected: identity.cluster,
            };
            Err(failed(&dir, foreign))
        }
        snapshot => Ok(snapshot.map(|(path, _header)| path)),
    }
}

fn load_snapshot(target: ReplayTarget, path: Option<&Path>) -> Result<Replay, CommandError> {
    let subject = path.unwrap_or(&target.data_dir).to_owned();
    let failed = |error| damaged(&subject, &error);
    let reader = path.map(|path| resolve_manifest(&OsDisk, SnapshotReader::open(&OsDisk, path)?));
    let reader = reader.transpose();
    let reader = reader.map_err(|error| failed(StoreError::from(error).into()))?;
    let total = reader.as_ref().map_or(0, SnapshotReader::len_bytes);
    let progress = Progress::new("reading the snapshot", total);
    Replay::open(target, reader, &|bytes| progress.add(bytes)).map_err(failed)
}

fn is_manifest(path: &Path) -> bool {
    SnapshotReader::open(&OsDisk, path).is_ok_and(|reader| reader.is_manifest())
}

/// Loads a manifest with damaged segments. Also returns the current records whose values are lost.
fn salvage(target: ReplayTarget, manifest: &Path) -> Result<(Replay, Vec<Record>), CommandError> {
    let failed = |error: StoreError| damaged(manifest, &error.into());
    let salvaged = salvage_manifest(Arc::new(OsDisk), manifest, &target.data_dir);
    let (path, lost) = salvaged.map_err(|error| failed(error.into()))?;
    let replay = load_snapshot(target, Some(&path))?;
    std::fs::remove_file(&path).io_context(path.display())?;
    let lost = lost_keys::current(replay.store(), lost).map_err(|error| failed(error.into()))?;
    Ok((replay, lost))
}

fn replay_log(replay: &mut Replay, wal: &WalReader) -> Result<(), ReplayError> {
    if let Some(snapshot) = replay.store().applied().0
        && conflicts(wal, snapshot)?
    {
        return Ok(());
    }
    let progress = Progress::new("replaying the log", 0);
    loop {
        let entries = wal.read(replay.next_index()..LogIndex(u64::MAX), READ_BYTES)?;
        if entries.is_empty() {
            return Ok(());
        }
        for entry in &entries {
            let _continues = replay.apply(entry, None)?;
            progress.add(entry.payload.len() as u64);
        }
    }
}

/// Returns whether the log has another entry at the snapshot's index. The node then stopped before
/// it discarded that entry and the later ones, none of which was committed.
fn conflicts(wal: &WalReader, snapshot: LogId) -> Result<bool, WalError> {
    match wal.read(snapshot.index..LogIndex(snapshot.index.0 + 1), 0) {
        Err(WalError::Purged { .. }) => Ok(false),
        entries => Ok(entries?.iter().any(|entry| entry.id != snapshot)),
    }
}

/// Keeps the node's name, addresses and settings, except those that lead to the old cluster.
fn new_record(mut record: StartRecord, old_cluster: ClusterId) -> StartRecord {
    let old_id = old_cluster.to_string();
    record.settings.retain(|key, value| {
        !OLD_CLUSTER_SETTINGS.contains(&key) && (key, value.as_str()) != ("cluster", Some(&old_id))
    });
    StartRecord {
        joining: None,
        joining_peers: false,
        forming: false,
        ..record
    }
}

fn single_node_cluster(identity: &Identity, name: &str, index: LogIndex) -> NewCluster {
    let last = LogId {
        term: Term(0),
        leader: NodeId(0),
        index,
    };
    let member = Member {
        name: name.to_owned(),
        incarnation: identity.incarnation,
        ..Member::default()
    };
    NewCluster {
        cluster_id: identity.cluster,
        last,
        membership: Membership {
            log_id: Some(last),
            voters: vec![[identity.node].into()],
            members: [(identity.node, member)].into(),
        },
    }
}

/// Converts an error that occurred in `path`, which the message names unless it does already.
fn damaged(path: &Path, error: &ReplayError) -> CommandError {
    let (path, mut message) = (path.display().to_string(), error.to_string());
    if !message.contains(&path) {
        message = format!("{path}: {message}");
    }
    let hint = match error.code() {
        ErrorCode::DiskFull => {
            "nothing was changed; recovery needs free space for two copies of the data"
        }
        ErrorCode::FormatTooNew => "run the version of hstore that wrote it, or a newer one",
        _ => DAMAGE_HINT,
    };
    CommandError::new(error.code(), message).hint(hint)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hstore_storage::wal::{LogEntry, Wal, WalOptions};

    use super::*;

    #[test]
    fn log_that_disagrees_with_the_snapshot_is_a_conflict() {
        let id = |term, index| LogId {
            term: Term(term),
            leader: NodeId(1),
            index: LogIndex(index),
        };
        let dir = tempfile::tempdir().unwrap();
        let options = WalOptions {
            segment_bytes: 1 << 16,
            ..WalOptions::default()
        };
        let (mut wal, _) = Wal::open(Arc::new(OsDisk::new()), dir.path(), options).unwrap();
        let entry = |index| LogEntry {
            id: id(1, index),
            payload: [1, 0].as_slice().into(),
        };
        wal.append((0..4).map(entry).collect()).unwrap();
        wal.purge(id(1, 1)).unwrap();
        wal.close().unwrap();
        let wal = WalReader::open(&OsDisk::new(), dir.path()).unwrap();
        for (snapshot, expected) in [
            (id(1, 1), false),
            (id(1, 2), false),
            (id(2, 2), true),
            (id(2, 9), false),
        ] {
            assert_eq!(conflicts(&wal, snapshot).unwrap(), expected, "{snapshot:?}");
        }
    }
}
