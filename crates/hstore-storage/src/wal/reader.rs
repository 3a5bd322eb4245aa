//! Reads entries concurrently with the writer: recent ones from memory, older ones from disk.
//!
//! Invariants:
//! 1. A read returns contiguous entries from a single point in time.
//! 2. The location, index and checksum of every record read from disk are verified.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use hstore_core::id::LogIndex;

use super::{
    LogEntry, LogState, WalError,
    file_names::segment_name,
    index::Location,
    record::decode_entry,
    shared::{Log, Shared},
};
use crate::disk::File;
use crate::scrub::is_damage;

/// Reads the WAL from any thread, concurrently with the writer.
#[derive(Clone)]
pub struct WalReader {
    shared: Arc<Shared>,
}

/// Adjacent records in one segment, fetched with a single read.
struct Run {
    file: Arc<dyn File>,
    segment: u64,
    offset: u32,
    /// The log index of the first record.
    index: u64,
    /// The size of each record.
    records: Vec<u32>,
    /// The total size.
    bytes: u32,
}

impl WalReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        WalReader { shared }
    }

    /// Returns contiguous entries from the start of `range`, stopping at `bytes_max` or the end of
    /// the log. Returns at least one entry if the start is in the log.
    pub fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, WalError> {
        let (runs, tail) = {
            let log = self.shared.lock();
            plan_read(&log, range, bytes_max)?
        };
        let mut entries = Vec::new();
        for run in runs {
            self.read_run(&run, &mut entries)?;
        }
        entries.extend(tail);
        Ok(entries)
    }

    /// Returns whether all entries from `start` on are in memory, so that reading them cannot
    /// block.
    pub fn is_in_memory(&self, start: LogIndex) -> bool {
        let log = self.shared.lock();
        match log.tail.front() {
            Some(first) => first.id.index <= start,
            None => log.state.last.is_none_or(|last| last.index < start),
        }
    }

    /// Returns the current bounds of the log.
    pub fn state(&self) -> LogState {
        self.shared.lock().state
    }

    fn read_run(&self, run: &Run, entries: &mut Vec<LogEntry>) -> Result<(), WalError> {
        let mut buffer = vec![0; run.bytes as usize];
        run.file
            .read_exact_at(run.offset.into(), &mut buffer)
            .map_err(|error| {
                if is_damage(&error) {
                    return WalError::Corrupt {
                        segment: run.segment,
                        offset: run.offset.into(),
                    };
                }
                WalError::io(
                    "read",
                    &self.shared.dir.join(segment_name(run.segment)),
                    error,
                )
            })?;
        let mut rest = Bytes::from(buffer);
        let mut offset = run.offset;
        for (index, &bytes) in (run.index..).zip(&run.records) {
            let record = rest.split_to(bytes as usize);
            let (id, payload) = decode_entry(&record, run.segment, offset)
                .filter(|(id, _)| id.index.0 == index)
                .ok_or(WalError::Corrupt {
                    segment: run.segment,
                    offset: offset.into(),
                })?;
            entries.push(LogEntry { id, payload });
            offset += bytes;
        }
        Ok(())
    }
}

/// Splits a read into runs to fetch from disk and entries that are already in memory.
fn plan_read(
    log: &Log,
    range: Range<LogIndex>,
    bytes_max: usize,
) -> Result<(Vec<Run>, Vec<LogEntry>), WalError> {
    if let Some(error) = &log.failed {
        return Err(error.clone());
    }
    let end = range
        .end
        .0
        .min(log.state.last.map_or(0, |last| last.index.0 + 1));
    if range.start.0 >= end {
        return Ok((Vec::new(), Vec::new()));
    }
    if log.index.get(range.start.0).is_none() {
        return Err(WalError::Purged { index: range.start });
    }
    let tail_first = log.tail.front().map_or(end, |entry| entry.id.index.0);
    let mut runs: Vec<Run> = Vec::new();
    let mut taken_bytes = 0;
    let mut index = range.start.0;
    while index < end {
        let location = log
            .index
            .get(index)
            .expect("the index is contiguous up to the last entry");
        taken_bytes += location.bytes as usize;
        if index > range.start.0 && taken_bytes > bytes_max {
            break;
        }
        if index < tail_first {
            extend_runs(&mut runs, log, index, location);
        }
        index += 1;
    }
    let from_tail = range.start.0.max(tail_first)..index;
    let tail = from_tail
        .map(|index| log.tail[(index - tail_first) as usize].clone())
        .collect();
    Ok((runs, tail))
}

fn extend_runs(runs: &mut Vec<Run>, log: &Log, index: u64, location: Location) {
    if let Some(run) = runs.last_mut()
        && run.segment == location.segment
        && run.offset + run.bytes == location.offset
    {
        run.records.push(location.bytes);
        run.bytes += location.bytes;
        return;
    }
    let file = log
        .files
        .get(&location.segment)
        .expect("every indexed segment has an open file");
    runs.push(Run {
        file: file.clone(),
        segment: location.segment,
        offset: location.offset,
        index,
        records: vec![location.bytes],
        bytes: location.bytes,
    });
}
