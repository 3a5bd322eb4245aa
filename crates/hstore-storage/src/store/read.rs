//! Range reads and key history reads, including their permission checks.
//!
//! Invariants:
//! - A read sees exactly the revision it started at, regardless of concurrent writes.
//! - If that revision is compacted during the read, the read returns `Compacted`, or restarts if it
//!   requested the latest revision. It never returns a partial result.
//! - Permissions are checked as of the same applied entry that the read sees.
//! - Every fetched record, except the most recent one, is charged to the response budget.
//! - A memory-only read does bounded work, however large its range is. It may read from the page
//!   cache, but never waits for the disk.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::command::Txn;
use hstore_core::outcome::Outcome;
use hstore_core::revision_gaps::RevisionGaps;

use hstore_core::auth::{Auth, AuthRefusal, Principal};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::machine::{self, RECORD_BYTES, Readable, View as _};
use hstore_core::outcome::Refusal;
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};

use super::read_view::{ReadFault, ReadView};
use super::walk::CompactionGuard;
use super::{ReadOutcome, Shared, Store, StoreFault};
use crate::engine::{EngineNumber, IoMode};

/// Number of restarts caused by compaction after which a read pauses compaction.
const RESTARTS_MAX: u32 = 3;

/// Limits the memory that a read may use for its response.
pub trait ResponseBudget {
    /// Reserves `bytes` more bytes. Returns false if the budget is exhausted.
    fn take(&self, bytes: usize) -> bool;

    /// Releases all reserved bytes, for example when the read restarts.
    fn clear(&self);

    /// Like `take`, for the value of record `index` of a range.
    fn take_value(&self, _index: usize, bytes: usize) -> ValueUse {
        if self.take(bytes) {
            ValueUse::Kept
        } else {
            ValueUse::Refused
        }
    }
}

/// What a response does with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueUse {
    /// The response holds it.
    Kept,
    /// The budget has noted its size, and its owner reads it again with [`Store::values`].
    Omitted,
    /// The budget is exhausted.
    Refused,
}

/// An unlimited [`ResponseBudget`], for reads whose size is already bounded.
#[derive(Clone, Copy, Debug)]
pub struct Unbounded;

impl ResponseBudget for Unbounded {
    fn take(&self, _bytes: usize) -> bool {
        true
    }

    fn clear(&self) {}
}

/// The result of a memory-only read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The read completed.
    Read(ReadOutcome),
    /// A value must be read from disk.
    NeedsDisk,
    /// The range has too many keys. Retry on a thread that may block.
    TakesLong,
    /// The response budget is exhausted.
    OverBudget,
}

/// The reason a key history read was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryRefusal {
    /// The principal lacks read permission for the key.
    Denied(AuthRefusal),
    /// The response budget is exhausted.
    OverBudget,
}

impl Store {
    /// Reads a range without permission checks or a budget. May read from disk.
    pub fn range(&self, range: &Range) -> Result<ReadOutcome, StoreFault> {
        let read = self.range_within(&Principal::Node, range, &Unbounded)?;
        Ok(read.expect("the budget is unbounded"))
    }

    /// Like [`Store::range`], but `principal` needs read permission for the entire range. Returns
    /// `None` if the response exceeds `budget`.
    pub fn range_within(
        &self,
        principal: &Principal,
        range: &Range,
        budget: &dyn ResponseBudget,
    ) -> Result<Option<ReadOutcome>, StoreFault> {
        match self.read_range(principal, range, IoMode::Blocking, budget) {
            Ok(outcome) => Ok(Some(outcome)),
            Err(ReadFault::OverBudget) => Ok(None),
            Err(ReadFault::Store(fault)) => Err(fault),
            Err(ReadFault::Removed | ReadFault::NeedsDisk | ReadFault::TooManyKeys) => {
                Err(missing_record(range.revision))
            }
        }
    }

    /// Reads a range from memory. Returns `None` if it needs the disk or has too many keys.
    pub fn try_range(&self, range: &Range) -> Result<Option<ReadOutcome>, StoreFault> {
        match self.try_range_within(&Principal::Node, range, &Unbounded)? {
            Attempt::Read(outcome) => Ok(Some(outcome)),
            Attempt::NeedsDisk | Attempt::TakesLong | Attempt::OverBudget => Ok(None),
        }
    }

    /// Like [`Store::try_range`], but `principal` needs read permission for the entire range, and
    /// the response must fit in `budget`.
    pub fn try_range_within(
        &self,
        principal: &Principal,
        range: &Range,
        budget: &dyn ResponseBudget,
    ) -> Result<Attempt, StoreFault> {
        let fault = match self.read_range(principal, range, IoMode::NonBlocking, budget) {
            Ok(outcome) => return Ok(Attempt::Read(outcome)),
            Err(fault) => fault,
        };
        // Do not hold on to the budget while the read waits to be retried.
        budget.clear();
        match fault {
            ReadFault::NeedsDisk | ReadFault::Removed => Ok(Attempt::NeedsDisk),
            ReadFault::TooManyKeys => Ok(Attempt::TakesLong),
            ReadFault::OverBudget => Ok(Attempt::OverBudget),
            ReadFault::Store(fault) => Err(fault),
        }
    }

    fn read_range(
        &self,
        principal: &Principal,
        range: &Range,
        mode: IoMode,
        budget: &dyn ResponseBudget,
    ) -> Result<ReadOutcome, ReadFault> {
        self.check_healthy().map_err(ReadFault::Store)?;
        let _index = match mode {
            IoMode::Blocking => self.hold_index().map_err(ReadFault::Store)?,
            IoMode::NonBlocking => self.try_hold_index().ok_or(ReadFault::TooManyKeys)?,
        };
        let view = ReadView::new(self, mode, budget);
        let mut restarts = 0;
        loop {
            budget.clear();
            // After repeated restarts, pause compaction to guarantee progress.
            let guard = (restarts == RESTARTS_MAX).then(|| CompactionGuard::new(self));
            let (initial, auth) = self.bounds_and_auth();
            let revision = initial.revision;
            // Most reads are of the current revision, and need no copy of the gaps.
            let gaps = (range.revision > Revision(0)).then(|| self.revision_gaps());
            let gaps = gaps.unwrap_or_default();
            if let Err(refusal) = auth.check_read(principal, &range.keys) {
                let result = Err(refusal.into());
                return Ok(ReadOutcome { revision, result });
            }
            let read = machine::read(&view, initial.readable(&gaps), range);
            view.check_complete()?;
            if let Ok(Err(refusal)) = read {
                let result = Err(refusal);
                return Ok(ReadOutcome { revision, result });
            }
            let wants_latest = range.revision <= Revision(0);
            let at = if wants_latest {
                revision
            } else {
                range.revision
            };
            let latest = self.bounds();
            if at >= latest.compacted || (guard.is_some() && latest.engine == initial.engine) {
                let result = read?;
                return Ok(ReadOutcome { revision, result });
            }
            if !wants_latest {
                let compacted = latest.compacted;
                let result = Err(Refusal::Compacted { compacted });
                return Ok(ReadOutcome { revision, result });
            }
            restarts = RESTARTS_MAX.min(restarts + 1);
        }
    }

    /// Runs a read-only transaction; see [`machine::read_txn`]. Returns `None` if the reply exceeds
    /// `budget`.
    pub fn txn_within(
        &self,
        principal: &Principal,
        txn: &Txn,
        budget: &dyn ResponseBudget,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Option<Outcome>, StoreFault> {
        let _index = self.hold_index()?;
        let mut view = ReadView::new(self, IoMode::Blocking, budget);
        let mut restarts = 0;
        loop {
            budget.clear();
            let guard = (restarts >= RESTARTS_MAX).then(|| CompactionGuard::new(self));
            let (initial, auth) = self.bounds_and_auth();
            let gaps = self.revision_gaps();
            let readable = initial.readable(&gaps);
            let result = machine::read_txn(&mut view, (&auth, principal), readable, txn, is_wanted);
            let latest = self.bounds();
            if latest.engine == initial.engine
                && (guard.is_some() || latest.compacted == initial.compacted)
            {
                return match result {
                    Ok(result) => Ok(Some(Outcome::new(initial.revision, result))),
                    Err(ReadFault::OverBudget) => Ok(None),
                    Err(ReadFault::Store(fault)) => Err(fault),
                    Err(_) => Err(missing_record(initial.revision)),
                };
            }
            restarts += 1;
        }
    }

    /// Returns up to `limit` records of `key` older than revision `before`, newest first, including
    /// tombstones. A value of 0 disables either bound.
    pub fn history(
        &self,
        key: &[u8],
        limit: usize,
        before: Revision,
    ) -> Result<Vec<Record>, StoreFault> {
        match self.history_within(&Principal::Node, key, limit, before, &Unbounded)? {
            Ok((_revision, records)) => Ok(records),
            Err(_error) => unreachable!("the node has full access and an unbounded budget"),
        }
    }

    /// Like [`Store::history`], but `principal` needs read permission for the key, and the response
    /// must fit in `budget`. Also returns the revision of the read.
    pub fn history_within(
        &self,
        principal: &Principal,
        key: &[u8],
        limit: usize,
        before: Revision,
        budget: &dyn ResponseBudget,
    ) -> Result<Result<(Revision, Vec<Record>), HistoryRefusal>, StoreFault> {
        let _index = self.hold_index()?;
        let limit = if limit == 0 { usize::MAX } else { limit };
        let before = if before <= Revision(0) {
            Revision(i64::MAX)
        } else {
            before
        };
        let key = Bytes::copy_from_slice(key);
        let keys = KeyRange::One(key.clone());
        let mut restarts = 0;
        loop {
            budget.clear();
            let guard = (restarts == RESTARTS_MAX).then(|| CompactionGuard::new(self));
            let (initial, metas) = {
                let shared = self.read();
                if let Err(refusal) = shared.auth.check_read(principal, &keys) {
                    return Ok(Err(HistoryRefusal::Denied(refusal)));
                }
                let bounds = shared.bounds();
                let metas =
                    shared
                        .index
                        .history(&key, bounds.compacted, bounds.revision, before, limit);
                (bounds, metas)
            };
            match self.load_values(&key, metas, budget) {
                Ok(records) => return Ok(Ok((initial.revision, records))),
                Err(ReadFault::OverBudget) => return Ok(Err(HistoryRefusal::OverBudget)),
                Err(ReadFault::Store(fault)) => return Err(fault),
                Err(ReadFault::Removed | ReadFault::NeedsDisk | ReadFault::TooManyKeys) => {}
            }
            if guard.is_some() && self.bounds().engine == initial.engine {
                return Err(missing_record(initial.revision));
            }
            restarts = RESTARTS_MAX.min(restarts + 1);
        }
    }

    fn load_values(
        &self,
        key: &Bytes,
        metas: Vec<Meta>,
        budget: &dyn ResponseBudget,
    ) -> Result<Vec<Record>, ReadFault> {
        let view = ReadView::new(self, IoMode::Blocking, budget);
        let load = |meta: Meta| {
            let value = if meta.is_tombstone() {
                Bytes::new()
            } else {
                view.value(key, &meta)?
            };
            view.hold(RECORD_BYTES + key.len() + value.len())?;
            let key = key.clone();
            Ok(Record { key, value, meta })
        };
        metas.into_iter().map(load).collect()
    }

    /// Returns the read bounds and the auth state as of the same applied entry.
    pub(super) fn bounds_and_auth(&self) -> (ReadBounds, Arc<Auth>) {
        let shared = self.read();
        (shared.bounds(), Arc::clone(&shared.auth))
    }

    pub(super) fn bounds(&self) -> ReadBounds {
        self.read().bounds()
    }
}

/// The range of readable revisions and the engine that holds them.
pub(super) struct ReadBounds {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) engine: Option<EngineNumber>,
}

impl ReadBounds {
    /// `gaps` must be read after the bounds. A gap that is missing then has been compacted, which
    /// the caller finds when it compares the bounds after its read.
    pub(super) fn readable<'a>(&self, gaps: &'a RevisionGaps) -> Readable<'a> {
        Readable {
            compacted: self.compacted,
            current: self.revision,
            gaps,
        }
    }
}

impl Shared {
    pub(super) fn bounds(&self) -> ReadBounds {
        ReadBounds {
            revision: self.revision,
            compacted: self.compacted,
            engine: self.engine.as_ref().map(|active| active.number),
        }
    }
}

pub(super) fn missing_record(revision: Revision) -> StoreFault {
    StoreFault::damaged(format!(
        "a record visible at revision {revision} is missing"
    ))
}

#[cfg(test)]
mod tests;
