//! Keeps values readable for a list that is being sent, even if compaction removes them meanwhile.
//!
//! A record leaves the disk only with its segment, in a rewrite or a snapshot installation. Before
//! either, each list takes a reference to the files that have its values. Compaction never waits for a
//! list; only the removal of those files does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::Position;

use super::block_directory::SegmentEntry;
use super::extents::segment_extent;
use super::fetch::Access;
use super::value_reader::ValueReader;
use super::{NOT_POISONED, Store, StoreFault};
use crate::blocks::{BlockInfo, Body};
use crate::engine::{Extent, IoMode};
use crate::segment::SegmentFile;

/// Values that stay readable for as long as this exists.
#[derive(Debug)]
pub struct RetainedValues {
    /// In ascending order.
    positions: Vec<Position>,
    /// The blocks of those values whose segments have left the store.
    blocks: Mutex<BTreeMap<Position, (Arc<SegmentFile>, Extent)>>,
}

impl RetainedValues {
    /// Returns `None` unless the value is in an intact block of a retained file.
    fn read(&self, position: Position) -> Option<Bytes> {
        let (file, extent) = self
            .blocks
            .lock()
            .expect(NOT_POISONED)
            .get(&position)?
            .clone();
        let block = file.try_read(extent.offset, extent.len, IoMode::Blocking)?;
        let body = Body::open(&block.into()).ok()?;
        body.value(position).ok()?.map(Bytes::copy_from_slice)
    }
}

impl Store {
    /// Retains values that were current at `revision`. Returns `None` if compaction may already have
    /// removed some.
    pub fn retain_values(
        &self,
        revision: Revision,
        mut positions: Vec<Position>,
    ) -> Option<Arc<RetainedValues>> {
        positions.sort_unstable();
        let blocks = Mutex::default();
        let retained = Arc::new(RetainedValues { positions, blocks });
        let mut lists = self.retained.lock().expect(NOT_POISONED);
        lists.retain(|it| it.strong_count() > 0);
        lists.push(Arc::downgrade(&retained));
        drop(lists);
        // A rewrite drops only what has been swept. One that follows a later sweep finds this list.
        (self.read().swept <= revision).then_some(retained)
    }

    /// Returns the values at `positions`, or `None` if one has been removed. May read from disk.
    pub fn values(
        &self,
        positions: &[Position],
        retained: Option<&RetainedValues>,
    ) -> Result<Option<Vec<Bytes>>, StoreFault> {
        self.check_healthy()?;
        let mut reader = ValueReader::new(self, positions, Access::Scan);
        let read = |it: &Position| Ok(reader.next_value()?.or_else(|| retained?.read(*it)));
        positions.iter().map(read).collect()
    }
}

impl Store {
    /// Lets each list keep the blocks of `segments` that have its values, if `may_lose` records.
    pub(super) fn retain_blocks(
        &self,
        segments: &[SegmentEntry],
        may_lose: fn(&BlockInfo) -> bool,
    ) {
        let lists = self.retained.lock().expect(NOT_POISONED).clone();
        for list in lists.iter().filter_map(Weak::upgrade) {
            for entry in segments {
                let start = list.positions.partition_point(|it| *it < entry.first);
                let positions = list.positions[start..].iter();
                for position in positions.take_while(|it| **it <= entry.last) {
                    let Some(info) = self.read().directory.locate(*position).filter(may_lose)
                    else {
                        continue;
                    };
                    let block = (Arc::clone(&entry.segment.file), segment_extent(&info));
                    // After an earlier rewrite, the block at this position may lack the record.
                    let mut blocks = list.blocks.lock().expect(NOT_POISONED);
                    blocks.entry(*position).or_insert(block);
                }
            }
        }
    }
}
