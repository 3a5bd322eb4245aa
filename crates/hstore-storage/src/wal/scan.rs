//! Scans a segment for its valid records, and determines whether the bytes after them are a torn
//! tail or corruption.
//!
//! Any subset of the sectors of an unsynced batch may survive a crash, so a valid record after an
//! invalid one does not prove corruption by itself. Its `synced` field can: the segment was durable
//! up to that offset when the record was created, so earlier bytes cannot be a torn write.
//!
//! Invariants:
//! 1. A record is accepted only if all earlier ones were, and its tag, offset, link to the previous
//!    record and checksum are correct.
//! 2. A length read from disk is checked against the file size before anything is allocated.
//! 3. An unreadable sector reads as invalid bytes, and the segment remembers it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::{path::PathBuf, sync::Arc};

use crc32c::crc32c;
use hstore_core::id::LogId;
use hstore_core::injected_bugs::Bug;

use super::{
    WalError,
    record::{
        ALIGN_BYTES, HEADER_BYTES, Header, RawHeader, RecordKind, decode_header, record_bytes,
        u32_at, u64_at,
    },
    segment_head::{
        PREAMBLE_BYTES, Preamble, SALT_OFFSET, SEQUENCE_OFFSET, SegmentHead, VERSION,
        decode_preamble,
    },
    tag::{SegmentTag, TagFilter},
};
use crate::disk::{File, is_unreadable};

const WINDOW_BYTES: u32 = 1 << 20;

const SECTOR_BYTES: u32 = 4096;

/// Stands for unreadable bytes. Zeros could be the right contents.
const UNREADABLE_BYTE: u8 = 0xa5;
/// The offset of the segment tag in a record header. A multiple of `ALIGN_BYTES`.
const TAG_OFFSET: u32 = 8;

/// The result of scanning a segment's valid records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scan {
    pub(super) tag: SegmentTag,
    /// `None` if the head record is invalid, in which case no record is accepted.
    pub(super) head: Option<SegmentHead>,
    /// The end of the last valid record.
    pub(super) end: u32,
    /// The checksum of the last valid record.
    pub(super) checksum: u32,
    /// The highest `synced` offset in the valid records.
    pub(super) synced: u32,
    /// Whether the last valid record is a close record.
    pub(super) closed: bool,
}

/// The result of scanning the bytes after the last accepted record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TailScan {
    /// The highest `synced` offset in the intact records of the tail.
    pub(super) synced: u32,
    /// The end of the last record, intact or not, that has a header in the tail, or the start of
    /// the tail if there is none. Nothing past this offset can be mistaken for a record of this
    /// segment once new records are written before it.
    pub(super) tail_end: u32,
    /// The first intact record that certainly has this segment's tag.
    first: Option<Header>,
}

/// A segment file that is open for scanning.
pub(super) struct Segment {
    pub(super) file: Arc<dyn File>,
    pub(super) path: PathBuf,
    pub(super) sequence: u64,
    /// The offsets of the unreadable sectors that scans have come across.
    pub(super) unreadable: RefCell<BTreeSet<u32>>,
}

pub(super) struct Record<'a> {
    pub(super) header: Header,
    pub(super) payload: &'a [u8],
}

impl Segment {
    /// Visits the valid records in order. Fails with `Corrupt` if `visit` returns `None`.
    pub(super) fn scan(
        &self,
        visit: impl FnMut(&Record<'_>) -> Option<()>,
    ) -> Result<Scan, WalError> {
        self.scan_until(None, u32::MAX, visit)
    }

    /// Like `scan`, but continues after `previous`, if any, and visits only the records that start
    /// before `until`.
    pub(super) fn scan_until(
        &self,
        previous: Option<Scan>,
        until: u32,
        mut visit: impl FnMut(&Record<'_>) -> Option<()>,
    ) -> Result<Scan, WalError> {
        let mut window = Window::new(self)?;
        let mut scan = previous.unwrap_or_default();
        if scan.head.is_none() {
            let Some(tag) = self.read_tag(&mut window)? else {
                return Ok(scan);
            };
            scan.tag = tag;
        }
        let mut offset = scan.end.max(PREAMBLE_BYTES);
        while offset < until
            && let Some((raw, body)) = window.record(TagFilter::only(scan.tag), offset)?
        {
            let Header {
                kind,
                synced,
                previous,
                ..
            } = raw.header;
            let first = offset == PREAMBLE_BYTES;
            if first != (kind == RecordKind::Head)
                || synced > offset
                || !(first || previous == scan.checksum)
            {
                break;
            }
            let record = Record {
                header: raw.header,
                payload: &body[..raw.length as usize],
            };
            if first {
                let Some(head) = SegmentHead::decode(record.payload) else {
                    break;
                };
                scan.head = Some(head);
            }
            visit(&record).ok_or_else(|| self.corrupt(offset))?;
            offset += record_bytes(raw.length);
            scan.end = offset;
            scan.checksum = raw.checksum;
            scan.synced = scan.synced.max(synced);
            scan.closed = kind == RecordKind::Close;
        }
        Ok(scan)
    }

    /// Reads only the head record. Also returns its link to the previous segment: the checksum of
    /// that segment's last record.
    pub(super) fn head(&self) -> Result<Option<(SegmentHead, u32)>, WalError> {
        let mut window = Window::new(self)?;
        let Some(tag) = self.read_tag(&mut window)? else {
            return Ok(None);
        };
        let Some((raw, body)) = window.record(TagFilter::only(tag), PREAMBLE_BYTES)? else {
            return Ok(None);
        };
        let head = SegmentHead::decode(&body[..raw.length as usize]);
        Ok(head.map(|head| (head, raw.header.previous)))
    }

    /// Returns whether a record with `tag` declares any bytes durable, which proves that the
    /// segment was initialized.
    pub(super) fn has_records(&self, tag: SegmentTag) -> Result<bool, WalError> {
        let tail = self.scan_tail_with(PREAMBLE_BYTES, TagFilter::only(tag))?;
        Ok(tail.synced > 0)
    }

    /// Searches for remnants of this segment's records after `end`, where `scan` stopped.
    pub(super) fn scan_tail(&self, end: u32) -> Result<TailScan, WalError> {
        let filter = self.read_tag_filter(&mut Window::new(self)?)?;
        self.scan_tail_with(end, filter)
    }

    /// Returns the end of the record that follows `scan`, if its header is recognizable despite
    /// damage: it names this segment or the preceding checksum. Returns `scan.end` otherwise.
    pub(super) fn broken_record_end(&self, scan: &Scan) -> Result<u32, WalError> {
        const LENGTH_OFFSET: usize = 4;
        const PREVIOUS_OFFSET: usize = 24;
        let mut window = Window::new(self)?;
        let header = window.get(scan.end, HEADER_BYTES)?.unwrap_or_default();
        let is_record = u64_at(header, TAG_OFFSET as usize) == Some(scan.tag.0)
            || u32_at(header, PREVIOUS_OFFSET) == Some(scan.checksum);
        let length = u32_at(header, LENGTH_OFFSET).filter(|_| is_record);
        let bytes = length.map_or(0, |length| record_bytes(length.min(WINDOW_BYTES)));
        Ok(scan.end.saturating_add(bytes).min(window.len))
    }

    /// Returns the next intact record, if the bytes at `end` were durable and are therefore damaged.
    pub(super) fn record_after_damage(
        &self,
        end: u32,
        salt: Option<u32>,
    ) -> Result<Option<Header>, WalError> {
        let tail = match salt.map(|salt| SegmentTag::new(self.sequence, salt)) {
            Some(tag) => self.scan_tail_with(end, TagFilter::only(tag))?,
            None => self.scan_tail(end)?,
        };
        Ok(tail.first.filter(|_| tail.synced > end))
    }

    /// Returns the ID in an entry's header, if its record is all that lies between `scan` and `next`.
    pub(super) fn damaged_entry(
        &self,
        scan: &Scan,
        next: &Header,
    ) -> Result<Option<LogId>, WalError> {
        let raw = Window::new(self)?.header(TagFilter::only(scan.tag), scan.end)?;
        let raw = raw.filter(|raw| {
            raw.header.kind == RecordKind::Entry
                && (raw.header.previous, raw.checksum) == (scan.checksum, next.previous)
                && record_bytes(raw.length) == next.offset - scan.end
        });
        Ok(raw.and_then(|raw| raw.header.id))
    }

    fn scan_tail_with(&self, end: u32, filter: TagFilter) -> Result<TailScan, WalError> {
        let mut window = Window::new(self)?;
        let mut tail = TailScan {
            synced: 0,
            tail_end: end,
            first: None,
        };
        let mut offset = end.max(PREAMBLE_BYTES);
        while let Some(candidate) = window.find(self.sequence, offset)? {
            offset = candidate + ALIGN_BYTES;
            let Some(raw) = window.header(filter, candidate)? else {
                continue;
            };
            let record_end = candidate.saturating_add(record_bytes(raw.length));
            tail.tail_end = tail.tail_end.max(record_end.min(window.len));
            if window.record(filter, candidate)?.is_some() {
                tail.synced = tail.synced.max(raw.header.synced);
                if filter.copies.contains(&raw.header.segment) {
                    tail.first.get_or_insert(raw.header);
                }
                offset = record_end;
            }
        }
        Ok(tail)
    }

    /// Returns the segment's tag, or `None` if the start of the file does not belong to this
    /// segment.
    fn read_tag(&self, window: &mut Window<'_>) -> Result<Option<SegmentTag>, WalError> {
        let preamble = window.get(0, PREAMBLE_BYTES)?.unwrap_or_default();
        match decode_preamble(preamble, self.sequence) {
            Preamble::Supported => {
                let [_, tag] = self.read_tag_filter(window)?.copies;
                Ok((tag.sequence() == self.sequence).then_some(tag))
            }
            Preamble::TooNew(found) => Err(WalError::TooNew {
                segment: self.sequence,
                found,
                known: VERSION,
            }),
            Preamble::Invalid => Ok(None),
        }
    }

    /// Reads both copies of the tag from the start of the file, which may be corrupt.
    fn read_tag_filter(&self, window: &mut Window<'_>) -> Result<TagFilter, WalError> {
        let salt_offset = PREAMBLE_BYTES + HEADER_BYTES + SALT_OFFSET;
        let bytes = window.get(0, salt_offset + size_of::<u32>() as u32)?;
        let bytes = bytes.unwrap_or_default();
        let number = |offset: u32| u64_at(bytes, offset as usize).unwrap_or_default();
        let salt = u32_at(bytes, salt_offset as usize).unwrap_or_default();
        Ok(TagFilter {
            sequence: self.sequence,
            copies: [
                SegmentTag::new(number(SEQUENCE_OFFSET), salt),
                SegmentTag(number(PREAMBLE_BYTES + TAG_OFFSET)),
            ],
        })
    }

    /// Returns the file length. Offsets are 32 bits, so no record lies beyond `u32::MAX`.
    pub(super) fn len(&self) -> Result<u32, WalError> {
        let len = self.file.len();
        let len = len.map_err(|error| WalError::io("get the size of", &self.path, error))?;
        Ok(u32::try_from(len).unwrap_or(u32::MAX))
    }

    /// Returns whether an unreadable sector may hide a record that follows `scan`.
    pub(super) fn has_unreadable_end(&self, scan: &Scan) -> Result<bool, WalError> {
        let end = if self.broken_record_end(scan)? > scan.end {
            u32::MAX
        } else {
            scan.end.saturating_add(HEADER_BYTES)
        };
        let sectors = scan.end - scan.end % SECTOR_BYTES..end;
        Ok(self.unreadable.borrow().range(sectors).next().is_some())
    }

    /// Fills `buffer`. After an error that means lost data, it narrows that down to sectors.
    fn read(&self, offset: u32, buffer: &mut [u8]) -> Result<(), WalError> {
        match self.file.read_exact_at(offset.into(), buffer) {
            Err(error) if is_unreadable(&error) => {}
            result => return result.map_err(|error| WalError::io("read", &self.path, error)),
        }
        let first = offset / SECTOR_BYTES;
        let last = (offset + buffer.len() as u32 - 1) / SECTOR_BYTES;
        if first == last {
            self.unreadable.borrow_mut().insert(first * SECTOR_BYTES);
            buffer.fill(UNREADABLE_BYTE);
            return Ok(());
        }
        let middle = (first + last).div_ceil(2) * SECTOR_BYTES;
        let (front, back) = buffer.split_at_mut((middle - offset) as usize);
        self.read(offset, front)?;
        self.read(middle, back)
    }

    pub(super) fn corrupt(&self, offset: u32) -> WalError {
        WalError::Corrupt {
            segment: self.sequence,
            offset: offset.into(),
        }
    }
}

/// A sliding read buffer over a segment file.
struct Window<'a> {
    segment: &'a Segment,
    len: u32,
    start: u32,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    fn new(segment: &'a Segment) -> Result<Self, WalError> {
        Ok(Window {
            segment,
            len: segment.len()?,
            start: 0,
            bytes: Vec::new(),
        })
    }

    /// Returns `bytes` bytes at `offset`, or `None` if the file is too short.
    fn get(&mut self, offset: u32, bytes: u32) -> Result<Option<&[u8]>, WalError> {
        let Some(end) = offset.checked_add(bytes).filter(|end| *end <= self.len) else {
            return Ok(None);
        };
        if offset < self.start || u64::from(end) > u64::from(self.start) + self.bytes.len() as u64 {
            let wanted = bytes.max(WINDOW_BYTES).min(self.len - offset);
            self.bytes.resize(wanted as usize, 0);
            self.start = offset;
            self.segment.read(offset, &mut self.bytes)?;
        }
        let from = (offset - self.start) as usize;
        Ok(Some(&self.bytes[from..from + bytes as usize]))
    }

    /// Returns the next offset at or after `from` where a record of this segment may start.
    /// Compares only the sequence number, since most of the data is zeros or belongs to other
    /// segments.
    fn find(&mut self, sequence: u64, from: u32) -> Result<Option<u32>, WalError> {
        let needle = (sequence as u32).to_le_bytes();
        let mut offset = from.saturating_add(TAG_OFFSET);
        while offset < self.len {
            // Search the buffered bytes first. Candidates can be close together, and refilling the
            // buffer for each would read the same bytes many times.
            let rest =
                (self.start as usize + self.bytes.len()).saturating_sub(offset as usize) as u32;
            let bytes = match rest / ALIGN_BYTES {
                words if offset >= self.start && words > 0 => words * ALIGN_BYTES,
                _ => (self.len - offset).min(WINDOW_BYTES),
            };
            let searched = self.get(offset, bytes)?.unwrap_or_default();
            // Searching for one byte passes over zeros many times faster.
            let may_match = searched.contains(&needle.into_iter().max().unwrap_or(0));
            let mut words = searched.chunks_exact(ALIGN_BYTES as usize);
            match may_match
                .then(|| words.position(|word| word[..4] == needle))
                .flatten()
            {
                Some(word) => return Ok(Some(offset + word as u32 * ALIGN_BYTES - TAG_OFFSET)),
                None => offset = offset.saturating_add(bytes),
            }
        }
        Ok(None)
    }

    /// Returns the header at `offset` if its tag and stored offset match.
    fn header(&mut self, filter: TagFilter, offset: u32) -> Result<Option<RawHeader>, WalError> {
        let raw = self.get(offset, HEADER_BYTES)?.and_then(decode_header);
        Ok(raw.filter(|RawHeader { header, .. }| {
            header.offset == offset && filter.accepts(header.segment)
        }))
    }

    /// Returns the header and padded payload of the record at `offset` if it is intact.
    fn record(
        &mut self,
        filter: TagFilter,
        offset: u32,
    ) -> Result<Option<(RawHeader, &[u8])>, WalError> {
        let Some(raw) = self.header(filter, offset)? else {
            return Ok(None);
        };
        let Some(bytes) = self.get(offset, record_bytes(raw.length))? else {
            return Ok(None);
        };
        let intact = crc32c(&bytes[4..]) == raw.checksum || Bug::LogChecksumNotChecked.is_enabled();
        Ok(intact.then_some((raw, &bytes[HEADER_BYTES as usize..])))
    }
}
