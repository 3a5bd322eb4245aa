//! Reads many values whose positions are known in advance.
//!
//! Values that are adjacent in a segment are read together, into buffers that they share. As soon as
//! one needs the disk, the following ones are requested too, so that the disk works on all of them.
//!
//! Invariant: each returned value matches a checksum, as in `fetch`.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use hstore_core::record::Position;

use super::extents::{IN_SEGMENT, segment_extent};
use super::fetch::{Access, Fetched};
use super::{Store, StoreFault};
use crate::cache::{CachedExtent, ExtentKey};
use crate::engine::{Extent, IoMode};
use crate::slab::{LARGE_BYTES, SLAB_BYTES};

/// Values are read together if they end within this distance from the first, and if the bytes
/// between two of them are at most `1 / GAP_DIVISOR` of the second.
const RUN_BYTES_MAX: u32 = 64 * 1024;
const GAP_DIVISOR: u32 = 8;

/// The limits on what is requested from the disk at a time.
const PREFETCH_LEN_MAX: usize = 1024;
const PREFETCH_BYTES_MAX: usize = 8 << 20;

/// Returns the values of a list of positions, in its order. Ascending positions are cheapest.
pub(super) struct ValueReader<'r> {
    store: &'r Store,
    positions: &'r [Position],
    access: Access,
    /// The index of the next position.
    next: usize,
    /// The disk has been asked for the positions below this index.
    prefetched: usize,
    /// The values of the next positions, which were read with an earlier one.
    ready: VecDeque<Bytes>,
    /// The extents of the current run, and then that of the position which ended it.
    run: Vec<CachedExtent>,
    /// The unused, zeroed part of the current shared buffer.
    slab: BytesMut,
}

impl<'r> ValueReader<'r> {
    pub(super) fn new(store: &'r Store, positions: &'r [Position], access: Access) -> Self {
        ValueReader {
            store,
            positions,
            access,
            next: 0,
            prefetched: 0,
            ready: VecDeque::new(),
            run: Vec::new(),
            slab: BytesMut::new(),
        }
    }

    /// Returns the next value, or `None` if compaction has removed it.
    pub(super) fn next_value(&mut self) -> Result<Option<Bytes>, StoreFault> {
        if self.ready.is_empty()
            && let Some(value) = self.store.value_in_memory(self.positions[self.next])
        {
            self.run.clear();
            self.next += 1;
            return Ok(Some(value));
        }
        self.next_uncached()
    }

    /// Like `next_value`, for a caller that has searched the memory itself.
    pub(super) fn next_uncached(&mut self) -> Result<Option<Bytes>, StoreFault> {
        // A point read caches its value, which therefore needs an allocation of its own.
        if self.ready.is_empty() && self.access == Access::Scan && self.read_run().is_none() {
            self.ready.clear();
            self.run.clear();
        }
        let value = match self.ready.pop_front() {
            Some(value) => {
                self.store.cache.record_miss();
                Some(value)
            }
            None => self.fetch()?,
        };
        self.next += 1;
        Ok(value)
    }

    fn fetch(&mut self) -> Result<Option<Bytes>, StoreFault> {
        loop {
            let mode = self.mode();
            match self
                .store
                .fetch(self.positions[self.next], mode, self.access)?
            {
                Fetched::Value(value) => return Ok(Some(value)),
                Fetched::Removed => return Ok(None),
                Fetched::WouldBlock => self.prefetch(),
            }
        }
    }

    /// A read that does not wait is tried first, to find out whether the disk is needed.
    fn mode(&self) -> IoMode {
        if self.next < self.prefetched || self.next + 1 == self.positions.len() {
            IoMode::Blocking
        } else {
            IoMode::NonBlocking
        }
    }

    /// Reads the next values into `ready`, as far as their extents are adjacent. Any failure leaves
    /// the verdict to `fetch`.
    fn read_run(&mut self) -> Option<()> {
        let (whole, len) = self.find_run()?;
        let file = self
            .store
            .read()
            .directory
            .segment(whole.file)?
            .file
            .clone();
        let mut buffer = self.allocate(whole.len as usize);
        while !file.try_read_into(whole.offset, &mut buffer, self.mode()) {
            if self.mode() == IoMode::Blocking {
                return None;
            }
            self.prefetch();
        }
        let buffer = buffer.freeze();
        for CachedExtent {
            extent, checksum, ..
        } in self.run.drain(..len)
        {
            let start = (extent.offset - whole.offset) as usize;
            let value = buffer.slice(start..start + extent.len as usize);
            if crc32c::crc32c(&value) != checksum {
                return None;
            }
            self.ready.push_back(value);
        }
        Some(())
    }

    /// Extends `run`, and returns the extent that covers its adjacent values, and their number.
    fn find_run(&mut self) -> Option<(Extent, usize)> {
        let unknown = self.positions[self.next + self.run.len()..].iter();
        let mut extents = unknown.map_while(|it| self.store.extent_in_segment(*it));
        if self.run.is_empty() {
            self.run.push(extents.next()?);
        }
        let mut whole = self.run[0].extent;
        for next in extents {
            self.run.push(next);
            let Extent { file, offset, len } = next.extent;
            let gap = offset.checked_sub(whole.offset + whole.len);
            if file != whole.file
                || gap.is_none_or(|gap| gap > len / GAP_DIVISOR)
                || offset - whole.offset + len > RUN_BYTES_MAX
            {
                return Some((whole, self.run.len() - 1));
            }
            whole.len = offset - whole.offset + len;
        }
        Some((whole, self.run.len()))
    }

    fn allocate(&mut self, bytes: usize) -> BytesMut {
        if bytes >= LARGE_BYTES {
            return BytesMut::zeroed(bytes);
        }
        if self.slab.len() < bytes {
            let expected = bytes * (self.positions.len() - self.next);
            self.slab = if expected < SLAB_BYTES {
                BytesMut::zeroed(expected)
            } else {
                self.store.read_slabs.take()
            };
        }
        self.slab.split_to(bytes)
    }

    /// Asks the disk for the values or blocks of the next positions, without waiting.
    fn prefetch(&mut self) {
        let mut extents = Vec::<Extent>::new();
        let mut bytes = 0;
        self.prefetched = self.next;
        for position in self.positions[self.next..].iter().take(PREFETCH_LEN_MAX) {
            if bytes >= PREFETCH_BYTES_MAX {
                break;
            }
            self.prefetched += 1;
            let Some(extent) = self.store.extent_to_read(*position) else {
                continue;
            };
            if extents.last() != Some(&extent) {
                bytes += extent.len as usize;
                extents.push(extent);
            }
        }
        for Extent { file, offset, len } in extents {
            let shared = self.store.read();
            let file = shared.directory.segment(file).map(|it| it.file.clone());
            drop(shared);
            file.inspect(|file| file.prefetch(offset, len));
        }
    }
}

impl Store {
    /// Returns the extent of a value, if that is known and in a segment.
    fn extent_in_segment(&self, position: Position) -> Option<CachedExtent> {
        let cached = self.cache.extent(ExtentKey::value(position));
        cached.filter(|it| it.engine == IN_SEGMENT)
    }

    /// Returns the part of a segment that a read of the value will need.
    fn extent_to_read(&self, position: Position) -> Option<Extent> {
        if let Some(cached) = self.extent_in_segment(position) {
            return Some(cached.extent);
        }
        let info = self.read().directory.locate(position)?;
        (!info.location.is_in_engine()).then(|| segment_extent(&info))
    }
}
