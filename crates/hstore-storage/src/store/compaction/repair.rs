//! Rewrites a damaged segment, with another replica's records in place of its unreadable blocks.
//!
//! Invariant: the result has every live record that the index expects, with the same key and
//! metadata, and every tombstone of the old segment that is still needed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::{Position, Record};

use super::plan::KEEP_TOMBSTONES;
use super::segment_rewrite::SegmentRewrite;
use crate::blocks::{Block, BlockInfo, PackedBlock, Packer, Stamps};
use crate::snapshot::SnapshotError;
use crate::store::block_directory::SegmentEntry;
use crate::store::stamps::StampReader;
use crate::store::{Progress, Store, StoreFault, end_of};

/// The records of one block are far smaller, unless the replica lags too much to help.
const EXPORT_BYTES_MAX: usize = 12 << 20;

/// The records from `first` to `last` that survive a compaction at `compacted`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RecordRange {
    #[prost(int64, tag = "1")]
    first_revision: i64,
    #[prost(uint32, tag = "2")]
    first_sub: u32,
    #[prost(int64, tag = "3")]
    last_revision: i64,
    #[prost(uint32, tag = "4")]
    last_sub: u32,
    #[prost(int64, tag = "5")]
    compacted: i64,
}

impl RecordRange {
    fn last(&self) -> Position {
        let revision = Revision(self.last_revision);
        let sub = self.last_sub;
        Position { revision, sub }
    }
}

/// A segment that needs repair.
#[derive(Debug)]
pub struct DamagedSegment {
    /// The file.
    pub path: PathBuf,
    /// The records that another replica has yet to provide, one range per unreadable block.
    pub missing: Vec<RecordRange>,
    entry: SegmentEntry,
    /// The provided records of each unreadable block, by its last position.
    provided: BTreeMap<Position, Vec<PackedBlock>>,
}

impl Store {
    /// Returns the segments in which a read or a scrub has found damage.
    pub fn damaged_segments(&self) -> Vec<PathBuf> {
        let directory = &self.read().directory;
        directory
            .damaged_segments()
            .map(|it| it.segment.file.path.clone())
            .collect()
    }

    /// Returns whether a rebuild from the newest snapshot would need a damaged segment.
    pub fn is_checkpoint_damaged(&self) -> bool {
        self.segments.has_listed_damage()
    }

    /// Finds the unreadable blocks of a [damaged segment](Store::damaged_segments). Returns `None`
    /// if the store no longer uses it.
    pub fn examine_segment(&self, path: PathBuf) -> Result<Option<DamagedSegment>, StoreFault> {
        let shared = self.read();
        let is_wanted = |entry: &&SegmentEntry| entry.segment.file.path == path;
        let Some(entry) = shared.directory.damaged_segments().find(is_wanted).cloned() else {
            return Ok(None);
        };
        let blocks: Vec<BlockInfo> = shared.directory.blocks_of(&entry).collect();
        let compacted = shared.swept.0;
        drop(shared);
        if entry.segment.is_active {
            self.with_writer(|writer| self.seal(writer))?;
            return self.examine_segment(path);
        }
        let mut missing = Vec::new();
        let mut provided = BTreeMap::new();
        for info in blocks {
            match entry.segment.file.read_listed_block(&info) {
                Ok(_) => {}
                Err(error) if error.is_damage() => {
                    provided.insert(info.last, Vec::new());
                    missing.extend((info.live > 0).then_some(RecordRange {
                        first_revision: info.first.revision.0,
                        first_sub: info.first.sub,
                        last_revision: info.last.revision.0,
                        last_sub: info.last.sub,
                        compacted,
                    }));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(DamagedSegment {
            path,
            missing,
            entry,
            provided,
        }))
    }

    /// Encodes this replica's records in `range`, for [`Store::provide_records`] on another one.
    pub fn export_records(&self, range: &RecordRange) -> Result<Bytes, StoreFault> {
        let mut capture = self.capture()?;
        capture.compacted = Revision(range.compacted);
        let revision = Revision(range.first_revision);
        let mut cursor = match range.first_sub.checked_sub(1) {
            Some(sub) => Position { revision, sub },
            None => end_of(Revision(revision.0.saturating_sub(1))),
        };
        let mut packer = Packer::new(EXPORT_BYTES_MAX);
        let mut full = None;
        let mut stamps = StampReader::new(self);
        while full.is_none()
            && let Some((chunk, next)) = self.walk_step(&capture, cursor, range.last())?
        {
            let mut records = Vec::new();
            chunk.for_each(|record| records.push(record.clone()))?;
            for Record { key, value, meta } in records {
                let stamp = stamps.read(meta.position())?;
                full = full.or_else(|| packer.push_stamped(&key, &value, &meta, &stamp));
            }
            cursor = next;
        }
        Ok(full
            .or_else(|| packer.finish())
            .map(|it| it.bytes)
            .unwrap_or_default())
    }

    /// Takes exported records for one of the missing ranges. Returns false, and leaves the range
    /// missing, unless they include all that this store needs.
    pub fn provide_records(
        &self,
        damaged: &mut DamagedSegment,
        range: &RecordRange,
        records: &Bytes,
    ) -> bool {
        let block = Block::decode(records);
        let shared = self.read();
        let (Ok(block), Some(info)) = (block, shared.directory.locate(range.last())) else {
            return false;
        };
        let is_expected = |Record { key, meta, .. }: &Record| {
            (info.first..=info.last).contains(&meta.position())
                && shared.index.record(key, meta.position()) == Some(*meta)
        };
        let records = block.entries().iter().map(|entry| block.record(entry));
        let records: Vec<Record> = records.filter(is_expected).collect();
        drop(shared);
        if records.len() != info.live as usize {
            return false;
        }
        damaged
            .provided
            .insert(info.last, self.pack(&records, &block.stamps, false));
        damaged.missing.retain(|it| it != range);
        true
    }

    /// Replaces a damaged segment. Returns false if records are missing.
    pub fn repair_segment(&self, mut damaged: DamagedSegment) -> Result<bool, StoreFault> {
        let mut compactor = self.lock_compactor();
        self.check_healthy()?;
        if self
            .read()
            .directory
            .segment(damaged.entry.segment.info.number)
            .is_none()
        {
            return Ok(true);
        }
        if !damaged.missing.is_empty() || !self.add_tombstones(&mut damaged)? {
            return Ok(false);
        }
        // That rewrite may include this segment.
        compactor.rewrite = None;
        let mut rewrite = SegmentRewrite::new(self, vec![damaged.entry], KEEP_TOMBSTONES);
        rewrite.substitutes = damaged.provided;
        while rewrite.step(self)? == Progress::More {}
        self.record_failure(rewrite.commit(self)).map(|()| true)
    }

    /// Completes the provided records with the dead tombstones, which only the outline still has.
    /// Returns false if that is damaged too, and they are still needed.
    fn add_tombstones(&self, damaged: &mut DamagedSegment) -> Result<bool, SnapshotError> {
        let mut blocks: Vec<_> = self.read().directory.blocks_of(&damaged.entry).collect();
        blocks.retain(|it| it.dead_tombstones() > 0 && damaged.provided.contains_key(&it.last));
        if blocks.is_empty() {
            return Ok(true);
        }
        let outline = match damaged.entry.segment.outline() {
            Err(error) if error.is_damage() => return Ok(self.release_tombstones(&damaged.entry)),
            outline => outline?,
        };
        let mut blocks = blocks.iter().peekable();
        let mut records = Vec::new();
        outline.visit(|key, meta| {
            if meta.is_tombstone() && blocks.peek().is_some_and(|it| it.first <= meta.position()) {
                let key = Bytes::copy_from_slice(key);
                let value = Bytes::new();
                let meta = *meta;
                records.push(Record { key, value, meta });
            }
            if let Some(info) = blocks.next_if(|it| it.last == meta.position()) {
                let provided = damaged.provided.entry(info.last).or_default();
                let mut stamps = Stamps::default();
                for block in provided.iter().map(PackedBlock::decode) {
                    stamps.copy_from(
                        &block.stamps,
                        [block.first().revision, block.last().revision],
                    );
                    let values = block.entries().iter().filter(|it| !it.meta.is_tombstone());
                    records.extend(values.map(|entry| block.record(entry)));
                }
                records.sort_by_key(|record| record.meta.position());
                *provided = self.pack(&std::mem::take(&mut records), &stamps, false);
            }
        })?;
        Ok(true)
    }

    /// Returns whether no older segment has a record that the dead tombstones of `entry` may hide.
    /// Otherwise requests a pass, which removes those records.
    fn release_tombstones(&self, entry: &SegmentEntry) -> bool {
        let entries = self.read().directory.segments();
        let mut older = entries.iter().take_while(|it| it.first < entry.first);
        let are_needed = older.any(|it| it.usage.dead_records > 0);
        if are_needed {
            self.request_full_reclaim();
        }
        !are_needed
    }
}
