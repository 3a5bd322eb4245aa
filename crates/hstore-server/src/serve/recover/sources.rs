//! Finds the snapshots and log entries that a stopped node still has, and where its log ended.
//!
//! Invariant: the node's files are only read. Repairs run in a scratch directory, on a copy of the
//! store and on links to the snapshot files, which are never modified in place.

use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_core::id::{ClusterId, LogId, LogIndex, Term};
use hstore_node::{Identity, Stage, is_vote_outdated};
use hstore_runtime::replay_target;
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::{self, SnapshotHeader};
use hstore_storage::store::{LogRange, Store, StoreConfig, StoreError, StoreLimits};
use hstore_storage::wal::{Salvage, WalError, WalReader};
use hstore_term::CommandError;

use super::survivor::damaged;

/// The scratch subdirectories in which the snapshot is repaired and the store is opened.
const VIEWS: [&str; 2] = ["files", "engine"];

/// A state from which the log can be replayed. The default is the empty state.
#[derive(Clone, Default)]
pub(super) struct Base {
    pub(super) snapshot: Option<PathBuf>,
    /// The first entry that the state does not include.
    pub(super) next: LogIndex,
}

/// The usable parts of a data directory.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) data: PathBuf,
    pub(super) scratch: PathBuf,
    /// In order of preference. Their segments have not been verified.
    pub(super) bases: Vec<Base>,
    /// The runs of consecutive intact entries, in order.
    pub(super) runs: Vec<(Range<LogIndex>, WalReader)>,
    /// Some file proves that all entries before this one existed.
    pub(super) end: LogIndex,
    /// Whether some file proves that the node applied no later entry.
    pub(super) is_end_known: bool,
    /// The end of the log and the snapshot, unless the vote or that end may be lost.
    log_end: Option<LogIndex>,
    /// The last vote in the log.
    vote: Option<Vec<u8>>,
    /// The last entry that is known to have been synced.
    synced: Option<LogIndex>,
    /// The damage that was found, whether or not it loses data.
    pub(super) damage: Vec<String>,
}

impl Sources {
    /// Examines the locked directory `data`. The result refers to files in `scratch`.
    pub(super) fn find(
        data: &Path,
        scratch: &Path,
        cluster: ClusterId,
    ) -> Result<Sources, CommandError> {
        let mut sources = Sources {
            data: data.to_owned(),
            scratch: scratch.to_owned(),
            ..Sources::default()
        };
        let [files, engine] = VIEWS.map(|name| scratch.join(name));
        let snapshots = data.join("snapshots");
        let wal = data.join("wal");
        for view in [&files, &engine] {
            clone_tree(&snapshots, &view.join("snapshots"), |from, to| {
                symlink(from, to)
            })
            .io_context(snapshots.display())?;
        }
        let snapshot = sources.find_snapshot(&files.join("snapshots"), cluster);
        let snapshot = snapshot.map_err(|error| damaged(&snapshots, &error.into()))?;
        sources.bases.push(Base::default());
        // A restored node has only its initial snapshot until it starts.
        let is_restored = snapshot.is_some_and(|last| last.term == Term(0));
        if is_restored && !wal.exists() && !data.join("store").exists() {
            sources.is_end_known = true;
            return Ok(sources);
        }
        sources
            .find_log(&wal, snapshot)
            .map_err(|error| damaged(&wal, &error.into()))?;
        if let Err(error) = sources.find_store(&engine, cluster) {
            // The store may be intact, and have the only copy of some writes.
            if error.code == ErrorCode::DiskFull {
                return Err(error);
            }
            sources.note(&format!("cannot use the store: {}", error.message()));
        }
        Ok(sources)
    }

    /// Returns the number of entries after `base` that are known to be lost.
    pub(super) fn lost_entries(&self, base: &Base) -> u64 {
        let runs = self.runs.iter();
        let intact = runs.map(|(run, _)| run.end.0.saturating_sub(run.start.max(base.next).0));
        (self.end.0 - base.next.0).saturating_sub(intact.sum())
    }

    /// Returns whether the node has its vote and all synced entries, and has not been fenced.
    /// `last` is the last entry in any of its files.
    pub(super) fn is_trusted(&self, last: LogId) -> bool {
        let successor = Identity::read(&OsDisk, &self.data.join("replacement"));
        let is_fenced = matches!(successor, Ok(Some(it)) if it.stage == Stage::Unassigned);
        let has_vote = !is_vote_outdated(self.vote.as_deref(), last);
        !is_fenced && has_vote && self.log_end.is_some() && self.log_end >= self.synced
    }

    /// Records damage, under the paths of the node's own files.
    pub(super) fn note(&mut self, damage: &str) {
        let damage = VIEWS.iter().fold(damage.to_owned(), |text, view| {
            let view = self.scratch.join(view);
            text.replace(&*view.to_string_lossy(), &self.data.to_string_lossy())
        });
        if !self.damage.contains(&damage) {
            self.damage.push(damage);
        }
    }

    /// Returns the last entry of the newest valid snapshot.
    fn find_snapshot(
        &mut self,
        dir: &Path,
        cluster: ClusterId,
    ) -> Result<Option<LogId>, StoreError> {
        if let Some(path) = snapshot::repair_from_copy(&OsDisk, dir)? {
            self.note(&format!("{} is damaged or missing", path.display()));
        }
        let newest = snapshot::newest_valid(&OsDisk, dir)?;
        for (path, error) in newest.damaged {
            self.note(&error.to_string());
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some((index, _term)) = snapshot::parse_file_name(&name) {
                self.extend_to(index);
            }
        }
        let Some((path, header)) = newest.snapshot else {
            return Ok(None);
        };
        if header.cluster_id != cluster {
            return Err(StoreError::ForeignSnapshot {
                path: fs::read_link(&path).unwrap_or(path),
                found: header.cluster_id,
                expected: cluster,
            });
        }
        self.add_base(path, &header);
        Ok(Some(header.last))
    }

    fn find_log(&mut self, dir: &Path, snapshot: Option<LogId>) -> Result<(), WalError> {
        let log = if dir.exists() {
            Salvage::read(&OsDisk, dir)?
        } else {
            Salvage::default()
        };
        let (state, knows_last) = log.last_state();
        self.is_end_known = knows_last && state.last.is_some();
        self.runs = log.runs().collect();
        self.vote = state.vote.as_deref().map(Vec::from);
        self.log_end = log
            .state()
            .and_then(|it| it.last.iter().chain(&snapshot).map(|id| id.index).max());
        let first = LogIndex(state.purged.map_or(0, |purged| purged.index.0 + 1));
        if log.state().is_none() || !self.is_end_known || log.intact_from() > first {
            self.note(&format!(
                "the log in {} is damaged or missing",
                dir.display()
            ));
        }
        if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.index >= first)
            && let Some(position) = self
                .runs
                .iter()
                .position(|(run, _)| run.contains(&snapshot.index))
            && conflicts(&self.runs[position].1, snapshot)?
        {
            self.runs.drain(..=position);
            if self.runs.is_empty() {
                return Ok(());
            }
        }
        if let Some(last) = state.last {
            self.extend_to(last.index);
        }
        Ok(())
    }

    fn find_store(&mut self, view: &Path, cluster: ClusterId) -> Result<(), CommandError> {
        let store = self.data.join("store");
        let copy = view.join("store");

        let target = replay_target(view, cluster)?;
        let setup = StoreConfig {
            limits: StoreLimits::default(),
            cluster_id: cluster,
            engines: target.engines,
            disk: target.disk,
            snapshots: view.join("snapshots"),
            log: LogRange::default(),
        };
        self.synced = Store::watermark(&setup);
        if let Some(synced) = self.synced {
            if synced >= self.end {
                self.note(&format!(
                    "the log has lost its end, up to entry {synced} at least"
                ));
                self.is_end_known = false;
            }
            self.extend_to(synced);
        }
        clone_tree(&store, &copy, |from, to| fs::copy(from, to).map(drop))
            .io_context(store.display())?;
        let failed = |error: StoreError| damaged(&store, &error.into());
        if let Some(closed) = Store::closed_at(&setup).map_err(|it| failed(it.into()))? {
            self.extend_to(closed.index);
            self.synced = self.synced.max(Some(closed.index));
            self.is_end_known |= self.end.0 == closed.index.0 + 1;
        }
        if let Some((path, header)) =
            Store::checkpoint_engine(setup, |_membership| true).map_err(failed)?
        {
            self.add_base(path, &header);
        }
        Ok(fs::remove_dir_all(&copy).io_context(copy.display())?)
    }

    fn add_base(&mut self, path: PathBuf, header: &SnapshotHeader) {
        self.extend_to(header.last.index);
        self.bases.push(Base {
            snapshot: Some(path),
            next: LogIndex(header.last.index.0 + 1),
        });
    }

    fn extend_to(&mut self, last: LogIndex) {
        self.end = self.end.max(LogIndex(last.0.saturating_add(1)));
    }
}

/// Recreates the directories below `from`, and passes each file to `clone`. Temporary files and
/// damage markers are left out, because a repair would write to them.
fn clone_tree(from: &Path, to: &Path, clone: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    if !from.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(std::path::absolute(from)?)? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            clone_tree(&from, &to, clone)?;
        } else if from
            .extension()
            .is_none_or(|it| it != "tmp" && it != "damaged")
        {
            clone(&from, &to)?;
        }
    }
    Ok(())
}

/// Returns whether the log has another entry at the snapshot's index. The node then stopped before
/// it discarded that entry and the later ones, none of which was committed.
fn conflicts(wal: &WalReader, snapshot: LogId) -> Result<bool, WalError> {
    match wal.read(snapshot.index..LogIndex(snapshot.index.0 + 1), 0) {
        Err(WalError::Purged { .. }) => Ok(false),
        entries => Ok(entries?.iter().any(|entry| entry.id != snapshot)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hstore_core::id::NodeId;
    use hstore_storage::wal::{LogEntry, Wal, WalOptions};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            term: Term(term),
            leader: NodeId(1),
            index: LogIndex(index),
        }
    }

    #[test]
    fn log_whose_vote_is_older_than_the_snapshot_is_not_trusted() {
        const VOTE_OF_TERM_3: &[u8] = &[1, 8, 3, 16, 1, 24, 1];
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(OsDisk::new());
        let (mut wal, _) = Wal::open(disk, dir.path(), WalOptions::default()).unwrap();
        wal.save_vote(VOTE_OF_TERM_3.into()).unwrap();
        wal.close().unwrap();
        for (snapshot, expected) in [(id(3, 9), true), (id(4, 9), false)] {
            let mut sources = Sources::default();
            sources.find_log(dir.path(), Some(snapshot)).unwrap();
            assert_eq!(sources.is_trusted(snapshot), expected);
        }
    }

    #[test]
    fn log_that_disagrees_with_the_snapshot_is_a_conflict() {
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
