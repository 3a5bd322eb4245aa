//! Reads the change history in revision order, one chunk at a time. This is the source of watch
//! events.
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

use super::fetch::{Access, Fetched};
use super::read::missing_record;
use super::{Store, StoreFault, end_of, fetch};
use crate::engine::IoMode;
use crate::slab::Slab;
use crate::write_buffer::RECORD_OVERHEAD_BYTES;

/// Bytes copied from the write buffer per lock acquisition.
const COPY_STEP_BYTES: usize = 256 * 1024;

/// Records of one key looked up per lock acquisition.
const KEY_STEP_LEN: usize = 256;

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
    Stretch(HistoryChunk),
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
    #[doc(hidden)]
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
    /// Scans about `bytes_max` bytes, counting records outside `keys`, but at least one revision.
    pub fn changes_from(
        &self,
        keys: &[KeyRange],
        from: Revision,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.bounded_changes(keys, from, bytes_max, usize::MAX)
    }

    /// Like [`Store::changes_from`], with the bound of [`Store::bounded_tail`].
    #[doc(hidden)]
    pub fn bounded_changes(
        &self,
        keys: &[KeyRange],
        from: Revision,
        bytes_max: usize,
        tombstone_bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.read_with_retry(from, |revision| {
            let builder = ChunkBuilder {
                tombstone_bytes_max,
                ..ChunkBuilder::new(Some(keys), bytes_max)
            };
            self.read_chunk(builder, position_before(from), revision)
                .map(Some)
        })
    }

    /// Returns about `bytes_max` of the records of an applied revision, starting at `from`. The same
    /// arguments always give the same records.
    #[doc(hidden)]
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
            let builder = ChunkBuilder {
                splits: true,
                ..ChunkBuilder::new(None, bytes_max)
            };
            self.read_chunk(builder, after, revision).map(Some)
        })
    }

    /// Fills `builder` with the records after `cursor`, up to `revision`.
    fn read_chunk(
        &self,
        mut builder: ChunkBuilder<'_>,
        mut cursor: Position,
        revision: Revision,
    ) -> Result<HistoryChunk, StoreFault> {
        let until = end_of(revision);
        let mut slab = Slab::default();
        while builder.resume_at.is_none() && cursor < until {
            let raw = self.read_block(|shared| shared.directory.next_after(cursor))?;
            if let Some(raw) = raw {
                let block = fetch::decode(&raw)?;
                for entry in block.entries() {
                    let position = entry.meta.position();
                    if position > cursor && position <= until {
                        let (key, value) = (block.key(entry), block.value(entry));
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
        Ok(builder.finish(revision))
    }

    /// Returns the changes to one key starting at revision `from`: about `bytes_max` bytes, but at
    /// least one record. May read from disk. The cost does not depend on other keys' histories.
    pub fn key_changes_from(
        &self,
        key: &Bytes,
        from: Revision,
        bytes_max: usize,
    ) -> Result<HistoryRead, StoreFault> {
        self.read_with_retry(from, |revision| {
            let mut builder = ChunkBuilder::new(None, bytes_max);
            let mut after = position_before(from);
            loop {
                let metas = self.read().index.since(key, after, revision, KEY_STEP_LEN);
                let more = metas.len() == KEY_STEP_LEN;
                for meta in metas {
                    let value = if meta.is_tombstone() {
                        Some(Bytes::new())
                    } else {
                        self.value(meta.position())?
                    };
                    let Some(value) = value else {
                        return Ok(None);
                    };
                    after = meta.position();
                    let key = key.clone();
                    builder.push(Record { key, value, meta });
                    if builder.resume_at.is_some() {
                        break;
                    }
                }
                if !more || builder.resume_at.is_some() {
                    return Ok(Some(builder.finish(revision)));
                }
            }
        })
    }

    /// Like [`Store::previous`], but returns `None` instead of reading from disk.
    pub fn try_previous(&self, key: &[u8], revision: Revision) -> Option<Option<Record>> {
        self.try_previous_within(key, revision, &mut 1)
    }

    /// Like [`Store::try_previous`], but each value that is not cached uses up one of `misses_left`
    /// to be read from the page cache.
    pub fn try_previous_within(
        &self,
        key: &[u8],
        revision: Revision,
        misses_left: &mut usize,
    ) -> Option<Option<Record>> {
        let _index = self.try_hold_index()?;
        let Some(meta) = self.previous_meta(key, revision) else {
            return Some(None);
        };
        let value = self.value_in_memory(meta.position()).or_else(|| {
            *misses_left = misses_left.checked_sub(1)?;
            // An error recurs in the caller's blocking read.
            match self.fetch(meta.position(), IoMode::NonBlocking, Access::Point) {
                Ok(Fetched::Value(value)) => Some(value),
                Ok(Fetched::Removed | Fetched::WouldBlock) | Err(_) => None,
            }
        })?;
        Some(Some(record(key, value, meta)))
    }

    /// Returns the live record of `key` just before `revision`, or `None` if there was none or that
    /// point is compacted. May read from disk.
    pub fn previous(&self, key: &[u8], revision: Revision) -> Result<Option<Record>, StoreFault> {
        let _index = self.hold_index()?;
        let Some(meta) = self.previous_meta(key, revision) else {
            return Ok(None);
        };
        let value = self.value(meta.position())?;
        Ok(value.map(|value| record(key, value, meta)))
    }

    fn previous_meta(&self, key: &[u8], revision: Revision) -> Option<Meta> {
        let at = Revision(revision.0 - 1);
        let shared = self.read();
        // Below the compaction revision, the result would depend on the progress of the sweep.
        if at < shared.compacted {
            return None;
        }
        shared.index.get(key, at)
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
                return Ok(HistoryRead::Stretch(HistoryChunk { next, ..chunk }));
            }
        }
        Err(missing_record(from))
    }
}

fn position_before(revision: Revision) -> Position {
    end_of(Revision(revision.0.saturating_sub(1)))
}

fn record(key: &[u8], value: Bytes, meta: Meta) -> Record {
    let key = Bytes::copy_from_slice(key);
    Record { key, value, meta }
}
