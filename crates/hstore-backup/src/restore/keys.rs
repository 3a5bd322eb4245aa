//! Reads the keys of a backup at one point, through a store in a temporary directory.
//!
//! Invariant: a point that the backup does not cover is an error, never rounded to a nearby one.

use std::path::Path;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::clock_history::TimeQuery;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::{ClusterId, Revision};
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use hstore_node::Replay;
use hstore_storage::store::{PageRequest, Store, StoreFault, TimeRefusal};

use super::point::{load, replay_to_point};
use super::{Archive, Plan, RestorePoint, SnapshotFile, timestamp};

const PAGE_KEYS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The keys of a cluster at one revision. Drop it before its directory is removed.
pub struct KeysAt {
    replay: Replay,
    /// The cluster that the backup came from.
    pub cluster: ClusterId,
    /// The revision that is read.
    pub revision: Revision,
}

impl KeysAt {
    /// Replays an archive up to the plan's point, in the directory `scratch`.
    pub async fn replay(
        archive: &Archive,
        plan: Plan<'_>,
        scratch: &Path,
    ) -> Result<KeysAt, CodedError> {
        let cluster = plan.catalog.cluster();
        let (chain, _written_us) = replay_to_point(archive, plan, scratch, cluster).await?;
        Ok(KeysAt {
            revision: chain.replay.store().revision(),
            replay: chain.replay,
            cluster,
        })
    }

    /// Loads a snapshot into the directory `scratch`, and finds `point` in its history.
    pub fn load(
        file: &SnapshotFile,
        point: RestorePoint,
        scratch: &Path,
    ) -> Result<KeysAt, CodedError> {
        let cluster = file.read()?.header().cluster_id;
        let replay = load(file, scratch, cluster)?;
        let store = replay.store();
        let revision = match point {
            RestorePoint::Latest => store.revision(),
            RestorePoint::Revision(revision) => revision,
            RestorePoint::Time(time_us) => revision_at(store, time_us)?,
        };
        if !(store.compacted()..=store.revision()).contains(&revision) {
            return Err(not_in_history(store, point));
        }
        Ok(KeysAt {
            replay,
            cluster,
            revision,
        })
    }

    /// Returns the records under `prefix` in key order, one page of bounded size at a time.
    pub fn pages(&self, prefix: &[u8]) -> impl Iterator<Item = Result<Vec<Record>, CodedError>> {
        let mut rest = Some(KeyRange::prefix(&Bytes::copy_from_slice(prefix)));
        std::iter::from_fn(move || {
            let request = PageRequest {
                principal: Principal::Node,
                keys: rest.take()?,
                revision: self.revision,
                keys_max: PAGE_KEYS_MAX,
                bytes_max: PAGE_BYTES_MAX,
                keys_only: false,
            };
            let page = match self.replay.store().page(&request) {
                Ok((_current, Ok(page))) => page,
                Ok((_current, Err(refusal))) => {
                    let message = format!("cannot read revision {}: {refusal}", self.revision);
                    return Some(Err(CodedError::new(refusal.code(), message)));
                }
                Err(fault) => return Some(Err(read_error(&fault))),
            };
            if let Some(last) = page.records.last().filter(|_| page.more) {
                let next = [&last.key[..], &[0]].concat();
                rest = Some(request.keys.starting_at(next.into()));
            }
            Some(Ok(page.records))
        })
    }
}

/// Returns the revision that was current at a time, by the history in a snapshot.
fn revision_at(store: &Store, time_us: u64) -> Result<Revision, CodedError> {
    let point = RestorePoint::Time(time_us);
    let query = TimeQuery {
        time_ms: time_us / 1000,
        is_age: false,
    };
    let history = store.with_machine(|machine| machine.clock_history().clone());
    // The cluster may have had writes after the snapshot's last entry.
    if history.is_empty()
        || store
            .stamp_clock()
            .is_none_or(|it| it.now_ms < query.time_ms)
    {
        return Err(not_in_history(store, point));
    }
    let found = store.revision_at(query, &history);
    match found.map_err(|fault| read_error(&fault))? {
        Ok(selection) => Ok(selection.revision),
        Err(TimeRefusal::Ambiguous([first, last]) | TimeRefusal::ClockAhead([first, last])) => {
            let error = coded_error!(
                InvalidArgument,
                "cannot tell the state at {point}, because the clocks have stepped or disagreed; \
                 the candidates are revisions {first} to {last}"
            );
            Err(error.hint("choose one with --to-revision"))
        }
        Err(_) => Err(not_in_history(store, point)),
    }
}

fn not_in_history(store: &Store, point: RestorePoint) -> CodedError {
    let first = store.compacted().max(Revision::EMPTY);
    let last = store.revision();
    let written_ms = store.time_of(last).ok().filter(|ms| *ms > 0);
    let written = written_ms.map_or_else(String::new, |ms| {
        format!(
            ", last written at {}",
            timestamp::format(ms.saturating_mul(1000))
        )
    });
    coded_error!(InvalidArgument, "the snapshot does not cover {point}").hint(format!(
        "choose an available revision, or omit the point to read the newest one\navailable: \
         revisions {first} to {last}{written}"
    ))
}

fn read_error(fault: &StoreFault) -> CodedError {
    CodedError::new(
        fault.code(),
        format!("cannot read the temporary store: {fault}"),
    )
}
