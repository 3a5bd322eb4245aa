//! The segment being written. Records are buffered, then made durable by one write and one sync.
//!
//! The file is zero-filled ahead of the records, because syncing previously written blocks needs no
//! file system metadata update, which costs as much as the data. A recycled file is already
//! written. A new file is filled in steps, so that neither startup nor a sync waits for a whole
//! segment.
//!
//! A recycled file may have left the page cache. It is zero-filled to the end of the current page,
//! because the kernel reads a page from the disk before writing only a part of it.
//!
//! Invariants:
//! 1. `synced <= written <= end()`: bytes only go from buffered to written to durable.
//! 2. The segment must not be used after a failed write or sync. `Wal` enforces this.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use hstore_core::id::LogId;
use hstore_core::injected_bugs::Bug;

use super::{
    WalError,
    file_names::{segment_name, spare_name},
    index::Location,
    leftovers,
    record::{HEADER_BYTES, Header, RecordKind, encode, record_bytes},
    segment_head::{PREAMBLE_BYTES, SegmentHead, encode_preamble},
    tag::SegmentTag,
};
use crate::disk::{Disk, File, OpenMode};

/// At this size the buffer is written without a sync, to bound memory use.
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// The step size for zero-filling a new segment. The sync that triggers a step waits for it; a 1
/// MiB step took 4 ms.
const PREFILL_BYTES: u32 = 256 << 10;
const PAGE_BYTES: u32 = 4 << 10;
const FOLIO_BYTES_MAX: u32 = 2 << 20;
/// The step size for evicting an old segment from the page cache. A smaller segment stays cached.
pub(super) const EVICT_BYTES: u32 = 1 << 20;

pub(super) struct ActiveSegment {
    pub(super) tag: SegmentTag,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    /// The file length. Records never extend past it.
    pub(super) len: u32,
    /// The end of the records written to the file.
    pub(super) written: u32,
    /// The end of the durable records.
    pub(super) synced: u32,
    /// The end of the region that has been written with records or zeros.
    pub(super) prefilled: u32,
    /// Whether the file held an earlier segment.
    pub(super) is_recycled: bool,
    /// Whether recovery has left the rest of the file cached in large folios.
    pub(super) was_scanned: bool,
    /// The last record's checksum.
    pub(super) checksum: u32,
    /// Records that are not in the file yet.
    pub(super) buffer: Vec<u8>,
    /// Whether the file has a close record at `written` that no later record replaces.
    pub(super) has_seal: bool,
}

/// The parameters for creating a segment.
pub(super) struct SegmentParams<'a> {
    pub(super) tag: SegmentTag,
    /// `ActiveSegment::create` fills in `len` and `salt`.
    pub(super) head: SegmentHead,
    /// The checksum of the last record before this segment.
    pub(super) previous: u32,
    /// The minimum space needed after the head record.
    pub(super) extra_bytes: u32,
    pub(super) segment_bytes: u32,
    pub(super) dir: &'a Path,
}

impl ActiveSegment {
    /// Creates a segment whose space, name and head record are durable on return. Recycles one of
    /// `spares` if `segment_bytes`, their length, is sufficient.
    pub(super) fn create(
        disk: &dyn Disk,
        params: &SegmentParams<'_>,
        spares: &mut Vec<u64>,
    ) -> Result<Self, WalError> {
        let SegmentParams { tag, dir, .. } = *params;
        let path = dir.join(segment_name(tag.sequence()));
        let io_error = |action, error| WalError::io(action, &path, error);
        let head_bytes = record_bytes(params.head.encode().len() as u32);
        let needed = PREAMBLE_BYTES + head_bytes + params.extra_bytes;
        let len = params.segment_bytes.max(needed);
        let head = SegmentHead {
            len,
            salt: tag.salt(),
            ..params.head.clone()
        }
        .encode();
        let spare = if len == params.segment_bytes {
            spares.pop()
        } else {
            None
        };
        let (file, prefilled) = if let Some(spare) = spare {
            let spare = dir.join(spare_name(spare));
            disk.rename(&spare, &path)
                .map_err(|error| io_error("rename a spare segment to", error))?;
            leftovers::keep_name(disk, &spare)?;
            let file = disk
                .open(&path, OpenMode::Write)
                .map_err(|error| io_error("open", error))?;
            (file, if len < EVICT_BYTES { len } else { 0 })
        } else {
            let file = disk.open(&path, OpenMode::CreateNew);
            let file = file.map_err(|error| io_error("create", error))?;
            file.allocate(len.into())
                .map_err(|error| io_error("reserve space for", error))?;
            (file, 0)
        };
        // The rename of a recycled file must be durable before the first write. Otherwise a crash
        // could restore the old name with the new segment's contents.
        if !Bug::SegmentFolderNotSynced.is_enabled() {
            disk.sync_dir(dir)
                .map_err(|error| WalError::io("sync", dir, error))?;
        }
        let mut active = ActiveSegment {
            tag,
            path,
            file,
            len,
            written: 0,
            synced: 0,
            prefilled,
            is_recycled: spare.is_some(),
            was_scanned: false,
            checksum: params.previous,
            buffer: encode_preamble(tag.sequence()).to_vec(),
            has_seal: false,
        };
        active.push(RecordKind::Head, None, &head)?;
        active.sync()?;
        Ok(active)
    }

    /// Returns the offset of the next record.
    pub(super) fn end(&self) -> u32 {
        self.written + self.buffer.len() as u32
    }

    /// Returns whether a record with a payload of this size fits in the segment.
    pub(super) fn fits(&self, payload_len: usize) -> bool {
        u64::from(self.end()) + u64::from(record_bytes(payload_len as u32)) <= u64::from(self.len)
    }

    /// Appends a record and returns its location.
    pub(super) fn push(
        &mut self,
        kind: RecordKind,
        id: Option<LogId>,
        payload: &[u8],
    ) -> Result<Location, WalError> {
        self.has_seal = false;
        let offset = self.end();
        let header = Header {
            kind,
            segment: self.tag,
            offset,
            synced: self.synced,
            previous: self.checksum,
            id,
        };
        self.checksum = encode(&mut self.buffer, &header, payload);
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            self.flush()?;
        }
        Ok(Location {
            segment: self.tag.sequence(),
            offset,
            bytes: record_bytes(payload.len() as u32),
        })
    }

    /// Makes all records durable. Returns false if they already were.
    pub(super) fn sync(&mut self) -> Result<bool, WalError> {
        self.flush()?;
        if self.synced == self.written {
            return Ok(false);
        }
        self.file
            .sync_data()
            .map_err(|error| WalError::io("sync", &self.path, error))?;
        self.synced = self.written;
        Ok(true)
    }

    /// Writes a close record after the synced records, without syncing it or advancing the end.
    /// The next record overwrites it.
    pub(super) fn write_seal(&mut self) -> Result<(), WalError> {
        assert_eq!(
            self.end(),
            self.synced,
            "a seal follows only synced records"
        );
        let checksum = self.checksum;
        self.push(RecordKind::Close, None, &[])?;
        let write = self.file.write_at(self.written.into(), &self.buffer);
        self.buffer.clear();
        self.checksum = checksum;
        self.has_seal = true;
        write.map_err(|error| WalError::io("write", &self.path, error))
    }

    fn flush(&mut self) -> Result<(), WalError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let end = self.end();
        // Include the seal, which may start a new page.
        let page_end = (end + HEADER_BYTES).next_multiple_of(PAGE_BYTES);
        let page_end = page_end.min(self.len).max(end);
        let mut zeros = 0..0;
        if page_end > self.prefilled {
            let ahead = if self.is_recycled { 0 } else { PREFILL_BYTES };
            self.prefilled = page_end.saturating_add(ahead).min(self.len).max(end);
            self.buffer.resize((page_end - self.written) as usize, 0);
            zeros = page_end..self.prefilled;
        }
        if std::mem::take(&mut self.was_scanned) {
            self.file.evict(
                (self.written - self.written % FOLIO_BYTES_MAX).into(),
                self.len.into(),
            );
        }
        let write = |offset: u32, bytes: &[u8]| {
            let written = self.file.write_at(offset.into(), bytes);
            written.map_err(|error| WalError::io("write", &self.path, error))
        };
        write(self.written, &self.buffer)?;
        // Linux caches one large write as one folio, and counts all of that as written whenever a
        // record changes it.
        for offset in zeros.step_by(PAGE_BYTES as usize) {
            let len = PAGE_BYTES.min(self.prefilled - offset);
            write(offset, &[0; PAGE_BYTES as usize][..len as usize])?;
        }
        self.written = end;
        self.buffer.clear();
        self.buffer
            .shrink_to(BUFFER_BYTES_MAX + PREFILL_BYTES as usize);
        Ok(())
    }
}
