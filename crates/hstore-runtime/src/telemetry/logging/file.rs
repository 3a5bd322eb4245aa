//! The size-bounded log file of a node that runs with `--detach` or `--shell`.
//!
//! Invariant: the file is rotated between writes, so a log line is never split across files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::FILE;

/// The log is rotated before it would exceed this size.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The number of rotated files that are kept. `server.log.1` is the newest.
const ROTATED_FILES: u32 = 3;

/// An append-only log file with rotation.
#[derive(Debug)]
pub struct LogFile {
    directory: PathBuf,
    file: File,
    pub(super) captures_stderr: bool,
}

impl LogFile {
    /// Opens the log in `directory`. With `captures_stderr`, panic messages and other output to
    /// stderr go to the current log file too.
    pub fn open(directory: &Path, captures_stderr: bool) -> io::Result<LogFile> {
        let file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(directory.join(FILE))?;
        if captures_stderr {
            rustix::stdio::dup2_stderr(&file)?;
        }
        Ok(LogFile {
            directory: directory.to_owned(),
            file,
            captures_stderr,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let path = |age| match age {
            0 => self.directory.join(FILE),
            age => self.directory.join(format!("{FILE}.{age}")),
        };
        for age in (0..ROTATED_FILES).rev() {
            if let Err(error) = fs::rename(path(age), path(age + 1))
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        *self = LogFile::open(&self.directory, self.captures_stderr)?;
        Ok(())
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The size is not cached, because stderr and external tools change it too.
        let is_full = self.file.metadata()?.len() + line.len() as u64 > FILE_BYTES_MAX;
        if is_full && let Err(error) = self.rotate() {
            // The log shares its disk with the WAL, so the bound matters more than old lines.
            self.file.set_len(0)?;
            writeln!(self.file, "log truncated because rotation failed: {error}")?;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_files_are_kept_and_the_bound_holds_if_rotation_fails() {
        let directory = tempfile::tempdir().unwrap();
        let path = |suffix| directory.path().join(format!("{FILE}{suffix}"));
        let mut log = LogFile::open(directory.path(), false).unwrap();
        for number in 0..6 {
            log.write_all(&[number]).unwrap();
            log.file.set_len(FILE_BYTES_MAX).unwrap();
        }
        let first_bytes = ["", ".1", ".2", ".3"].map(|suffix| fs::read(path(suffix)).unwrap()[0]);
        assert_eq!(first_bytes, [5, 4, 3, 2]);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 4);

        fs::remove_file(path(".3")).unwrap();
        fs::create_dir(path(".3")).unwrap();
        log.write_all(b"next").unwrap();
        let text = fs::read_to_string(path("")).unwrap();
        assert!(text.starts_with("log truncated") && text.ends_with("next"));
    }
}
