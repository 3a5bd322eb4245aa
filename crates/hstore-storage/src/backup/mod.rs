//! The backup format: the bytes that the etcd Snapshot RPC streams and clients save to a file.
//!
//! etcd clients expect a multiple of 512 bytes followed by their 32-byte SHA-256. The snapshot is
//! therefore followed by padding that ends with its own length. See `docs/formats.md`.
//!
//! Invariant: only a few chunks are held in memory at a time.

#[cfg(feature = "os")]
mod file;

use bytes::{Bytes, BytesMut};
use ring::digest::{self, SHA256};

#[cfg(feature = "os")]
pub use self::file::Backup;
use crate::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader};

/// The snapshot is padded to a multiple of this size.
pub const UNIT_BYTES: u64 = 512;
/// The size of the SHA-256 trailer.
pub const TRAILER_BYTES: u64 = 32;
/// The size of the length field that ends the padding.
const LENGTH_BYTES: u64 = 2;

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

/// Returns the SHA-256 of the bytes that `hasher` has seen. Whole files use ring, which is almost twice
/// as fast as the sha2 crate on a processor without SHA instructions.
pub fn trailer_of(hasher: &digest::Context) -> [u8; TRAILER_BYTES as usize] {
    let sum = hasher.clone().finish();
    sum.as_ref().try_into().expect("a SHA-256 has 32 bytes")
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
    hasher: digest::Context,
}

impl BackupStream {
    /// Creates a stream over the entire snapshot.
    pub fn new(reader: SnapshotReader) -> BackupStream {
        BackupStream {
            padding: padding(reader.len_bytes()),
            reader: reader.single_pass(),
            sent: 0,
            hasher: digest::Context::new(&SHA256),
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
        is_complete.then(|| trailer_of(&self.hasher))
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
