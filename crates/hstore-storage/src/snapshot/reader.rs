//! Reads snapshot files. The header and footer are verified on open, each chunk as it is read, and
//! the whole-file checksum at the end.
//!
//! Invariants:
//! 1. A chunk is returned only if it is intact and in sequence.
//! 2. The end is reported only after every preceding byte has been verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use crc32c::crc32c_append;

use super::format::{
    FOOTER_BYTES, FOOTER_KIND, FRAME_BYTES, Footer, Frame, HEADER_BYTES_MAX, PREAMBLE_BYTES,
    Preamble, VERSION, checksum_matches, decode_footer, decode_frame, decode_header,
    decode_preamble, header_checksum,
};
use super::{Chunk, SnapshotError, SnapshotHeader};
use crate::disk::{Disk, File, OpenMode};

/// Reads a snapshot file.
pub struct SnapshotReader {
    source: Source,
    header: SnapshotHeader,
    is_manifest: bool,
    /// The offset and number of the next chunk.
    offset: u64,
    number: u32,
    /// The checksum of the bytes before `offset`.
    checksum: u32,
}

impl SnapshotReader {
    /// Opens a snapshot and verifies its header and footer, which detects truncation.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, SnapshotError> {
        let io_error = |error| SnapshotError::io("open", path, error);
        let file = disk.open(path, OpenMode::Read).map_err(io_error)?;
        let len = file.len().map_err(io_error)?;
        SnapshotReader::from_file(path, file, len)
    }

    /// Like [`SnapshotReader::open`], for a snapshot in the first `len` bytes of an open file.
    pub(crate) fn from_file(
        path: &Path,
        file: Arc<dyn File>,
        len: u64,
    ) -> Result<Self, SnapshotError> {
        let name = path.to_owned();
        let read = move |offset, len, _is_last_pass| {
            let mut buffer = vec![0; len];
            let read = file.read_exact_at(offset, &mut buffer);
            read.map_err(|error| SnapshotError::read(&name, offset, error))?;
            Ok(Bytes::from(buffer))
        };
        let reader = SnapshotReader::generated(path, len, Arc::new(read))?;
        reader.source.footer()?;
        Ok(reader)
    }

    /// Returns a reader for the `len` bytes that `read` provides. It reads them in order, so the
    /// footer is verified only at the end.
    pub(crate) fn generated(
        path: &Path,
        len: u64,
        read: Arc<ReadAt>,
    ) -> Result<Self, SnapshotError> {
        let path = path.to_path_buf();
        Source {
            path,
            read,
            len,
            is_last_pass: false,
        }
        .into_reader()
    }

    /// Promises that reads only move forward, so that a snapshot that is generated from segments
    /// can release each one once it has been read.
    #[must_use]
    pub fn single_pass(mut self) -> SnapshotReader {
        self.source.is_last_pass = true;
        self
    }

    /// Returns whether the file only lists segments. See
    /// [`resolve_manifest`](crate::store::resolve_manifest).
    pub fn is_manifest(&self) -> bool {
        self.is_manifest
    }

    pub(crate) fn path(&self) -> &Path {
        &self.source.path
    }

    /// Returns another reader of the same file, positioned at the first chunk.
    pub(crate) fn reopen(&self) -> Result<Self, SnapshotError> {
        self.source.clone().into_reader()
    }

    /// Returns an error for damage that was found at the current position.
    pub(crate) fn damaged(&self, reason: &'static str) -> SnapshotError {
        self.source.damaged(self.offset, reason)
    }

    /// Returns the snapshot's header.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Returns the next verified chunk, or `None` after verifying the whole-file checksum.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, SnapshotError> {
        if self.offset + FOOTER_BYTES as u64 >= self.source.len {
            return self.finish().map(|()| None);
        }
        let (frame, bytes) = self.source.chunk(self.offset)?;
        if frame.number != self.number || frame.kind == 0 || frame.kind == FOOTER_KIND {
            let reason = "unexpected chunk number or kind";
            return Err(self.source.damaged(self.offset, reason));
        }
        self.checksum = crc32c_append(self.checksum, &bytes);
        self.offset += bytes.len() as u64;
        self.number += 1;
        Ok(Some(Chunk {
            kind: frame.kind,
            payload: bytes.slice(FRAME_BYTES..),
        }))
    }

    /// Reads and verifies the remaining chunks.
    pub fn verify(mut self) -> Result<SnapshotHeader, SnapshotError> {
        while self.next_chunk()?.is_some() {}
        Ok(self.header)
    }

    /// Returns the length of the snapshot.
    pub fn len_bytes(&self) -> u64 {
        self.source.len
    }

    /// Reads up to `bytes_max` unverified bytes to send to a peer, which verifies the complete
    /// file. The result is empty at or past the end.
    pub fn read_raw(&self, offset: u64, bytes_max: usize) -> Result<Bytes, SnapshotError> {
        self.source.read(offset, bytes_max)
    }

    fn finish(&self) -> Result<(), SnapshotError> {
        let computed = Footer {
            chunks: self.number.into(),
            bytes: self.offset,
            checksum: self.checksum,
        };
        if computed != self.source.footer()? {
            let reason = "the chunks do not match the footer";
            return Err(self.source.damaged(self.offset, reason));
        }
        Ok(())
    }
}

/// Fails if the file is not a snapshot or has a newer format version.
pub(crate) fn check_preamble(path: &Path, file: &dyn File) -> Result<(), SnapshotError> {
    let foreign = || SnapshotError::Foreign { path: path.into() };
    let mut first = [0; PREAMBLE_BYTES];
    let read = file
        .read_at(0, &mut first)
        .map_err(|error| SnapshotError::read(path, 0, error))?;
    match decode_preamble(&first) {
        Preamble::Supported { .. } if read == PREAMBLE_BYTES => Ok(()),
        Preamble::TooNew(found) => Err(too_new(path, found)),
        Preamble::Supported { .. } | Preamble::Invalid => Err(foreign()),
    }
}

pub(super) fn too_new(path: &Path, found: u8) -> SnapshotError {
    let path = path.into();
    let known = VERSION;
    SnapshotError::TooNew { path, found, known }
}

/// Returns the bytes at an offset, up to a length. The flag promises that no earlier bytes will be
/// read again.
type ReadAt = dyn Fn(u64, usize, bool) -> Result<Bytes, SnapshotError> + Send + Sync;

/// The bytes of a snapshot, with its path for error messages.
#[derive(Clone)]
struct Source {
    path: PathBuf,
    read: Arc<ReadAt>,
    len: u64,
    is_last_pass: bool,
}

impl Source {
    /// Verifies the header, and returns a reader that is positioned after it.
    fn into_reader(self) -> Result<SnapshotReader, SnapshotError> {
        let preamble = self.read(0, PREAMBLE_BYTES)?;
        let first = preamble
            .first_chunk()
            .ok_or_else(|| self.damaged(0, "the file is too short"))?;
        let (header_bytes, checksum, is_manifest) = match decode_preamble(first) {
            Preamble::Supported {
                header_bytes,
                checksum,
                is_manifest,
            } => (header_bytes, checksum, is_manifest),
            Preamble::TooNew(found) => return Err(too_new(&self.path, found)),
            Preamble::Invalid => return Err(self.damaged(0, "not a snapshot file")),
        };
        if header_bytes > HEADER_BYTES_MAX {
            return Err(self.damaged(8, "the header is too long"));
        }
        let bytes = self.read(PREAMBLE_BYTES as u64, header_bytes)?;
        if bytes.len() < header_bytes || header_checksum(&preamble, &bytes) != checksum {
            return Err(self.damaged(0, "the header does not match its checksum"));
        }
        let header =
            decode_header(&bytes).ok_or_else(|| self.damaged(0, "the header is damaged"))?;
        let checksum = crc32c_append(crc32c_append(0, &preamble), &bytes);
        Ok(SnapshotReader {
            source: self,
            header,
            is_manifest,
            offset: (PREAMBLE_BYTES + header_bytes) as u64,
            number: 0,
            checksum,
        })
    }

    fn footer(&self) -> Result<Footer, SnapshotError> {
        let offset = self.len.saturating_sub(FOOTER_BYTES as u64);
        let invalid = || self.damaged(offset, "the file does not end with a footer");
        let bytes = self.read(offset, FOOTER_BYTES)?;
        let frame_bytes = bytes.first_chunk().ok_or_else(invalid)?;
        let frame = decode_frame(frame_bytes).ok_or_else(invalid)?;
        let payload = &bytes[FRAME_BYTES..];
        let footer = decode_footer(payload).ok_or_else(invalid)?;
        let is_valid = frame.kind == FOOTER_KIND
            && frame.length == payload.len()
            && footer.bytes == offset
            && u64::from(frame.number) == footer.chunks
            && checksum_matches(&frame, frame_bytes, payload);
        if is_valid { Ok(footer) } else { Err(invalid()) }
    }

    /// Reads and verifies the chunk at `offset`. The returned bytes include the frame.
    fn chunk(&self, offset: u64) -> Result<(Frame, Bytes), SnapshotError> {
        let corrupt = || self.damaged(offset, "a chunk does not match its checksum");
        let first = self.read(offset, FRAME_BYTES)?;
        let frame = first
            .first_chunk()
            .and_then(decode_frame)
            .ok_or_else(corrupt)?;
        let bytes = self.read(offset, FRAME_BYTES + frame.length)?;
        let (frame_bytes, payload) = bytes.split_at_checked(FRAME_BYTES).ok_or_else(corrupt)?;
        if payload.len() == frame.length && checksum_matches(&frame, frame_bytes, payload) {
            Ok((frame, bytes))
        } else {
            Err(corrupt())
        }
    }

    /// Reads up to `bytes` bytes, stopping at the end of the snapshot.
    fn read(&self, offset: u64, bytes: usize) -> Result<Bytes, SnapshotError> {
        let bytes = self.len.saturating_sub(offset).min(bytes as u64);
        let read = (self.read)(offset, bytes as usize, self.is_last_pass)?;
        if read.len() as u64 != bytes {
            return Err(self.damaged(offset, "the data ends early"));
        }
        Ok(read)
    }

    fn damaged(&self, offset: u64, reason: &'static str) -> SnapshotError {
        SnapshotError::damaged(&self.path, offset, reason)
    }
}
