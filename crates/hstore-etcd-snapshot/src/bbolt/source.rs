//! Reads ranges of etcd's files, and names the file in every error.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_storage::disk::{Disk, File, OpenMode};

use crate::Error;

/// An open file, with its path for error messages.
pub(crate) struct Source {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    pub(crate) len: u64,
}

impl Source {
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<Source, Error> {
        let open = || {
            let file = disk.open(path, OpenMode::Read)?;
            let path = path.to_owned();
            let len = file.len()?;
            Ok(Source { path, file, len })
        };
        open().map_err(|source| io_error(path, source))
    }

    pub(crate) fn read(&self, offset: u64, len: u64) -> Result<Bytes, Error> {
        if offset.saturating_add(len) > self.len {
            return Err(self.damaged(format!("it is truncated at byte {}", self.len)));
        }
        let mut buffer = vec![0; len as usize];
        let read = self.file.read_exact_at(offset, &mut buffer);
        read.map_err(|source| io_error(&self.path, source))?;
        Ok(buffer.into())
    }

    /// Frees the cached pages of a range that is not needed again, so that the next reads reuse them.
    pub(crate) fn evict(&self, offset: u64, len: u64) {
        self.file.evict(offset, len);
    }

    pub(crate) fn damaged(&self, reason: impl Into<String>) -> Error {
        let path = self.path.clone();
        let reason = reason.into();
        Error::Damaged { path, reason }
    }

    pub(crate) fn unsupported(&self, reason: impl Into<String>) -> Error {
        let path = self.path.clone();
        let reason = reason.into();
        Error::Unsupported { path, reason }
    }
}

/// The location of bytes in a file, which saves holding them in memory.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) source: Arc<Source>,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl Extent {
    pub(crate) fn read(&self) -> Result<Bytes, Error> {
        self.source.read(self.offset, self.len)
    }

    /// Locates `field`, which prost has decoded from `message`, the contents of this extent.
    pub(crate) fn locate(&self, message: &Bytes, field: &Bytes) -> Extent {
        let start = field
            .first()
            .map_or(Some(0), |first| message.element_offset(first));
        Extent {
            source: self.source.clone(),
            offset: self.offset + start.expect("prost slices `Bytes` without copying") as u64,
            len: field.len() as u64,
        }
    }
}

pub(crate) fn io_error(path: &Path, source: io::Error) -> Error {
    let path = path.to_owned();
    Error::Io { path, source }
}
