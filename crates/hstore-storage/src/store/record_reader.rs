//! Reads the state machine and the records of a snapshot file in order, one block at a time.

use hstore_core::machine::Machine;
use hstore_core::record::Record;

use super::StoreFault;
use super::initial_snapshot::read_state;
use super::snapshot_parts::PartReader;
use crate::blocks::Block;
use crate::snapshot::{SnapshotError, SnapshotReader};

/// Reads the records of a snapshot in position order.
pub struct RecordReader {
    parts: PartReader,
}

impl RecordReader {
    /// Reads the state machine from the start of a snapshot, regardless of the position of
    /// `snapshot`, and returns it with a reader for the records.
    pub fn open(snapshot: &SnapshotReader) -> Result<(Machine, RecordReader), SnapshotError> {
        let parts = PartReader::new(snapshot.reopen()?);
        let mut reader = RecordReader { parts };
        match read_state(&mut reader.parts) {
            Ok(state) => Ok((state.machine, reader)),
            Err(StoreFault::Snapshot(error)) => Err(error),
            Err(_other) => Err(reader.damaged("cannot decode the state")),
        }
    }

    /// Returns the records of the next block, or `None` once the entire file is verified.
    pub fn next_block(&mut self) -> Result<Option<Vec<Record>>, SnapshotError> {
        let Some(bytes) = self.parts.next_block()? else {
            return Ok(None);
        };
        let block = Block::decode(&bytes).map_err(|_| self.damaged("invalid block"))?;
        let records = block.entries().iter().map(|entry| block.record(entry));
        Ok(Some(records.collect()))
    }

    fn damaged(&self, reason: &'static str) -> SnapshotError {
        self.parts.reader.damaged(reason)
    }
}
