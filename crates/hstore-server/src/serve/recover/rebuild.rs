//! Rebuilds the most complete state that a stopped node's files allow.
//!
//! Invariants:
//! - Every intact entry after the chosen snapshot is applied. A node does not store the commit
//!   index, and any of them may have been acknowledged.
//! - Every entry and record that is left out is accounted for in the returned losses.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_core::id::{LogId, LogIndex};
use hstore_node::{Replay, ReplayError, ReplayTarget};
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::SnapshotReader;
use hstore_storage::store::{ApplyItem, StoreError, resolve_manifest, salvage_segments};
use hstore_storage::wal::WalReader;
use hstore_term::CommandError;
use hstore_term::progress::Progress;

use super::losses::{Losses, LostEntries};
use super::sources::Sources;
use super::survivor::damaged;

/// Log bytes per read.
const READ_BYTES: usize = 4 * 1024 * 1024;

type NewTarget<'a> = &'a dyn Fn() -> Result<ReplayTarget, CommandError>;

/// Returns the state, and the data that it lacks.
pub(super) fn rebuild(
    sources: &mut Sources,
    target: NewTarget<'_>,
) -> Result<(Replay, Losses), CommandError> {
    let mut losses = Losses::default();
    let mut replay = load_base(sources, target, &mut losses)?;
    replay_log(&mut replay, sources, &mut losses)
        .map_err(|error| damaged(&sources.data, &error))?;
    Ok((replay, losses))
}

/// Loads one of the bases that lose the fewest entries, and an intact one if possible.
fn load_base(
    sources: &mut Sources,
    target: NewTarget<'_>,
    losses: &mut Losses,
) -> Result<Replay, CommandError> {
    let mut bases = sources.bases.clone();
    let fewest = bases.iter().map(|base| sources.lost_entries(base)).min();
    bases.retain(|base| Some(sources.lost_entries(base)) == fewest);
    for base in &bases {
        match load(target()?, base.snapshot.as_deref()) {
            Err(error) if error.code() == ErrorCode::DataCorrupt => {
                sources.note(&error.to_string());
            }
            replay => return replay.map_err(|error| damaged(&sources.data, &error)),
        }
    }
    let failed = |error: ReplayError| damaged(&sources.data, &error);
    let manifest = bases
        .into_iter()
        .find_map(|base| base.snapshot)
        .unwrap_or_default();
    let salvaged = salvage_segments(Arc::new(OsDisk), &manifest, &sources.scratch, &mut |lost| {
        losses.values.insert(lost.key.to_vec(), lost.meta);
    });
    let salvaged = salvaged.and_then(|(writer, revisions)| Ok((writer.finish()?, revisions)));
    let (path, revisions) = salvaged.map_err(|error| failed(StoreError::from(error).into()))?;
    losses.revisions = revisions;
    let replay = load(target()?, Some(&path)).map_err(failed)?;
    std::fs::remove_file(&path).io_context(path.display())?;
    Ok(replay)
}

fn load(target: ReplayTarget, path: Option<&Path>) -> Result<Replay, ReplayError> {
    let reader = path.map(|path| resolve_manifest(&OsDisk, SnapshotReader::open(&OsDisk, path)?));
    let reader = reader.transpose().map_err(StoreError::from)?;
    let total = reader.as_ref().map_or(0, SnapshotReader::len_bytes);
    let progress = Progress::new("reading the snapshot", total);
    Replay::open(target, reader, &|bytes| progress.add(bytes))
}

fn replay_log(
    replay: &mut Replay,
    sources: &Sources,
    losses: &mut Losses,
) -> Result<(), ReplayError> {
    losses.keep_current(replay.store())?;
    for (run, reader) in &sources.runs {
        skip_to(replay, run.start, losses)?;
        // The entries that the snapshot covers can only name the keys of lost revisions.
        let start = if losses.revisions.is_empty() {
            replay.next_index()
        } else {
            run.start
        };
        replay_run(replay, reader, start..run.end, losses)?;
    }
    let first = replay.next_index();
    losses.is_tail_lost = first < sources.end;
    if losses.is_tail_lost || !sources.is_end_known {
        let last = sources.is_end_known.then(|| LogIndex(sources.end.0 - 1));
        let after = replay.store().revision();
        losses.entries.push(LostEntries { first, last, after });
    }
    Ok(losses.keep_current(replay.store())?)
}

/// Applies a blank entry for each lost one before `next`.
fn skip_to(replay: &Replay, next: LogIndex, losses: &mut Losses) -> Result<(), ReplayError> {
    let store = replay.store();
    let first = replay.next_index();
    if first >= next {
        return Ok(());
    }
    let last = Some(LogIndex(next.0 - 1));
    let after = store.revision();
    losses.entries.push(LostEntries { first, last, after });
    let applied = store.stats().applied.unwrap_or_default();
    for index in (first.0..next.0).map(LogIndex) {
        store.apply(LogId { index, ..applied }, ApplyItem::Blank)?;
    }
    Ok(())
}

fn replay_run(
    replay: &mut Replay,
    reader: &WalReader,
    mut run: Range<LogIndex>,
    losses: &mut Losses,
) -> Result<(), ReplayError> {
    let progress = Progress::new("replaying the log", 0);
    let first_new = replay.next_index();
    while !run.is_empty() {
        for entry in reader.read(run.clone(), READ_BYTES)? {
            run.start = LogIndex(entry.id.index.0 + 1);
            let _continues = replay.apply(&entry, None)?;
            progress.add(entry.payload.len() as u64);
            if losses.is_empty() {
                continue;
            }
            for command in Replay::commands(&entry) {
                if entry.id.index < first_new {
                    losses.check_covered(replay.store(), &command)?;
                } else {
                    losses.check_applied(replay.store(), &command)?;
                }
            }
        }
    }
    Ok(())
}
