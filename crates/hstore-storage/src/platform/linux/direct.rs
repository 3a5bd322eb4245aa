//! Reads a file with `O_DIRECT`. Evicting a file that is being written is not enough to reach the
//! device: a dirty page stays cached, and one page can hold 2 MiB.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::{pread, retry_on_intr};

use crate::disk::File;

/// The alignment of offsets, lengths and buffers.
const ALIGN_BYTES: usize = 4096;

struct DirectFile(std::fs::File);

/// Opens a file for reading. Fails if its file system does not support such reads.
pub(crate) fn open_direct(path: &Path) -> io::Result<Arc<dyn File>> {
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let file = DirectFile(rustix::fs::open(path, flags, Mode::empty())?.into());
    file.read_at(0, &mut [0])?;
    Ok(Arc::new(file))
}

impl File for DirectFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let skipped = offset as usize % ALIGN_BYTES;
        let len = (skipped + buffer.len()).next_multiple_of(ALIGN_BYTES);
        let mut memory = vec![0_u8; len + ALIGN_BYTES];
        let padding = memory.as_ptr().align_offset(ALIGN_BYTES);
        let aligned = &mut memory[padding..][..len];
        let mut done = 0_usize;
        // Only the end of the file is not aligned.
        while done < len && done.is_multiple_of(ALIGN_BYTES) {
            let position = offset - skipped as u64 + done as u64;
            match retry_on_intr(|| pread(&self.0, &mut aligned[done..], position))? {
                0 => break,
                bytes => done += bytes,
            }
        }
        let bytes = done.saturating_sub(skipped).min(buffer.len());
        buffer[..bytes].copy_from_slice(&aligned[skipped..][..bytes]);
        Ok(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _len: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}
