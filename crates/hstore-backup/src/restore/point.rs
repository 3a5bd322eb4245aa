//! Replays a snapshot and the log after it, up to a chosen point.
//!
//! Invariant: the result is exactly the requested point of one history, or an error.

use std::path::Path;

use futures::StreamExt as _;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex, Revision};
use hstore_node::{Replay, ReplayError, encoded_proposals};
use hstore_term::progress::Progress;

use super::chain::{Chain, MOVE_HINT, two_histories_hint};
use super::plan::not_covered;
use super::{Archive, Plan, RestorePoint, SnapshotFile, conflict, time};
use crate::format::Entry;

/// Replays an archive up to the plan's point, into a new store of `cluster` in the directory
/// `data`. Also returns the time of the last entry that made a revision, if there was one.
pub(super) async fn replay_to_point<'a>(
    archive: &'a Archive,
    mut plan: Plan<'_>,
    data: &Path,
    cluster: ClusterId,
) -> Result<(Chain<'a>, Option<u64>), CodedError> {
    let candidates = match plan.point {
        RestorePoint::Time(time_us) => Some(start_before(archive, &mut plan, time_us).await?),
        RestorePoint::Latest | RestorePoint::Revision(_) => None,
    };
    let file = archive.open_snapshot(plan.snapshot, data);
    let loaded = file.await.and_then(|file| load(&file, data, cluster));
    let replay = loaded.map_err(|error| {
        with_remedy(
            error,
            "to use an older snapshot, move this one out of the archive",
        )
    })?;
    let mut chain = Chain::new(archive, replay);
    let written_us = replay_log(&mut chain, archive, plan, candidates).await?;
    Ok((chain, written_us))
}

/// Loads a snapshot into a new store in the directory `data`.
pub(super) fn load(
    file: &SnapshotFile,
    data: &Path,
    cluster: ClusterId,
) -> Result<Replay, CodedError> {
    let target = hstore_runtime::replay_target(data, cluster)?;
    let reader = file.read()?;
    let progress = Progress::new("loading the snapshot", reader.len_bytes());
    Replay::open(target, Some(reader), &|bytes| progress.add(bytes)).map_err(|error| match &error {
        ReplayError::Store(error) => file.error(error),
        _other => write_error(data, &error),
    })
}

pub(super) fn write_error(data: &Path, error: &ReplayError) -> CodedError {
    CodedError::new(error.code(), format!("{}: {error}", data.display()))
}

/// Moves `plan` to the newest snapshot before a time. Returns the first and the last entry that may
/// have been the newest then.
pub(super) async fn start_before(
    archive: &Archive,
    plan: &mut Plan<'_>,
    time_us: u64,
) -> Result<[LogIndex; 2], CodedError> {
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
) -> Result<Option<u64>, CodedError> {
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
    let progress = Progress::new("replaying the log", bytes);
    let mut written_us = None;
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
        Some(until) if until != revision => Err(coded_error!(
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
fn ambiguous_time(plan: Plan<'_>, first: Revision, last: LogIndex) -> CodedError {
    let ends = plan.catalog.segments().iter().map(|it| it.name.last);
    let ends = ends.chain(plan.catalog.snapshots().iter().map(|it| it.name.point));
    let end = ends.filter(|it| it.index >= last).min();
    let point = plan.point;
    let last = end.map_or(first, |it| it.revision.max(first));
    coded_error!(
        InvalidArgument,
        "cannot tell the state at {point}, because the clocks have stepped or disagreed, or the \
         times are not known; the candidates are revisions {first} to {last}"
    )
    .hint(format!(
        "use --to-revision {first} for the earliest one; to choose another, compare the \
         candidates with hstore-server backup export"
    ))
}

/// Adds a remedy to an error that was caused by the contents of an object.
fn with_remedy(error: CodedError, remedy: &str) -> CodedError {
    match error.code {
        ErrorCode::DataCorrupt | ErrorCode::ClusterMismatch => error.hint(remedy),
        _other => error,
    }
}
