//! Reads blocks and values at their cached location in the engine's files. This needs no engine
//! lookup, so it can be tried without blocking, and it reads only the requested value if the block
//! is not compressed.
//!
//! Invariants:
//! - A cached extent is only a hint. Any failure to read it leads to an ordinary engine read, which
//!   alone decides whether the store is damaged.
//! - Returned bytes match a checksum that was taken from a valid block.

use bytes::Bytes;

use hstore_core::record::Position;

use super::{ActiveEngine, Store};
use crate::blocks::{self, Body, Header};
use crate::cache::{CachedExtent, ExtentKey};
use crate::engine::IoMode;

/// Blocks with a larger body get no extents, which bounds the work of a non-blocking read.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// An uncompressed block with at most this many records gets one extent per value. At the default
/// block size, such values average 1 KiB or more.
const VALUE_EXTENTS_MAX: u32 = 16;

impl Store {
    /// Caches the extents of a valid block that ends at `last`. Returns whether each of its values
    /// got its own extent. May block.
    pub(super) fn cache_extents(
        &self,
        active: &ActiveEngine,
        last: Position,
        block: &Bytes,
    ) -> bool {
        let Some(header) = Header::parse(block).filter(|it| it.body_bytes <= BODY_BYTES_MAX) else {
            return false;
        };
        let extent = active.engine.extent(&blocks::engine_key(last));
        let Some(extent) = extent.filter(|extent| extent.len as usize == block.len()) else {
            return false;
        };
        let insert = |key, extent, checksum| {
            let cached = CachedExtent {
                engine: active.number,
                extent,
                checksum,
            };
            self.cache.insert_extent(key, cached);
        };
        if header.is_compressed || header.records > VALUE_EXTENTS_MAX {
            insert(ExtentKey::block(last), extent, header.checksum);
            return false;
        }
        for (position, range) in header.value_ranges(block) {
            let checksum = crc32c::crc32c(&block[range.clone()]);
            insert(ExtentKey::value(position), extent.slice(range), checksum);
        }
        true
    }

    /// Reads and verifies the value at `position` through its own extent.
    pub(super) fn read_value_extent(&self, position: Position, mode: IoMode) -> Option<Bytes> {
        let (value, checksum) = self.read_extent(ExtentKey::value(position), mode)?;
        (crc32c::crc32c(&value) == checksum).then_some(value)
    }

    /// Reads and verifies a block that ends at `last` through its extent. The block may have been
    /// replaced since.
    pub(super) fn read_block_extent(&self, last: Position, mode: IoMode) -> Option<Body> {
        let (block, checksum) = self.read_extent(ExtentKey::block(last), mode)?;
        Header::parse(&block).filter(|header| header.checksum == checksum)?;
        Body::open(&block).ok()
    }

    /// Returns the unverified bytes of an extent and their expected checksum.
    fn read_extent(&self, key: ExtentKey, mode: IoMode) -> Option<(Bytes, u32)> {
        let cached = self.cache.extent(key)?;
        let shared = self.read();
        let active = shared.engine.as_ref();
        let active = active.filter(|active| active.number == cached.engine)?;
        let bytes = match mode {
            // Borrow the engine under the lock: dropping the last handle of a replaced one blocks.
            IoMode::NonBlocking => active.engine.read_extent(cached.extent, mode),
            IoMode::Blocking => {
                let engine = active.engine.clone();
                drop(shared);
                engine.read_extent(cached.extent, mode)
            }
        };
        Some((bytes?.into(), cached.checksum))
    }
}
