//! The backup format: the bytes that the etcd Snapshot RPC streams and clients save to a file.
//!
//! etcd clients expect a multiple of 512 bytes followed by their 32-byte SHA-256. The snapshot is
//! therefore followed by padding that ends with its own length. See `docs/formats.md`.
//!
//! Invariants:
//! - No part of a backup is trusted until every byte has been verified.
//! - Only one chunk is held in memory at a time.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sha2::{Digest as _, Sha256};

use crate::disk::{Disk, File, OpenMode};
use crate::snapshot::{self, SnapshotError, SnapshotHeader, SnapshotReader};

/// The snapshot is padded to a multiple of this size.
pub const UNIT_BYTES: u64 = 512;
/// The size of the SHA-256 trailer.
pub const TRAILER_BYTES: u64 = 32;
/// The size of the length field that ends the padding.
const LENGTH_BYTES: u64 = 2;
/// The read size for computing the SHA-256.
const READ_BYTES: usize = 256 << 10;

/// Returns the length of the padding, including its length field.
fn padding_bytes(snapshot_bytes: u64) -> u64 {
    let remainder = (snapshot_bytes + LENGTH_BYTES) % UNIT_BYTES;
    LENGTH_BYTES + (UNIT_BYTES - remainder) % UNIT_BYTES
}

fn padding(snapshot_bytes: u64) -> Bytes {
    let length = padding_bytes(snapshot_bytes);
    let mut bytes = BytesMut::zeroed((length - LENGTH_BYTES) as usize);
    bytes.extend_from_slice(&(length as u16).to_le_bytes());
    bytes.freeze()
}

/// A snapshot encoded for the Snapshot RPC: a multiple of [`UNIT_BYTES`], then its SHA-256.
pub trait BackupSource: Send {
    /// Returns the number of bytes left before the trailer.
    fn remaining_bytes(&self) -> u64;

    /// Returns up to `bytes_max` more bytes, or `None` when only the trailer is left.
    fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, SnapshotError>;

    /// Returns the SHA-256 of the streamed bytes, or `None` if some are still unread.
    fn trailer(&self) -> Option<[u8; TRAILER_BYTES as usize]>;
}

/// Streams a snapshot in the backup format.
pub struct BackupStream {
    reader: SnapshotReader,
    padding: Bytes,
    sent: u64,
    hasher: Sha256,
}

impl BackupStream {
    /// Creates a stream over the entire snapshot.
    pub fn new(reader: SnapshotReader) -> BackupStream {
        BackupStream {
            padding: padding(reader.len_bytes()),
            reader: reader.single_pass(),
            sent: 0,
            hasher: Sha256::new(),
        }
    }

    /// Returns the snapshot's header.
    pub fn header(&self) -> &SnapshotHeader {
        self.reader.header()
    }

    /// Returns the number of bytes left before the trailer.
    pub fn remaining_bytes(&self) -> u64 {
        self.reader.len_bytes() + self.padding.len() as u64 - self.sent
    }

    /// Returns up to `bytes_max` more bytes, or `None` when only the trailer is left.
    pub fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, SnapshotError> {
        if self.remaining_bytes() == 0 {
            return Ok(None);
        }
        let mut chunk = self.reader.read_raw(self.sent, bytes_max)?;
        if chunk.len() < bytes_max {
            let offset = (self.sent + chunk.len() as u64 - self.reader.len_bytes()) as usize;
            let end = self.padding.len().min(offset + bytes_max - chunk.len());
            let mut padded = BytesMut::from(&chunk[..]);
            padded.extend_from_slice(&self.padding[offset..end]);
            chunk = padded.freeze();
        }
        self.hasher.update(&chunk);
        self.sent += chunk.len() as u64;
        Ok(Some(chunk))
    }

    /// Returns the SHA-256 of the streamed bytes, or `None` if some are still unread.
    pub fn trailer(&self) -> Option<[u8; TRAILER_BYTES as usize]> {
        let is_complete = self.remaining_bytes() == 0;
        is_complete.then(|| self.hasher.clone().finalize().into())
    }
}

impl BackupSource for BackupStream {
    fn remaining_bytes(&self) -> u64 {
        BackupStream::remaining_bytes(self)
    }

    fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, SnapshotError> {
        BackupStream::next(self, bytes_max)
    }

    fn trailer(&self) -> Option<[u8; TRAILER_BYTES as usize]> {
        BackupStream::trailer(self)
    }
}

/// An open backup file whose SHA-256, if present, has been verified.
pub struct Backup {
    path: PathBuf,
    file: Arc<dyn File>,
    snapshot_bytes: u64,
    /// The file's length.
    pub len_bytes: u64,
    /// The SHA-256 trailer, or `None` for a snapshot file copied from a data directory.
    pub sha256: Option<[u8; TRAILER_BYTES as usize]>,
}

impl Backup {
    /// Opens a backup and verifies its length, trailer, header and footer. The reader from
    /// [`Backup::read`] verifies the chunks. Also accepts a snapshot file copied from a data
    /// directory, which has no trailer.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Backup, SnapshotError> {
        let io_error = |error| SnapshotError::io("open", path, error);
        let file = disk.open(path, OpenMode::Read).map_err(io_error)?;
        Backup::from_file(path, &file, &|_bytes| {})
    }

    /// Like [`Backup::open`], for an open file that errors refer to as `path`. `progress` receives
    /// the bytes of each read.
    pub fn from_file(
        path: &Path,
        file: &Arc<dyn File>,
        progress: &dyn Fn(u64),
    ) -> Result<Backup, SnapshotError> {
        let io_error = |error| SnapshotError::io("open", path, error);
        let len = file.len().map_err(io_error)?;
        let backup = |snapshot_bytes, sha256| Backup {
            path: path.into(),
            file: Arc::clone(file),
            snapshot_bytes,
            len_bytes: len,
            sha256,
        };
        snapshot::check_preamble(path, file.as_ref())?;
        if SnapshotReader::from_file(path, Arc::clone(file), len).is_ok() {
            return Ok(backup(len, None));
        }
        let damaged = |offset, reason| SnapshotError::damaged(path, offset, reason);
        if len % UNIT_BYTES != TRAILER_BYTES || len <= UNIT_BYTES {
            return Err(damaged(len, "invalid length for a complete backup"));
        }
        let body = len - TRAILER_BYTES;
        let mut trailer = [0; TRAILER_BYTES as usize];
        let read = |start, buffer: &mut [u8]| {
            progress(buffer.len() as u64);
            file.read_exact_at(start, buffer)
                .map_err(|error| SnapshotError::io("read", path, error))
        };
        read(body, &mut trailer)?;
        if hash_prefix(body, read)? != trailer {
            return Err(damaged(body, "SHA-256 mismatch"));
        }
        let mut length = [0; LENGTH_BYTES as usize];
        read(body - LENGTH_BYTES, &mut length)?;
        let padded = u64::from(u16::from_le_bytes(length));
        let snapshot_bytes = body.saturating_sub(padded);
        if padded != padding_bytes(snapshot_bytes) {
            return Err(damaged(body, "invalid padding length"));
        }
        let mut zeros = vec![0; (padded - LENGTH_BYTES) as usize];
        read(snapshot_bytes, &mut zeros)?;
        if zeros.iter().any(|byte| *byte != 0) {
            return Err(damaged(snapshot_bytes, "nonzero padding"));
        }
        let backup = backup(snapshot_bytes, Some(trailer));
        backup.read()?;
        Ok(backup)
    }

    /// Returns a reader positioned at the start of the snapshot. The segments of a manifest are
    /// read from beside it.
    pub fn read(&self) -> Result<SnapshotReader, SnapshotError> {
        let reader =
            SnapshotReader::from_file(&self.path, Arc::clone(&self.file), self.snapshot_bytes);
        #[cfg(feature = "os")]
        let reader = crate::store::resolve_manifest(&crate::os::OsDisk, reader?);
        reader
    }
}

fn hash_prefix(
    len: u64,
    read: impl Fn(u64, &mut [u8]) -> Result<(), SnapshotError>,
) -> Result<[u8; TRAILER_BYTES as usize], SnapshotError> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < len {
        let chunk = &mut buffer[..(len - offset).min(READ_BYTES as u64) as usize];
        read(offset, chunk)?;
        hasher.update(&*chunk);
        offset += chunk.len() as u64;
    }
    Ok(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_aligns_to_unit_and_ends_with_its_length() {
        for (snapshot_bytes, padded) in [
            (0, 512),
            (1, 511),
            (509, 3),
            (510, 2),
            (511, 513),
            (512, 512),
        ] {
            assert_eq!(padding_bytes(snapshot_bytes), padded, "{snapshot_bytes}");
            assert_eq!((snapshot_bytes + padded) % UNIT_BYTES, 0);
            let bytes = padding(snapshot_bytes);
            assert_eq!(bytes.len() as u64, padded);
            let (zeros, length) = bytes.split_at(bytes.len() - 2);
            assert!(zeros.iter().all(|byte| *byte == 0));
            assert_eq!(length, (padded as u16).to_le_bytes());
        }
    }
}
