//! The store as one read sees it: the index, and values from memory or from disk within a budget.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::machine::View;
use hstore_core::record::{Meta, Position, Record};

use super::fetch::{Access, Fetched};
use super::value_reader::ValueReader;
use super::{ResponseBudget, Store, StoreFault, ValueUse};
use crate::engine::IoMode;

/// Maximum keys visited by a memory-only read, which blocks other tasks: about 100 microseconds.
pub(super) const KEYS_IN_MEMORY_MAX: usize = 1024;

/// Maximum values that a memory-only read fetches from blocks or the page cache.
const MISSES_IN_MEMORY_MAX: usize = 16;

/// A read with more cache misses than this is a scan, and takes long.
const SCAN_MISSES: usize = 128;

pub(super) enum ReadFault {
    /// A memory-only read needs a value from disk.
    NeedsDisk,
    /// A memory-only read exceeded `KEYS_IN_MEMORY_MAX` or `SCAN_MISSES`.
    TooManyKeys,
    /// Compaction removed the record during the read.
    Removed,
    OverBudget,
    Store(StoreFault),
}

/// A read-only view of the store for a single request.
pub(super) struct ReadView<'s> {
    store: &'s Store,
    mode: IoMode,
    budget: &'s dyn ResponseBudget,
    /// Whether a scan or a count hit the key limit before the end of its range.
    truncated: Cell<bool>,
    /// The number of values fetched so far.
    misses: Cell<usize>,
    has_omitted: Cell<bool>,
}

impl<'s> ReadView<'s> {
    pub(super) fn new(
        store: &'s Store,
        mode: IoMode,
        budget: &'s dyn ResponseBudget,
    ) -> ReadView<'s> {
        ReadView {
            store,
            mode,
            budget,
            truncated: Cell::new(false),
            misses: Cell::new(0),
            has_omitted: Cell::new(false),
        }
    }

    /// Fails if the entire read will be retried in blocking mode, so that no value is loaded.
    pub(super) fn check_complete(&self) -> Result<(), ReadFault> {
        if self.truncated.get() {
            return Err(ReadFault::TooManyKeys);
        }
        Ok(())
    }

    /// Accounts for `count` values that are about to be fetched, and returns the access pattern.
    fn add_misses(&self, count: usize) -> Result<Access, ReadFault> {
        let misses = self.misses.get() + count;
        self.misses.set(misses);
        match self.mode {
            IoMode::Blocking if misses > SCAN_MISSES => Ok(Access::Scan),
            IoMode::NonBlocking if misses > SCAN_MISSES => Err(ReadFault::TooManyKeys),
            IoMode::NonBlocking if misses > MISSES_IN_MEMORY_MAX => Err(ReadFault::NeedsDisk),
            _ => Ok(Access::Point),
        }
    }

    fn fetch(&self, position: Position, access: Access) -> Result<Bytes, ReadFault> {
        match self.store.fetch(position, self.mode, access) {
            Ok(Fetched::Value(value)) => Ok(value),
            Ok(Fetched::Removed) => Err(ReadFault::Removed),
            Ok(Fetched::WouldBlock) => Err(ReadFault::NeedsDisk),
            Err(fault) => Err(ReadFault::Store(fault)),
        }
    }

    /// Loads the `missing` values, each with the index of its record.
    fn load_from_disk(
        &self,
        records: &mut [Record],
        missing: &[(Position, usize)],
        access: Access,
    ) -> Result<(), ReadFault> {
        let cache = &self.store.cache;
        // The oldest value of a page is the least likely to be replaced before the next read.
        let positions = records.iter().map(|record| record.meta.position());
        let scan = positions.min().filter(|_| access == Access::Scan);
        let is_repeated = scan.is_some_and(|it| cache.is_scan_repeated(it));
        let positions: Vec<Position> = missing.iter().map(|(position, _)| *position).collect();
        let mut reader = ValueReader::new(self.store, &positions, access);
        let mut bytes = 0;
        for (position, index) in missing {
            let value = reader.next_uncached().map_err(ReadFault::Store)?;
            let mut value = value.ok_or(ReadFault::Removed)?;
            bytes += value.len() as u64;
            if is_repeated {
                value = Bytes::copy_from_slice(&value);
                cache.insert_value(*position, value.clone());
            }
            records[*index].value = self.admit(*index, value)?;
        }
        scan.inspect(|it| cache.record_scan(*it, bytes));
        Ok(())
    }

    /// Charges the value of record `index`, and returns what the response keeps of it.
    fn admit(&self, index: usize, value: Bytes) -> Result<Bytes, ReadFault> {
        match self.budget.take_value(index, value.len()) {
            // It would keep the buffer that it shares with omitted values.
            ValueUse::Kept if self.has_omitted.get() => Ok(Bytes::copy_from_slice(&value)),
            ValueUse::Kept => Ok(value),
            ValueUse::Omitted => {
                self.has_omitted.set(true);
                Ok(Bytes::new())
            }
            ValueUse::Refused => Err(ReadFault::OverBudget),
        }
    }
}

impl View for ReadView<'_> {
    type Fault = ReadFault;

    fn get(&self, key: &[u8], at: Revision) -> Option<Meta> {
        self.store.get_meta(key, at)
    }

    fn scan(
        &self,
        keys: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        let keys_max = match self.mode {
            IoMode::NonBlocking => KEYS_IN_MEMORY_MAX,
            IoMode::Blocking => usize::MAX,
        };
        let is_complete = self.store.scan_limited(keys, at, keys_max, visit);
        self.truncated.set(!is_complete);
    }

    fn count(&self, keys: &KeyRange, at: Revision) -> u64 {
        let count = match self.mode {
            IoMode::Blocking => Some(self.store.count_keys(keys, at)),
            IoMode::NonBlocking => self.store.try_count_keys(keys, at),
        };
        self.truncated.set(count.is_none());
        count.unwrap_or(0)
    }

    fn attached(&self, lease: i64) -> Vec<Bytes> {
        self.store.attached_keys(lease)
    }

    fn value(&self, _key: &[u8], meta: &Meta) -> Result<Bytes, ReadFault> {
        self.check_complete()?;
        match self.store.value_in_memory(meta.position()) {
            Some(value) => Ok(value),
            None => self.fetch(meta.position(), self.add_misses(1)?),
        }
    }

    fn load_values(&self, records: &mut [Record]) -> Result<(), ReadFault> {
        self.check_complete()?;
        let mut missing = Vec::new();
        for (index, record) in records.iter_mut().enumerate() {
            match self.store.value_in_memory(record.meta.position()) {
                Some(value) => record.value = self.admit(index, value)?,
                None if self.mode == IoMode::NonBlocking && missing.len() == SCAN_MISSES => {
                    return Err(ReadFault::TooManyKeys);
                }
                None => missing.push((record.meta.position(), index)),
            }
        }
        let access = self.add_misses(missing.len())?;
        // In position order, each block is decoded once and each file is read front to back.
        missing.sort_unstable();
        if self.mode == IoMode::Blocking {
            return self.load_from_disk(records, &missing, access);
        }
        for (position, index) in missing {
            records[index].value = self.admit(index, self.fetch(position, access)?)?;
        }
        Ok(())
    }

    fn hold(&self, bytes: usize) -> Result<(), ReadFault> {
        if self.budget.take(bytes) {
            Ok(())
        } else {
            Err(ReadFault::OverBudget)
        }
    }

    fn append(&mut self, _: Bytes, _: Bytes, _: impl FnOnce(Option<Meta>) -> Meta) {
        unreachable!("reads never borrow the view mutably")
    }
}
