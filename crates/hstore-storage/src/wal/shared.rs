//! State shared by the writer and the readers: entry locations, recent entries and open files.
//!
//! Invariants:
//! 1. `tail` is a contiguous suffix of the log that includes every unsynced entry, so readers never
//!    need bytes that may not be in a file yet.
//! 2. `files` contains every segment that the index refers to. A file is recycled only after it has
//!    been removed from `files` and no reader holds it.
//! 3. Once `failed` is set, all reads fail, because appended entries may never become durable.

use std::{
    collections::{BTreeMap, VecDeque},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use hstore_core::id::LogId;

use super::{LogEntry, LogState, WalError, index::EntryIndex};
use crate::disk::File;

/// The approximate memory used by an entry in addition to its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The maximum number of synced entries in `tail`. Entries grow with the load, so this saves memory
/// under light load, where a reader that is further behind can afford to read the file.
const TAIL_LEN_MAX: usize = 512;

/// The shared state and its lock, which is never held across disk I/O.
pub(super) struct Shared {
    pub(super) dir: PathBuf,
    log: Mutex<Log>,
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) state: LogState,
    pub(super) index: EntryIndex,
    pub(super) tail: VecDeque<LogEntry>,
    tail_bytes: usize,
    pub(super) files: BTreeMap<u64, Arc<dyn File>>,
    pub(super) failed: Option<WalError>,
}

impl Shared {
    pub(super) fn new(dir: PathBuf, log: Log) -> Self {
        Shared {
            dir,
            log: Mutex::new(log),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Log> {
        // Ignore poisoning: the first panic already ends the process.
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    /// Creates the state of a newly opened WAL, in which all entries are durable and none is
    /// cached.
    pub(super) fn new(
        state: LogState,
        index: EntryIndex,
        files: BTreeMap<u64, Arc<dyn File>>,
    ) -> Self {
        Log {
            state,
            index,
            files,
            ..Log::default()
        }
    }

    pub(super) fn push_tail(&mut self, entry: LogEntry) {
        self.tail_bytes += weight(&entry);
        self.state.last = Some(entry.id);
        self.tail.push_back(entry);
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let next = last.map_or(0, |last| last.index.0 + 1);
        self.state.last = last;
        self.index.truncate_from(next);
        while let Some(removed) = self.tail.pop_back_if(|entry| entry.id.index.0 >= next) {
            self.tail_bytes -= weight(&removed);
        }
    }

    pub(super) fn purge(&mut self, purged: LogId) {
        self.state.purged = Some(purged);
        self.index.purge(purged.index.0);
        let is_purged = |id: LogId| id.index <= purged.index;
        while let Some(removed) = self.tail.pop_front_if(|entry| is_purged(entry.id)) {
            self.tail_bytes -= weight(&removed);
        }
        if self.state.last.is_none_or(is_purged) {
            self.state.last = Some(purged);
        }
    }

    /// Evicts the oldest entries until `tail` is within both limits. All must be durable.
    pub(super) fn mark_synced(&mut self, tail_bytes_max: usize) {
        while (self.tail_bytes > tail_bytes_max || self.tail.len() > TAIL_LEN_MAX)
            && let Some(removed) = self.tail.pop_front()
        {
            self.tail_bytes -= weight(&removed);
        }
    }
}

fn weight(entry: &LogEntry) -> usize {
    entry.payload.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use hstore_core::id::{LogIndex, NodeId, Term};

    use super::*;

    #[test]
    fn tail_keeps_a_limited_number_of_synced_entries() {
        let mut log = Log::default();
        for index in 0..2 * TAIL_LEN_MAX as u64 {
            let id = LogId {
                term: Term(1),
                leader: NodeId(1),
                index: LogIndex(index),
            };
            let payload = "entry".into();
            log.push_tail(LogEntry { id, payload });
        }
        assert_eq!(log.tail.len(), 2 * TAIL_LEN_MAX, "unsynced entries stay");
        log.mark_synced(usize::MAX);
        assert_eq!(log.tail[0].id.index.0, TAIL_LEN_MAX as u64);
    }
}
