//! Reads the change history in revision order, one chunk at a time. This is the source of watch
//! events.
//!
//! A chunk comes from a search of the index or from a scan of the blocks, whichever costs less.
//!
//! Invariants:
//! - A chunk contains either all or none of a revision's records in the requested ranges.
//! - Consecutive chunks have no gaps or duplicates, regardless of any apply, flush, compaction or
//!   snapshot installation between them.
//! - A read of compacted history reports the compaction and never returns a partial result.
//! - These reads never pause compaction, so a slow watcher cannot delay it.
//!
//! All records at or above the compaction revision are available. Compaction removes only older
//! records that are tombstones or were superseded by that revision.

use bytes::Bytes;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::{Meta, Position, Record};

use super::changes::ChangeList;
use super::fetch::Access;
use super::read::missing_record;
use super::value_reader::ValueReader;
use super::{Store, StoreFault, end_of, fetch};
use crate::slab::Slab;
use crate::write_buffer::RECORD_OVERHEAD_BYTES;

/// Bytes copied from the write buffer per lock acquisition.
const COPY_STEP_BYTES: usize = 256 * 1024;

/// Maximum changes that one search of the index returns.
const SEARCH_LEN_MAX: usize = 2048;

/// A search of one leaf of the index costs about as much as a scan of this many bytes.
const LEAF_COST_BYTES: usize = 4096;

/// A search of at most this many leaves is cheap beside the chunk that it finds.
const CHEAP_LEAVES_MAX: usize = 64;

/// No search visits more leaves, which take about 100 ms.
const SEARCH_LEAVES_MAX: usize = 64 * 1024;

/// Maximum attempts to read a chunk while snapshots are being installed. After that the store is
/// reported as damaged.
const ATTEMPTS_MAX: u32 = 8;

/// The changes of consecutive, complete revisions. The records share memory; see
/// [`detach`](super::detach).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryChunk {
    /// The records in the requested ranges, oldest first, including tombstones.
    pub records: Vec<Record>,
    /// The revision to resume from. The chunk covers all requested changes below it.
    pub next: Revision,
}

/// The result of reading the change history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryRead {
    /// The next chunk of history.
    Chunk(HistoryChunk),
    /// The start revision is compacted. Contains the oldest available revision.
    Compacted(Revision),
}

struct ChunkBuilder<'k> {
    /// The requested ranges, or `None` for all keys.
    keys: Option<&'k [KeyRange]>,
    records: Vec<Record>,
    /// Bytes scanned, including records outside the ranges.
    bytes: usize,
    bytes_max: usize,
    newest: Revision,
    /// The first revision that did not fit.
    resume_at: Option<Revision>,
    /// The size of the included tombstones of `newest`.
    tombstone_bytes: usize,
    /// The chunk ends before a revision that has more.
    tombstone_bytes_max: usize,
    /// Whether the chunk may end within a revision.
    splits: bool,
}

impl<'k> ChunkBuilder<'k> {
    fn new(keys: Option<&'k [KeyRange]>, bytes_max: usize) -> ChunkBuilder<'k> {
        ChunkBuilder {
            keys,
            records: Vec::new(),
            bytes: 0,
            bytes_max,
            newest: Revision(0),
            resume_at: None,
            tombstone_bytes: 0,
            tombstone_bytes_max: usize::MAX,
            splits: false,
        }
    }

    /// Counts the next record toward the size limit and returns whether it belongs in the chunk.
    fn admit(&mut self, key: &[u8], meta: &Meta, value_len: usize) -> bool {
        if self.resume_at.is_some() {
            return false;
        }
        let full = self.bytes > 0 && self.bytes >= self.bytes_max;
        if full && (self.splits || meta.mod_revision > self.newest) {
            self.resume_at = Some(meta.mod_revision);
            return false;
        }
        self.bytes += RECORD_OVERHEAD_BYTES + key.len() + value_len;
        if std::mem::replace(&mut self.newest, meta.mod_revision) != self.newest {
            self.tombstone_bytes = 0;
        }
        let is_wanted = self
            .keys
            .is_none_or(|keys| keys.iter().any(|range| range.contains(key)));
        if is_wanted && meta.is_tombstone() {
            self.tombstone_bytes += RECORD_OVERHEAD_BYTES + key.len();
        }
        if self.tombstone_bytes > self.tombstone_bytes_max {
            self.records.retain(|it| it.meta.mod_revision < self.newest);
            self.resume_at = Some(self.newest);
            return false;
        }
        is_wanted
    }

    fn push(&mut self, record: Record) {
        if self.admit(&record.key, &record.meta, record.value.len()) {
            self.records.push(record);
        }
    }

    /// Returns how many bytes a scan would read for a full chunk, if the rest of the history is like
    /// the part that has been scanned.
    fn scan_cost(&self) -> usize {
        let size = |it: &Record| RECORD_OVERHEAD_BYTES + it.key.len() + it.value.len();
        let found_bytes: usize = self.records.iter().map(size).sum();
        let by_size = self.bytes_max.checked_div(found_bytes);
        let by_count = SEARCH_LEN_MAX.checked_div(self.records.len());
        let factor = by_size.min(by_count).unwrap_or(usize::MAX);
        self.bytes.saturating_mul(factor)
    }

    fn finish(self, revision: Revision) -> HistoryChunk {
        HistoryChunk {
            records: self.records,
            next: self.resume_at.unwrap_or(revision.next()),
        }
    }
}

impl Store {
    /// Returns the changes to all keys starting at revision `from`, or `None` if some have left the
    /// write buffer. Returns about `bytes_max` bytes, but at least one revision.
    ///
    /// Buffered records are returned even if they are compacted, so that a compaction right after a
    /// write does not cancel an up-to-date watcher.
    pub fn tail(&self, from: Revision, bytes_max: usize) -> Option<HistoryChunk> {
        self.bounded_tail(from, bytes_max, usize::MAX)
    }

    /// Like [`Store::tail`], but ends before a revision whose tombstones exceed a size. If that is
    /// `from`, the caller must read it with [`Store::revision_part`].
    pub fn bounded_tail(
        &self,
        from: Revision,
        bytes_max: usize,
        tombstone_bytes_max: usize,
    ) -> Option<HistoryChunk> {
        let mut builder = ChunkBuilder {
            tombstone_bytes_max,
            ..ChunkBuilder::new(None, bytes_max)
        };
        let revision = self.revision();
        let until = end_of(revision);
        let mut after = position_before(from);
        while builder.resume_at.is_none() {
            let (records, more) = {
                let shared = self.read();
                if shared.write_buffer.floor() > after {
                    return None;
                }
                shared.write_buffer.copy(after, until, COPY_STEP_BYTES)
            };
            for record in records {
                after = record.meta.position();
                builder.push(record);
            }
            if !more {
                break;
            }
        }
        let chunk = builder.finish(revision);
        Some(HistoryChunk {
            next: chunk.next.max(from),
            ..chunk
        })
    }

    /// Returns the changes to `keys` starting at revision `from`. May read from disk.
    ///
    /// Returns at most about `bytes_max` bytes, and covers at least one revision.
    pub fn changes_from(
        &self,
        keys: &[KeyRange],
        from: Revision,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.bounded_changes(keys, from, bytes_max, usize::MAX)
    }

    /// Like [`Store::changes_from`], with the bound of [`Store::bounded_tail`].
    pub fn bounded_changes(
        &self,
        keys: &[KeyRange],
        from: Revision,
        bytes_max: usize,
        tombstone_bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        let new_builder = || ChunkBuilder {
            tombstone_bytes_max,
            ..ChunkBuilder::new(Some(keys), bytes_max)
        };
        self.read_with_retry(from, |revision| {
            if self.is_search_cheap(keys, from) {
                match self.search_chunk(new_builder(), from, revision)? {
                    // The first revision has too many changes for a search.
                    Some(chunk) if chunk.next == from && from <= revision => {}
                    chunk => return Ok(chunk),
                }
            }
            // The scan also measures how much of the history concerns the keys.
            let mut builder = new_builder();
            self.scan_chunk(&mut builder, position_before(from), revision)?;
            let scan_cost = builder.scan_cost();
            let mut chunk = builder.finish(revision);
            if (from.next()..=revision).contains(&chunk.next)
                && self.is_search_cheaper(keys, chunk.next, scan_cost)
            {
                let Some(rest) = self.search_chunk(new_builder(), chunk.next, revision)? else {
                    return Ok(None);
                };
                chunk.records.extend(rest.records);
                chunk.next = rest.next;
            }
            Ok(Some(chunk))
        })
    }

    /// Returns whether few keys near `keys` have been written from revision `from` on, so that their
    /// changes are found in the index in any case.
    pub fn is_search_cheap(&self, keys: &[KeyRange], from: Revision) -> bool {
        self.search_cost(keys, from, CHEAP_LEAVES_MAX + 1) <= CHEAP_LEAVES_MAX
    }

    /// Compares a search with a scan of `scan_bytes`, or of the rest of the history.
    fn is_search_cheaper(&self, keys: &[KeyRange], from: Revision, scan_bytes: usize) -> bool {
        let rest_bytes = self.read().directory.bytes_after(position_before(from));
        let scan_bytes = scan_bytes.min(usize::try_from(rest_bytes).unwrap_or(usize::MAX));
        let leaves_max = SEARCH_LEAVES_MAX.min(scan_bytes / LEAF_COST_BYTES);
        self.search_cost(keys, from, leaves_max) < leaves_max
    }

    /// Fills `builder` from the index, with the changes from revision `from` to `revision`. Returns
    /// `None` if one of their values has been removed.
    fn search_chunk(
        &self,
        mut builder: ChunkBuilder<'_>,
        from: Revision,
        revision: Revision,
    ) -> Result<Option<HistoryChunk>, StoreFault> {
        let keys = builder.keys.take().unwrap_or_default();
        let ChangeList {
            mut changes,
            omitted,
        } = self.oldest_changes(keys, [from, revision], SEARCH_LEN_MAX, builder.bytes_max);
        changes.retain(|(_, meta)| Some(meta.mod_revision) != omitted);
        let puts = changes.iter().filter(|(_, meta)| !meta.is_tombstone());
        let positions: Vec<Position> = puts.map(|(_, meta)| meta.position()).collect();
        let mut reader = ValueReader::new(self, &positions, Access::Scan);
        for (key, meta) in changes {
            let value = if meta.is_tombstone() {
                Some(Bytes::new())
            } else {
                reader.next_value()?
            };
            let Some(value) = value else {
                return Ok(None);
            };
            builder.push(Record { key, value, meta });
            if builder.resume_at.is_some() {
                break;
            }
        }
        builder.resume_at = builder.resume_at.or(omitted);
        Ok(Some(builder.finish(revision)))
    }

    /// Returns about `bytes_max` of the records of an applied revision, starting at `from`. The same
    /// arguments always give the same records.
    pub fn revision_part(
        &self,
        from: Position,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        let revision = from.revision;
        let after = from
            .sub
            .checked_sub(1)
            .map_or(position_before(revision), |sub| Position { revision, sub });
        self.read_with_retry(revision, |_current| {
            let mut builder = ChunkBuilder {
                splits: true,
                ..ChunkBuilder::new(None, bytes_max)
            };
            self.scan_chunk(&mut builder, after, revision)?;
            Ok(Some(builder.finish(revision)))
        })
    }

    /// Fills `builder` with the records after `cursor`, up to `revision`.
    fn scan_chunk(
        &self,
        builder: &mut ChunkBuilder<'_>,
        mut cursor: Position,
        revision: Revision,
    ) -> Result<(), StoreFault> {
        let until = end_of(revision);
        let mut slab = Slab::default();
        while builder.resume_at.is_none() && cursor < until {
            let raw = self.read_block(|shared| shared.directory.next_after(cursor))?;
            if let Some(raw) = raw {
                let block = fetch::decode(&raw)?;
                for entry in block.entries() {
                    let position = entry.meta.position();
                    if position > cursor && position <= until {
                        let key = block.key(entry);
                        let value = block.value(entry);
                        let meta = entry.meta;
                        if builder.admit(key, &meta, value.len()) {
                            let (key, value) = slab.alloc(key, value);
                            builder.records.push(Record { key, value, meta });
                        }
                    }
                }
                cursor = cursor.max(block.last());
                continue;
            }
            let shared = self.read();
            // A concurrent flush may have moved the next records into a block.
            if shared.directory.next_after(cursor).is_some() {
                continue;
            }
            let (records, _more) = shared.write_buffer.copy(cursor, until, COPY_STEP_BYTES);
            drop(shared);
            match records.last() {
                Some(last) => cursor = last.meta.position(),
                None => break,
            }
            for record in records {
                builder.push(record);
            }
        }
        Ok(())
    }

    /// Retries `read` until it completes without interference from compaction or a snapshot
    /// installation. `read` returns `None` if a record was removed concurrently.
    fn read_with_retry(
        &self,
        from: Revision,
        mut read: impl FnMut(Revision) -> Result<Option<HistoryChunk>, StoreFault>,
    ) -> Result<HistoryRead, StoreFault> {
        let _index = self.hold_index()?;
        for _attempt in 0..ATTEMPTS_MAX {
            let initial = self.bounds();
            if from < initial.compacted {
                return Ok(HistoryRead::Compacted(initial.compacted));
            }
            let result = read(initial.revision)?;
            let latest = self.bounds();
            if from < latest.compacted {
                return Ok(HistoryRead::Compacted(latest.compacted));
            }
            if let Some(chunk) = result
                && latest.engine == initial.engine
            {
                let next = chunk.next.max(from);
                return Ok(HistoryRead::Chunk(HistoryChunk { next, ..chunk }));
            }
        }
        Err(missing_record(from))
    }
}

fn position_before(revision: Revision) -> Position {
    end_of(Revision(revision.0.saturating_sub(1)))
}

#[cfg(test)]
impl Store {
    /// Reads a chunk in one way, whatever that costs.
    pub(super) fn chunk_by(
        &self,
        is_search: bool,
        keys: &[KeyRange],
        from: Revision,
    ) -> HistoryRead {
        let read = self.read_with_retry(from, |revision| {
            let mut builder = ChunkBuilder::new(Some(keys), 8192);
            if is_search {
                return self.search_chunk(builder, from, revision);
            }
            self.scan_chunk(&mut builder, position_before(from), revision)?;
            Ok(Some(builder.finish(revision)))
        });
        read.expect("the store is healthy")
    }
}
