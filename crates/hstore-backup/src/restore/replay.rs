//! Fills the data directory of a new cluster from a snapshot and the log after it.
//!
//! Invariants:
//! - The result is exactly the requested point of one history, or an error.
//! - The new cluster has no backup target, so it never writes to the archive it came from.
//! - The new cluster has its own signing key, so the backup grants no access to it.

use std::path::Path;

use futures::StreamExt as _;
use hstore_core::auth::{Auth, ROOT_ROLE, TokenKey};
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex, Revision};
use hstore_node::{Replay, ReplayError};
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::dynamic_settings::options::{BACKUP, OFF};
use hstore_term::progress::Progress;
use hstore_term::{CommandError, command_error};

use super::chain::{Chain, MOVE_HINT, two_histories_hint};
use super::{Archive, Plan, RestorePoint, SnapshotFile, conflict};

/// Restores a state into an unfinished data directory.
#[derive(Clone, Copy, Debug)]
pub struct Restorer<'a> {
    builder: &'a DataDirBuilder,
    bump_revision: u64,
    mark_compacted: bool,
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
}

impl<'a> Restorer<'a> {
    /// Creates a restorer. See `Machine::into_new_cluster` for the last two arguments.
    pub fn new(builder: &'a DataDirBuilder, bump_revision: u64, mark_compacted: bool) -> Self {
        Restorer {
            builder,
            bump_revision,
            mark_compacted,
        }
    }

    /// Restores the state in a snapshot.
    pub fn restore_file(self, file: &SnapshotFile) -> Result<Restored, CommandError> {
        self.finish(self.load(file)?, file.read()?.header().cluster_id)
    }

    /// Restores a point in an archive.
    pub async fn restore_archive(
        self,
        archive: &Archive,
        plan: Plan<'_>,
    ) -> Result<Restored, CommandError> {
        let file = archive.open_snapshot(plan.snapshot, &self.builder.data);
        let loaded = file.await.and_then(|file| self.load(&file));
        let replay = loaded.map_err(|error| {
            with_remedy(
                error,
                "to use an older snapshot, move this one out of the archive",
            )
        })?;
        let mut chain = Chain::new(archive, replay);
        replay_log(&mut chain, archive, plan).await?;
        self.finish(chain.replay, plan.catalog.cluster())
    }

    fn load(self, file: &SnapshotFile) -> Result<Replay, CommandError> {
        let cluster = self.builder.initial_cluster(LogIndex(1)).cluster_id;
        load(file, &self.builder.data, cluster)
    }

    fn finish(self, replay: Replay, former_cluster: ClusterId) -> Result<Restored, CommandError> {
        let (machine, stats) = (replay.store().machine(), replay.store().stats());
        let (from, bump) = (machine.revision(), self.bump_revision);
        let Some(mut machine) = machine.into_new_cluster(bump, self.mark_compacted) else {
            return Err(command_error!(
                InvalidArgument,
                "revision {from} cannot be raised by {bump}"
            ));
        };
        let former_backup = machine.options().get(BACKUP.name).filter(|it| *it != OFF);
        let restored = Restored {
            former_cluster,
            revision: machine.revision(),
            keys: stats.keys,
            leases: machine.lease_count(),
            former_backup: former_backup.map(str::to_owned),
            needs_tls: needs_tls(machine.auth()),
        };
        machine.clear_option(BACKUP.name);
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

async fn replay_log(
    chain: &mut Chain<'_>,
    archive: &Archive,
    plan: Plan<'_>,
) -> Result<(), CommandError> {
    let (until, time_us) = match plan.point {
        RestorePoint::Latest => (None, u64::MAX),
        RestorePoint::Revision(revision) => (Some(revision), u64::MAX),
        RestorePoint::Time(time_us) => (None, time_us),
    };
    let base = plan.snapshot.name.point.index;
    let mut conflict = conflict::find(archive, plan.catalog, base).await?;
    if let Some(conflict) = conflict.take_if(|it| it.index <= base) {
        return Err(conflict.error.hint(two_histories_hint(None)));
    }
    let log = || plan.catalog.segments_after(base);
    let needed = log().take_while(|segment| plan.point.is_at_or_after(segment.name.last));
    let bytes = log().take(needed.count() + 1).map(|it| it.bytes).sum();
    let progress = Progress::new("replaying the log", bytes);
    let mut segments = std::pin::pin!(archive.read_segments(log().copied()));
    'log: while let Some((object, segment)) = segments.next().await {
        let segment = segment.map_err(|error| with_remedy(error, MOVE_HINT))?;
        let mut entries = segment.entries.iter();
        while let Some(entry) = entries.next() {
            let replay = &chain.replay;
            // Another leader may have recorded a different time for an entry that is repeated.
            if entry.time_us > time_us && entry.id.index >= replay.next_index() {
                let later = plan.catalog.segments_after(object.name.last.index);
                let later = later.map(|segment| segment.name.last.time_us);
                let mut times = entries.map(|entry| entry.time_us).chain(later);
                if !entry.is_time_exact {
                    return Err(ambiguous_time(replay, plan, "the times are not known"));
                } else if times.any(|later_us| later_us <= time_us) {
                    return Err(ambiguous_time(replay, plan, "the clock was set back"));
                }
                break 'log;
            }
            if let Some(conflict) = conflict.take_if(|it| it.index == entry.id.index) {
                let revision = Some(replay.store().revision());
                if until == revision {
                    break 'log;
                }
                return Err(conflict.error.hint(two_histories_hint(revision)));
            }
            if chain.apply(object.name, &segment, entry, until)?.is_break() {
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
        _ => Ok(()),
    }
}

fn ambiguous_time(replay: &Replay, plan: Plan<'_>, reason: &str) -> CommandError {
    let (point, revision) = (plan.point, replay.store().revision());
    command_error!(
        InvalidArgument,
        "cannot tell the state at {point}, because {reason} after revision {revision}"
    )
    .hint(format!(
        "use --to-revision with {revision} or a later revision"
    ))
}

/// Adds a remedy to an error that was caused by the contents of an object.
fn with_remedy(error: CommandError, remedy: &str) -> CommandError {
    match error.code {
        ErrorCode::DataCorrupt | ErrorCode::ClusterMismatch => error.hint(remedy),
        _other => error,
    }
}
