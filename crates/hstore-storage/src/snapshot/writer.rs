//! Writes a snapshot to a temporary file and renames it once it is complete and durable.
//!
//! Invariants:
//! 1. The order is always: write, sync the file, rename, sync the directory. A file with a snapshot
//!    name was therefore fully durable.
//! 2. After an error, the writer and its temporary file must be discarded.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32c::crc32c_append;
use hstore_core::injected_bugs::Bug;

use super::format::{
    FOOTER_KIND, FULL_VERSION, Footer, VERSION, encode_chunk, encode_footer, encode_header,
};
use super::{
    CHUNK_BYTES_MAX, SnapshotError, SnapshotHeader, SnapshotReader, TEMPORARY_SUFFIX, file_name,
};
use crate::disk::{Disk, File, OpenMode, SYNC_BYTES, UnlinkedFile, WRITEBACK_BYTES};

const BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of spool files being created at the same time.
const SPOOLS_MAX: usize = 64;
/// The disk space that a large spool file must leave free: two WAL segments.
const SPOOL_RESERVE_BYTES: u64 = 128 << 20;
/// A smaller spool file leaves this multiple of its size, so that it fits on a small volume.
const SPOOL_RESERVE_FACTOR: u64 = 4;

/// Writes a snapshot file. The snapshot is not visible until `finish` succeeds.
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    temporary: PathBuf,
    file: Arc<dyn File>,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    /// The checksum of all written bytes and `buffer[..checksummed]`.
    checksum: u32,
    checksummed: usize,
    chunks: u32,
    /// The most disk space to leave free, in bytes. Nonzero only for spool files.
    reserve: u64,
    is_offline: bool,
}

impl SnapshotWriter {
    /// Starts a snapshot in `dir`, creating the directory if needed.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        header: &SnapshotHeader,
    ) -> Result<Self, SnapshotError> {
        let temporary = dir.join(file_name(header.last) + TEMPORARY_SUFFIX);
        disk.create_dir_all(dir)
            .map_err(|error| SnapshotError::io("create", dir, error))?;
        let io_error = |error| SnapshotError::io("create", &temporary, error);
        let file = disk.open(&temporary, OpenMode::Create).map_err(io_error)?;
        // An earlier writer may have left a longer file.
        file.set_len(0).map_err(io_error)?;
        Ok(Self::new(disk, dir, header, temporary, file))
    }

    /// Like [`SnapshotWriter::create`], but faster, for a directory that no node is using.
    pub(crate) fn create_offline(
        disk: Arc<dyn Disk>,
        dir: &Path,
        header: &SnapshotHeader,
    ) -> Result<Self, SnapshotError> {
        let mut writer = Self::create(disk, dir, header)?;
        writer.is_offline = true;
        Ok(writer)
    }

    /// Like [`SnapshotWriter::create`], for a manifest.
    pub(crate) fn create_manifest(
        disk: Arc<dyn Disk>,
        dir: &Path,
        header: &SnapshotHeader,
    ) -> Result<Self, SnapshotError> {
        let mut writer = Self::create(disk, dir, header)?;
        writer.buffer = encode_header(header, VERSION);
        Ok(writer)
    }

    /// Starts a spool file: a snapshot for a single reader, which is unlinked so that it never
    /// outlives its handle. Writing fails if it would use disk space that the node needs.
    pub fn spool(
        disk: Arc<dyn Disk>,
        dir: &Path,
        header: &SnapshotHeader,
    ) -> Result<Self, SnapshotError> {
        let (temporary, file) = create_temporary(disk.as_ref(), dir, "sending", SPOOLS_MAX)?;
        // The open handle remains readable and writable.
        disk.remove_file(&temporary)
            .map_err(|error| SnapshotError::io("remove", &temporary, error))?;
        let mut writer = Self::new(disk, dir, header, temporary, Arc::new(UnlinkedFile(file)));
        writer.reserve = SPOOL_RESERVE_BYTES;
        Ok(writer)
    }

    fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        header: &SnapshotHeader,
        temporary: PathBuf,
        file: Arc<dyn File>,
    ) -> Self {
        SnapshotWriter {
            disk,
            dir: dir.into(),
            path: dir.join(file_name(header.last)),
            temporary,
            file,
            buffer: encode_header(header, FULL_VERSION),
            written: 0,
            synced: 0,
            checksum: 0,
            checksummed: 0,
            chunks: 0,
            reserve: 0,
            is_offline: false,
        }
    }

    /// Appends a chunk. `kind` is defined by the caller and must be from 1 to 254.
    pub fn chunk(&mut self, kind: u8, payload: &[u8]) -> Result<(), SnapshotError> {
        if kind == 0 || kind == FOOTER_KIND {
            return Err(SnapshotError::ReservedKind { kind });
        }
        if payload.len() > CHUNK_BYTES_MAX {
            let bytes = payload.len();
            let max = CHUNK_BYTES_MAX;
            return Err(SnapshotError::ChunkTooLarge { bytes, max });
        }
        encode_chunk(&mut self.buffer, self.chunks, kind, payload);
        self.chunks = self
            .chunks
            .checked_add(1)
            .expect("a snapshot has fewer than 2^32 chunks");
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the footer and durably publishes the snapshot. Returns its path.
    pub fn finish(mut self) -> Result<PathBuf, SnapshotError> {
        self.write_footer()?;
        let disk = self.disk.as_ref();
        let file = self.file.as_ref();
        publish(disk, file, &self.temporary, &self.path, &self.dir)?;
        Ok(self.path)
    }

    /// Writes the footer of a spool file and returns a reader for it.
    pub fn finish_spool(mut self) -> Result<SnapshotReader, SnapshotError> {
        self.write_footer()?;
        let len = self.written;
        SnapshotReader::from_file(&self.temporary, self.file, len)
    }

    /// Discards the unfinished snapshot.
    pub fn abandon(self) -> Result<(), SnapshotError> {
        if self.reserve > 0 {
            // A spool file is already unlinked.
            return Ok(());
        }
        let removed = self.disk.remove_file(&self.temporary);
        removed.map_err(|error| SnapshotError::io("remove", &self.temporary, error))
    }

    fn write_footer(&mut self) -> Result<(), SnapshotError> {
        self.update_checksum();
        let footer = Footer {
            chunks: self.chunks.into(),
            bytes: self.written + self.buffer.len() as u64,
            checksum: self.checksum,
        };
        encode_footer(&mut self.buffer, &footer);
        self.flush()
    }

    /// Fails if writing the buffer would leave too little disk space.
    fn check_free_space(&self) -> Result<(), SnapshotError> {
        if self.reserve == 0 {
            return Ok(());
        }
        let io_error = |error| SnapshotError::io("write", &self.temporary, error);
        let free = self.disk.free_bytes(&self.dir).map_err(io_error)?;
        let pending = self.buffer.len() as u64;
        let scaled = SPOOL_RESERVE_FACTOR * (self.written + pending);
        if free < pending + self.reserve.min(scaled) {
            return Err(io_error(ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    fn update_checksum(&mut self) {
        self.checksum = crc32c_append(self.checksum, &self.buffer[self.checksummed..]);
        self.checksummed = self.buffer.len();
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        self.update_checksum();
        self.check_free_space()?;
        let io_error = |action, error| SnapshotError::io(action, &self.temporary, error);
        let written = self.file.write_at(self.written, &self.buffer);
        written.map_err(|error| io_error("write", error))?;
        self.written += self.buffer.len() as u64;
        let pending = self.written - self.synced;
        if self.is_offline {
            if pending >= WRITEBACK_BYTES {
                self.file.start_writeback(self.synced, pending);
                self.synced = self.written;
            }
        } else if pending >= SYNC_BYTES {
            // Also for spool files, which the kernel would write all at once, stalling WAL syncs.
            self.file
                .sync_data()
                .map_err(|error| io_error("sync", error))?;
            // Only a spool file is about to be read. The last page must stay for the next write.
            if self.reserve == 0 && self.synced > 0 {
                self.file.evict(0, self.synced);
            }
            self.synced = self.written;
        }
        self.buffer.clear();
        self.checksummed = 0;
        Ok(())
    }
}

/// Creates `dir` if needed, and a temporary file in it with the first free number up to `max`.
pub(super) fn create_temporary(
    disk: &dyn Disk,
    dir: &Path,
    prefix: &str,
    max: usize,
) -> Result<(PathBuf, Arc<dyn File>), SnapshotError> {
    disk.create_dir_all(dir)
        .map_err(|error| SnapshotError::io("create", dir, error))?;
    let mut number = 1;
    loop {
        let path = dir.join(format!("{prefix}-{number}{TEMPORARY_SUFFIX}"));
        match disk.open(&path, OpenMode::CreateNew) {
            Ok(file) => return Ok((path, file)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists && number < max => number += 1,
            Err(error) => return Err(SnapshotError::io("create", &path, error)),
        }
    }
}

/// Syncs a temporary file, renames it to `path` and syncs the directory, in that order.
pub(super) fn publish(
    disk: &dyn Disk,
    file: &dyn File,
    temporary: &Path,
    path: &Path,
    dir: &Path,
) -> Result<(), SnapshotError> {
    if !Bug::SnapshotNotSynced.is_enabled() {
        file.sync_data()
            .map_err(|error| SnapshotError::io("sync", temporary, error))?;
    }
    disk.rename(temporary, path)
        .map_err(|error| SnapshotError::io("rename", temporary, error))?;
    if Bug::SnapshotFolderNotSynced.is_enabled() {
        return Ok(());
    }
    disk.sync_dir(dir)
        .map_err(|error| SnapshotError::io("sync", dir, error))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use hstore_core::id::{ClusterId, LogId, Revision};
    use hstore_core::membership::Membership;

    use super::*;
    use crate::disk::memory::{MemoryDisk, Operation};

    #[test]
    fn spool_file_is_synced_incrementally() {
        let header = SnapshotHeader {
            cluster_id: ClusterId(1),
            last: LogId::default(),
            membership: Membership::default(),
            revision: Revision(77),
            compacted: Revision(5),
        };
        let disk = Arc::new(MemoryDisk::new());
        let mut writer = SnapshotWriter::spool(disk.clone(), Path::new("/node"), &header).unwrap();
        let chunk = vec![1; CHUNK_BYTES_MAX];
        for count in 1..=8 {
            writer.chunk(1, &chunk).unwrap();
            assert_eq!(disk.count(Operation::Sync), count);
        }
        let reader = writer.finish_spool().unwrap();
        assert_eq!(reader.verify().unwrap(), header);
    }
}
