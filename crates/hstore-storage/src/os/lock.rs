//! Restricts a data directory to one process with `flock` on the file `LOCK`.
//!
//! The kernel releases the lock however the process exits. The process ID in the file is only used
//! in error messages. Where the file system allows it, the directory is locked too, in case the file
//! is deleted.

use std::{
    fs, io,
    io::{Read, Seek, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, flock};

const LOCK_FILE: &str = "LOCK";

/// An error from locking a data directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("data directory {} is in use by process {}", dir.display(), pid.map_or_else(|| "unknown".to_owned(), |pid| pid.to_string()))]
    DataInUse {
        /// The data directory.
        dir: PathBuf,
        /// The process ID in the lock file, if any.
        pid: Option<u32>,
    },
    /// The directory or the lock file could not be created, opened or locked.
    #[error("cannot lock {}: {source}", path.display())]
    Io {
        /// The path of the directory or file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// An exclusive lock on a data directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    _dir: fs::File,
    _file: fs::File,
}

impl DirectoryLock {
    pub(super) fn acquire(dir: &Path) -> Result<DirectoryLock, LockError> {
        let path = dir.join(LOCK_FILE);
        Self::try_acquire(dir, &path).map_err(|source| LockError::Io { path, source })?
    }

    fn try_acquire(dir: &Path, path: &Path) -> io::Result<Result<DirectoryLock, LockError>> {
        let mut file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let mut text = String::new();
                let read = file.read_to_string(&mut text);
                let pid = read.ok().and_then(|_len| text.trim().parse().ok());
                return Ok(Err(LockError::DataInUse {
                    dir: dir.into(),
                    pid,
                }));
            }
            Err(error) => return Err(error.into()),
        }
        let handle = fs::File::open(dir)?;
        let locked = flock(&handle, FlockOperation::NonBlockingLockExclusive);
        // If the file is not new, the holder is another program, or a process that is exiting.
        if locked == Err(rustix::io::Errno::WOULDBLOCK) && file.metadata()?.len() == 0 {
            let dir = dir.into();
            return Ok(Err(LockError::DataInUse { dir, pid: None }));
        }
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())?;
        Ok(Ok(DirectoryLock {
            _dir: handle,
            _file: file,
        }))
    }
}
