//! Saves what is left of a manifest whose segments are damaged, truncated or missing.
//!
//! Invariants:
//! - Every record is saved, reported by its key, or within a reported range of revisions.
//! - Memory usage is bounded by the outline of one segment.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::{Position, Record};

use super::StoreError;
use super::checkpoint::{open_beside, read_manifest};
use super::snapshot_parts::{self, Part};
use super::types::BLOCK_BYTES;
use crate::blocks::{BlockInfo, Packer};
use crate::disk::Disk;
use crate::segment::{Segment, SegmentFiles};
use crate::snapshot::{SnapshotError, SnapshotReader, SnapshotWriter};

/// Writes a full snapshot of `manifest` to `dir`. A record of an unreadable block keeps its key and
/// metadata, so that the log after it takes the same revisions. It gets an empty value, and is passed
/// to `on_lost`. Records that no outline names are left out.
///
/// Returns the snapshot, ready to finish, and the revisions that records may be missing from.
pub fn salvage_segments(
    disk: Arc<dyn Disk>,
    manifest: &Path,
    dir: &Path,
    on_lost: &mut dyn FnMut(&Record),
) -> Result<(SnapshotWriter, Vec<RangeInclusive<Revision>>), SnapshotError> {
    let reader = SnapshotReader::open(&*disk, manifest)?;
    let header = reader.header().clone();
    let (state, infos) = read_manifest(reader)?;
    let open = |info| unless_damaged(open_beside(&*disk, manifest, info));
    let segments: Vec<_> = infos.into_iter().map(open).collect::<Result<_, _>>()?;
    let mut output = Output {
        writer: SnapshotWriter::create_offline(disk, dir, &header)?,
        last: Position::default(),
        is_in_gap: false,
        gaps: Vec::new(),
    };
    snapshot_parts::write(&mut output.writer, &Part::State(state))?;
    for segment in segments {
        match segment {
            Some(segment) => output.add_segment(&segment, on_lost)?,
            None => output.is_in_gap = true,
        }
    }
    output.end_gap(header.revision);
    Ok((output.writer, output.gaps))
}

/// Visits the intact records after a revision in order, from all segments of the directory
/// `snapshots`. Segments hold only committed records, even if no manifest lists them yet.
pub fn salvage_records_after(
    disk: &dyn Disk,
    snapshots: &Path,
    revision: Revision,
    visit: &mut dyn FnMut(Record) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let segments = SegmentFiles::open_unlisted(disk, snapshots);
    let mut blocks = Vec::new();
    let mut last = Position {
        revision,
        sub: u32::MAX,
    };
    for segment in &segments {
        let found = segment.find_blocks()?.into_iter().flatten();
        blocks.extend(
            found
                .filter(|info| info.last > last)
                .map(|info| (info, segment)),
        );
    }
    blocks.sort_by_key(|(info, _segment)| info.first);
    for (info, segment) in blocks {
        let (_bytes, block) = segment.file.read_listed_block(&info)?;
        for record in block.entries().iter().map(|entry| block.record(entry)) {
            // A rewrite leaves two copies of a record.
            if record.meta.position() > last {
                last = record.meta.position();
                visit(record)?;
            }
        }
    }
    Ok(())
}

struct Output {
    writer: SnapshotWriter,
    /// The position of the last written record.
    last: Position,
    /// Whether records after `last` were left out.
    is_in_gap: bool,
    gaps: Vec<RangeInclusive<Revision>>,
}

impl Output {
    fn add_segment(
        &mut self,
        segment: &Segment,
        on_lost: &mut dyn FnMut(&Record),
    ) -> Result<(), SnapshotError> {
        let Some(outline) = unless_damaged(segment.outline())? else {
            return self.add_without_outline(segment);
        };
        let mut outlined = Vec::new();
        let blocks = outline.visit(|key, meta| {
            let key = Bytes::copy_from_slice(key);
            let value = Bytes::new();
            let meta = *meta;
            outlined.push(Record { key, value, meta });
        })?;
        let mut rest = &outlined[..];
        for info in blocks {
            let records;
            (records, rest) = rest.split_at(info.records as usize);
            if self.copy_block(segment, &info)? {
                continue;
            }
            let mut packer = Packer::new(BLOCK_BYTES);
            let full: Vec<_> = records.iter().filter_map(|it| packer.push(it)).collect();
            for packed in full.into_iter().chain(packer.finish()) {
                self.write(packed.bytes, packed.first, packed.last)?;
            }
            records.iter().for_each(&mut *on_lost);
        }
        Ok(())
    }

    fn add_without_outline(&mut self, segment: &Segment) -> Result<(), SnapshotError> {
        for info in segment.find_blocks()? {
            match info.filter(|info| info.first > self.last) {
                Some(info) if self.copy_block(segment, &info)? => {}
                _ => self.is_in_gap = true,
            }
        }
        Ok(())
    }

    /// Returns false if the block is damaged.
    fn copy_block(&mut self, segment: &Segment, info: &BlockInfo) -> Result<bool, SnapshotError> {
        match unless_damaged(segment.file.read_listed_block(info))? {
            Some((bytes, _block)) => self.write(bytes, info.first, info.last).map(|()| true),
            None => Ok(false),
        }
    }

    fn write(
        &mut self,
        block: Bytes,
        first: Position,
        last: Position,
    ) -> Result<(), SnapshotError> {
        self.end_gap(Revision(first.revision.0 - i64::from(first.sub == 0)));
        self.last = last;
        snapshot_parts::write(&mut self.writer, &Part::Block(block))
    }

    fn end_gap(&mut self, end: Revision) {
        if std::mem::take(&mut self.is_in_gap) {
            // The last written revision may have had further records.
            self.gaps
                .push(self.last.revision.max(Revision::EMPTY)..=end);
        }
    }
}

fn unless_damaged<T>(result: Result<T, SnapshotError>) -> Result<Option<T>, SnapshotError> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}
