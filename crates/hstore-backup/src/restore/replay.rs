//! Fills the data directory of a new cluster from a snapshot and the log after it.
//!
//! Invariants:
//! - The result is exactly the requested point of one history, or an error.
//! - The new cluster has no backup target, so it never writes to the archive it came from.
//! - The new cluster has its own signing key, so the backup grants no access to it.

use std::path::Path;

use futures::StreamExt as _;
use hstore_core::auth::{Auth, PasswordHash, ROOT_ROLE, TokenKey};
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex, Revision};
use hstore_core::options::RESTORED_FROM;
use hstore_node::{Replay, ReplayError, encoded_proposals};
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::dynamic_settings::expected::stop_backup;
use hstore_term::progress::Progress;
use hstore_term::{CommandError, command_error};

use super::chain::{Chain, MOVE_HINT, two_histories_hint};
use super::plan::not_covered;
use super::{Archive, Plan, RestorePoint, SnapshotFile, conflict, time};
use crate::format::Entry;
use crate::lineage::{self, Ancestor};

/// Restores a state into an unfinished data directory.
#[derive(Clone, Copy, Debug)]
pub struct Restorer<'a> {
    builder: &'a DataDirBuilder,
    bump_revision: u64,
    mark_compacted: bool,
    root_password: Option<&'a PasswordHash>,
}

/// A summary of a restored state.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The cluster that the state came from.
    pub former_cluster: ClusterId,
    /// The revision of the new cluster.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The backup target that the former cluster had.
    pub former_backup: Option<String>,
    /// Whether authentication is enabled, but no administrator has a password. The cluster can then
    /// be managed only with a certificate.
    pub needs_tls: bool,
    /// When the last write was made, in microseconds since the Unix epoch, if that is known.
    pub written_us: Option<u64>,
    /// The number of users.
    pub users: u64,
    /// Whether authentication is enabled.
    pub is_auth_enabled: bool,
}

impl<'a> Restorer<'a> {
    /// Creates a restorer. See `Machine::into_new_cluster` for the last two arguments.
    pub fn new(builder: &'a DataDirBuilder, bump_revision: u64, mark_compacted: bool) -> Self {
        Restorer {
            builder,
            bump_revision,
            mark_compacted,
            root_password: None,
        }
    }

    /// Gives root this password in the new cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn with_root_password(mut self, password: Option<&'a PasswordHash>) -> Self {
        self.root_password = password;
        self
    }

    /// Restores the state in a snapshot.
    pub fn restore_file(self, file: &SnapshotFile) -> Result<Restored, CommandError> {
        self.finish(
            self.load(file)?,
            Ancestor::new(file.read()?.header().cluster_id, None),
            &[],
            None,
        )
    }

    /// Restores a point in an archive.
    pub async fn restore_archive(
        self,
        archive: &Archive,
        mut plan: Plan<'_>,
    ) -> Result<Restored, CommandError> {
        let candidates = match plan.point {
            RestorePoint::Time(time_us) => Some(start_before(archive, &mut plan, time_us).await?),
            RestorePoint::Latest | RestorePoint::Revision(_) => None,
        };
        let file = archive.open_snapshot(plan.snapshot, &self.builder.data);
        let loaded = file.await.and_then(|file| self.load(&file));
        let replay = loaded.map_err(|error| {
            with_remedy(
                error,
                "to use an older snapshot, move this one out of the archive",
            )
        })?;
        let mut chain = Chain::new(archive, replay);
        let written_us = replay_log(&mut chain, archive, plan, candidates).await?;
        let former = Ancestor::new(plan.catalog.cluster(), plan.catalog.head());
        self.finish(chain.replay, former, &plan.catalog.ancestors, written_us)
    }

    fn load(self, file: &SnapshotFile) -> Result<Replay, CommandError> {
        let cluster = self.builder.initial_cluster(LogIndex(1)).cluster_id;
        load(file, &self.builder.data, cluster)
    }

    fn finish(
        self,
        replay: Replay,
        former: Ancestor,
        earlier: &[Ancestor],
        written_us: Option<u64>,
    ) -> Result<Restored, CommandError> {
        let (machine, stats) = (replay.store().machine(), replay.store().stats());
        let (from, bump) = (machine.revision(), self.bump_revision);
        let stamp_ms = replay.store().time_of(from).ok().filter(|ms| *ms > 0);
        let mut ancestors = lineage::ancestors(machine.options(), machine.topology());
        lineage::add_heads(&mut ancestors, earlier);
        ancestors.push(former);
        let Some(mut machine) = machine.into_new_cluster(bump, self.mark_compacted) else {
            return Err(command_error!(
                InvalidArgument,
                "revision {from} cannot be raised by {bump}"
            ));
        };
        if let Some(password) = self.root_password {
            let set = machine.set_root_password(password.clone());
            set.map_err(|refusal| CommandError::new(refusal.code(), refusal.to_string()))?;
        }
        let former_backup = stop_backup(&mut machine);
        let restored = Restored {
            former_cluster: former.cluster,
            revision: machine.revision(),
            keys: stats.keys,
            leases: machine.lease_count(),
            former_backup,
            needs_tls: needs_tls(machine.auth()),
            written_us: written_us.or(stamp_ms.map(|ms| ms.saturating_mul(1000))),
            users: machine.auth().users().count() as u64,
            is_auth_enabled: machine.auth().is_enabled(),
        };
        machine.set_initial_option(RESTORED_FROM, lineage::encode(&ancestors));
        machine.replace_token_key(TokenKey(rand::random()));
        let last = LogIndex(replay.next_index().0.saturating_sub(1).max(1));
        let initial = self.builder.initial_cluster(last);
        let progress = Progress::new("writing the data directory", stats.used_bytes());
        let written = replay.finish(&initial, machine, &|bytes| progress.add(bytes));
        written.map_err(|error| write_error(&self.builder.data, &error))?;
        self.builder.write_identity(&initial)?;
        self.builder.finish()?;
        Ok(restored)
    }
}

/// Loads a snapshot into a new store in the directory `data`.
pub(super) fn load(
    file: &SnapshotFile,
    data: &Path,
    cluster: ClusterId,
) -> Result<Replay, CommandError> {
    let target = hstore_runtime::replay_target(data, cluster)?;
    let reader = file.read()?;
    let progress = Progress::new("loading the snapshot", reader.len_bytes());
    Replay::open(target, Some(reader), &|bytes| progress.add(bytes)).map_err(|error| match &error {
        ReplayError::Store(error) => file.error(error),
        _other => write_error(data, &error),
    })
}

fn write_error(data: &Path, error: &ReplayError) -> CommandError {
    CommandError::new(error.code(), format!("{}: {error}", data.display()))
}

fn needs_tls(auth: &Auth) -> bool {
    let users = auth.users().filter_map(|name| auth.user(name));
    let mut admins = users.filter(|user| user.roles().any(|role| role == ROOT_ROLE));
    auth.is_enabled() && admins.all(|user| user.password().is_none())
}

/// Moves `plan` to the newest snapshot before a time. Returns the first and the last entry that may
/// have been the newest then.
async fn start_before(
    archive: &Archive,
    plan: &mut Plan<'_>,
    time_us: u64,
) -> Result<[LogIndex; 2], CommandError> {
    let not_covered = || not_covered(archive, archive.catalogs(), plan.point);
    let located = time::locate(archive, plan.catalog, time_us).await?;
    let [first, last] = located.ok_or_else(not_covered)?;
    let ranges = plan.catalog.ranges();
    let range = ranges.iter().rfind(|it| it.first.index <= last);
    let range = range
        .filter(|it| first <= it.last.index)
        .ok_or_else(not_covered)?;
    if first < range.first.index || last > range.last.index {
        return Err(ambiguous_time(*plan, range.first.revision, last));
    }
    let mut snapshots = plan.catalog.snapshots().iter();
    let snapshot = snapshots.rfind(|it| it.name.point.index <= first);
    plan.snapshot = *snapshot.expect("the range starts with such a snapshot");
    Ok([first, last])
}

/// Returns the time of the last entry that made a revision, if there was one. With `candidates`,
/// the replay ends at the first, and fails if the others would change the state.
async fn replay_log(
    chain: &mut Chain<'_>,
    archive: &Archive,
    plan: Plan<'_>,
    candidates: Option<[LogIndex; 2]>,
) -> Result<Option<u64>, CommandError> {
    let until = match plan.point {
        RestorePoint::Revision(revision) => Some(revision),
        RestorePoint::Latest | RestorePoint::Time(_) => None,
    };
    let [certain, possible] = candidates.unwrap_or([LogIndex(u64::MAX); 2]);
    let base = plan.snapshot.name.point.index;
    let mut conflict = conflict::find(archive, plan.catalog, base).await?;
    if let Some(conflict) = conflict.take_if(|it| it.index <= base) {
        return Err(conflict.error.hint(two_histories_hint(None)));
    }
    let log = || {
        let all = plan.catalog.segments_after(base);
        all.take_while(move |segment| segment.name.first <= possible)
    };
    let needed = log().take_while(|it| until.is_none_or(|until| it.name.last.revision <= until));
    let bytes = log().take(needed.count() + 1).map(|it| it.bytes).sum();
    let (progress, mut written_us) = (Progress::new("replaying the log", bytes), None);
    let mut segments = std::pin::pin!(archive.read_segments(log().copied()));
    'log: while let Some((object, segment)) = segments.next().await {
        let segment = segment.map_err(|error| with_remedy(error, MOVE_HINT))?;
        for entry in segment.entries.iter().filter(|it| it.id.index <= possible) {
            let revision = chain.replay.store().revision();
            if entry.id.index > certain && has_commands(entry) {
                return Err(ambiguous_time(plan, revision, possible));
            }
            if let Some(conflict) = conflict.take_if(|it| it.index == entry.id.index) {
                if until == Some(revision) {
                    break 'log;
                }
                return Err(conflict.error.hint(two_histories_hint(Some(revision))));
            }
            let flow = chain.apply(object.name, &segment, entry, until)?;
            if chain.replay.store().revision() > revision {
                written_us = Some(entry.time_us);
            }
            if flow.is_break() {
                break 'log;
            }
        }
        progress.add(object.bytes);
    }
    let revision = chain.replay.store().revision();
    match until {
        Some(until) if until != revision => Err(command_error!(
            DataCorrupt,
            "the log in {archive} leads to revision {revision} instead of {until}"
        )),
        _ => Ok(written_us),
    }
}

fn has_commands(entry: &Entry) -> bool {
    !encoded_proposals(&entry.payload).is_empty()
}

/// Returns the error for a time whose candidates span from revision `first` to the entry `last`.
fn ambiguous_time(plan: Plan<'_>, first: Revision, last: LogIndex) -> CommandError {
    let ends = plan.catalog.segments().iter().map(|it| it.name.last);
    let ends = ends.chain(plan.catalog.snapshots().iter().map(|it| it.name.point));
    let end = ends.filter(|it| it.index >= last).min();
    let (point, last) = (plan.point, end.map_or(first, |it| it.revision.max(first)));
    command_error!(
        InvalidArgument,
        "cannot tell the state at {point}, because the clocks have stepped or disagreed, or the \
         times are not known; the candidates are revisions {first} to {last}"
    )
    .hint(format!(
        "use --to-revision {first} for the earliest one; to choose another, restore with \
         --to-revision {last} into a scratch directory, and inspect it with hstore-cli history"
    ))
}

/// Adds a remedy to an error that was caused by the contents of an object.
fn with_remedy(error: CommandError, remedy: &str) -> CommandError {
    match error.code {
        ErrorCode::DataCorrupt | ErrorCode::ClusterMismatch => error.hint(remedy),
        _other => error,
    }
}
