//! Reads a backup file. A second thread reads ahead and computes the SHA-256, which takes about as
//! long as everything else that a restore does with the bytes.
//!
//! Invariant: a reader reports the end of the snapshot only if the bytes that it has returned match
//! the SHA-256.
#![allow(
    clippy::disallowed_methods,
    reason = "only offline commands read backups"
)]

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Buf as _, Bytes, BytesMut};
use ring::digest::{self, SHA256};

use super::{LENGTH_BYTES, TRAILER_BYTES, UNIT_BYTES, padding, padding_bytes, trailer_of};
use crate::disk::{Disk, File, OpenMode};
use crate::os::OsDisk;
use crate::snapshot::{self, SnapshotError, SnapshotReader};
use crate::store::resolve_manifest;

const PIECE_BYTES: u64 = 512 << 10;
const PIECES_AHEAD: usize = 8;

/// An open backup file.
#[derive(Clone)]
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
    /// Opens a backup and verifies its length, padding, header and footer. The reader from
    /// [`Backup::read`] verifies the rest. Also accepts a snapshot file copied from a data
    /// directory, which has no trailer.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Backup, SnapshotError> {
        let io_error = |error| SnapshotError::io("open", path, error);
        let file = disk.open(path, OpenMode::Read).map_err(io_error)?;
        Backup::from_file(path, file)
    }

    /// Like [`Backup::open`], for an open file that errors refer to as `path`.
    pub fn from_file(path: &Path, file: Arc<dyn File>) -> Result<Backup, SnapshotError> {
        let len = file.len();
        let len = len.map_err(|error| SnapshotError::io("open", path, error))?;
        snapshot::check_preamble(path, file.as_ref())?;
        let mut backup = Backup {
            path: path.into(),
            file,
            snapshot_bytes: len,
            len_bytes: len,
            sha256: None,
        };
        if backup.read_unhashed().is_ok() {
            return Ok(backup);
        }
        let damaged = |offset, reason| SnapshotError::damaged(path, offset, reason);
        if len % UNIT_BYTES != TRAILER_BYTES || len <= UNIT_BYTES {
            return Err(damaged(len, "invalid length for a complete backup"));
        }
        let body = len - TRAILER_BYTES;
        let mut end = backup.read_at(body - LENGTH_BYTES, LENGTH_BYTES + TRAILER_BYTES)?;
        let padded = u64::from(end.get_u16_le());
        backup.sha256 = end.first_chunk().copied();
        backup.snapshot_bytes = body.saturating_sub(padded);
        if padded != padding_bytes(backup.snapshot_bytes) {
            return Err(damaged(body, "invalid padding length"));
        }
        if backup.read_at(backup.snapshot_bytes, padded)? != padding(backup.snapshot_bytes) {
            return Err(damaged(backup.snapshot_bytes, "nonzero padding"));
        }
        backup.read_unhashed().map(|_reader| backup)
    }

    /// Returns a reader positioned at the start of the snapshot. The segments of a manifest are
    /// read from beside it.
    pub fn read(&self) -> Result<SnapshotReader, SnapshotError> {
        let backup = self.clone();
        let pass = Mutex::new(None::<Pass>);
        let read = move |offset, len, _is_last_pass| {
            let mut slot = pass.lock().unwrap_or_else(PoisonError::into_inner);
            // After an error, or for an earlier offset, the next pass starts over.
            let mut pass = match slot.take().filter(|it| it.start <= offset) {
                Some(pass) => pass,
                None => Pass::start(&backup)?,
            };
            let bytes = pass.read(offset, len)?;
            *slot = Some(pass);
            Ok(bytes)
        };
        let reader = SnapshotReader::generated(&self.path, self.snapshot_bytes, Arc::new(read));
        resolve_manifest(&OsDisk, reader?)
    }

    fn read_unhashed(&self) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::from_file(&self.path, Arc::clone(&self.file), self.snapshot_bytes)
    }

    fn read_at(&self, offset: u64, len: u64) -> Result<Bytes, SnapshotError> {
        let mut buffer = vec![0; len as usize];
        let read = self.file.read_exact_at(offset, &mut buffer);
        read.map_err(|error| SnapshotError::read(&self.path, offset, error))?;
        Ok(buffer.into())
    }

    /// Sends the snapshot until the receiver is dropped. The last piece waits for the SHA-256.
    fn send_pieces(&self, pieces: &SyncSender<Piece>) -> Result<(), SnapshotError> {
        let mut hasher = digest::Context::new(&SHA256);
        let end = self.snapshot_bytes;
        for offset in (0..end).step_by(PIECE_BYTES as usize) {
            let piece = self.read_at(offset, PIECE_BYTES.min(end - offset))?;
            if let Some(expected) = self.sha256 {
                hasher.update(&piece);
                if end - offset <= PIECE_BYTES {
                    hasher.update(&padding(end));
                    if trailer_of(&hasher) != expected {
                        let trailer = self.len_bytes - TRAILER_BYTES;
                        let reason = "SHA-256 mismatch";
                        return Err(SnapshotError::damaged(&self.path, trailer, reason));
                    }
                }
            }
            if pieces.send(Ok(piece)).is_err() {
                break;
            }
        }
        Ok(())
    }
}

type Piece = Result<Bytes, SnapshotError>;

/// One reading of a snapshot from its start.
struct Pass {
    pieces: Receiver<Piece>,
    /// The offset of `held`, which `rest` follows.
    start: u64,
    held: Bytes,
    rest: Bytes,
}

impl Pass {
    fn start(backup: &Backup) -> Result<Pass, SnapshotError> {
        let (sender, pieces) = sync_channel(PIECES_AHEAD);
        let source = backup.clone();
        let run = move || {
            source
                .send_pieces(&sender)
                .map_err(|it| sender.send(Err(it)).is_ok())
        };
        let thread = std::thread::Builder::new().name("backup".into()).spawn(run);
        thread.map_err(|error| SnapshotError::io("read", &backup.path, error))?;
        Ok(Pass {
            pieces,
            start: 0,
            held: Bytes::new(),
            rest: Bytes::new(),
        })
    }

    /// Returns fewer bytes only at the end. It copies only those that span several pieces.
    fn read(&mut self, offset: u64, len: usize) -> Result<Bytes, SnapshotError> {
        loop {
            let skipped = (offset - self.start).min(self.held.len() as u64);
            self.held.advance(skipped as usize);
            self.start += skipped;
            if self.held.len() >= len {
                return Ok(self.held.slice(..len));
            }
            if self.rest.is_empty() {
                let Ok(piece) = self.pieces.recv() else {
                    return Ok(self.held.clone());
                };
                self.rest = piece?;
            }
            if self.held.is_empty() {
                self.held = std::mem::take(&mut self.rest);
                continue;
            }
            let missing = self.rest.len().min(len - self.held.len());
            let mut joined = BytesMut::from(std::mem::take(&mut self.held));
            joined.extend_from_slice(&self.rest.split_to(missing));
            self.held = joined.freeze();
        }
    }
}
