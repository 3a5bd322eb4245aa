//! The entries of the block directory, in a sorted list of chunks. A store of 20 GB has 1.6 million
//! blocks. They take 56 bytes each here, and 140 in a `BTreeMap`, which repeats the key and whose
//! nodes stay half empty when entries are appended in order.
//!
//! Invariants:
//! - Blocks are ordered by their last position, within and across chunks.
//! - No chunk is empty, or has a capacity of more than about twice its length.

use hstore_core::record::Position;

use crate::blocks::BlockInfo;

/// A power of two, so that a full chunk has no spare capacity. Small in tests, to exercise splits.
const CHUNK_LEN_MAX: usize = if cfg!(test) { 4 } else { 128 };

#[derive(Debug, Default)]
pub(super) struct BlockList {
    chunks: Vec<Chunk>,
}

#[derive(Debug)]
struct Chunk {
    /// The last position of the last block, copied so that a search reads only one chunk.
    last: Position,
    blocks: Vec<BlockInfo>,
}

impl BlockList {
    pub(super) fn last(&self) -> Option<&BlockInfo> {
        self.chunks.last()?.blocks.last()
    }

    /// Returns the first block that ends at or after `position`.
    pub(super) fn find(&self, position: Position) -> Option<&BlockInfo> {
        let (chunk, index) = self.search(position)?;
        Some(&self.chunks[chunk].blocks[index])
    }

    /// Like `find`. The caller must not change the block's positions.
    pub(super) fn find_mut(&mut self, position: Position) -> Option<&mut BlockInfo> {
        let (chunk, index) = self.search(position)?;
        Some(&mut self.chunks[chunk].blocks[index])
    }

    /// Returns the blocks that end at or after `position`.
    pub(super) fn iter_from(&self, position: Position) -> impl Iterator<Item = &BlockInfo> {
        let (chunk, index) = self.search(position).unwrap_or((self.chunks.len(), 0));
        let chunks = self.chunks[chunk..].iter();
        chunks.flat_map(|chunk| &chunk.blocks).skip(index)
    }

    pub(super) fn insert(&mut self, info: BlockInfo) {
        let Some((chunk, index)) = self.search(info.last) else {
            return self.append(info);
        };
        let blocks = &mut self.chunks[chunk].blocks;
        debug_assert!(blocks[index].last != info.last, "duplicate block position");
        blocks.insert(index, info);
        if blocks.len() > CHUNK_LEN_MAX {
            let front: Vec<_> = blocks.drain(..CHUNK_LEN_MAX / 2).collect();
            blocks.shrink_to_fit();
            let front = Chunk {
                last: front[front.len() - 1].last,
                blocks: front,
            };
            self.chunks.insert(chunk, front);
        }
    }

    fn append(&mut self, info: BlockInfo) {
        match self.chunks.last_mut() {
            Some(chunk) if chunk.blocks.len() < CHUNK_LEN_MAX => {
                chunk.last = info.last;
                chunk.blocks.push(info);
            }
            _ => self.chunks.push(Chunk {
                last: info.last,
                blocks: vec![info],
            }),
        }
    }

    /// Removes the block that ends at `last`, if there is one.
    pub(super) fn remove(&mut self, last: Position) -> Option<BlockInfo> {
        let (number, index) = self.search(last)?;
        let chunk = &mut self.chunks[number];
        if chunk.blocks[index].last != last {
            return None;
        }
        let info = chunk.blocks.remove(index);

        if chunk.blocks.len() < chunk.blocks.capacity() / 2 {
            chunk.blocks.shrink_to_fit();
        }
        match chunk.blocks.last() {
            Some(newest) => chunk.last = newest.last,
            None => drop(self.chunks.remove(number)),
        }
        Some(info)
    }

    /// Returns the chunk and the index of the first block that ends at or after `position`.
    fn search(&self, position: Position) -> Option<(usize, usize)> {
        let chunk = self.chunks.partition_point(|chunk| chunk.last < position);
        let blocks = &self.chunks.get(chunk)?.blocks;
        Some((chunk, blocks.partition_point(|info| info.last < position)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hstore_core::id::Revision;

    use super::*;
    use crate::disk::memory::rng::Rng;

    fn block(number: u64) -> BlockInfo {
        let position = Position {
            revision: Revision(number as i64),
            sub: 0,
        };
        BlockInfo {
            first: position,
            last: position,
            ..BlockInfo::default()
        }
    }

    #[test]
    fn random_changes_match_an_ordered_map() {
        let mut list = BlockList::default();
        let mut model = BTreeMap::new();
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let info = block(rng.below(64) as u64);
            let removed = list.remove(info.last);
            assert_eq!(removed, model.remove(&info.last));
            if removed.is_none() {
                list.insert(info);
                model.insert(info.last, info);
            }
            let from = block(rng.below(65) as u64).last;
            let expected = || model.range(from..).map(|(_, info)| info);
            assert!(list.iter_from(from).eq(expected()));
            assert_eq!(list.find(from), expected().next());
            assert_eq!(list.last(), model.values().last());
        }
    }

    #[test]
    fn appended_blocks_leave_no_spare_capacity() {
        let mut list = BlockList::default();
        (0..64).for_each(|number| list.insert(block(number)));
        let capacities = list.chunks.iter().map(|chunk| chunk.blocks.capacity());
        assert_eq!(capacities.sum::<usize>(), 64);
    }
}
