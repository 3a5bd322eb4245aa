//! The output file of a command, which is replaced atomically where that is possible.
//!
//! Invariant: the destination is replaced only after all data is synced, so an aborted write leaves
//! the old file intact. Devices, pipes and files in unwritable directories cannot be replaced. They
//! are written in place, and stay untouched until the first write.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use hstore_storage::os::FileReplacement;

use crate::failure::Failure;
use crate::ownership::{Owner, copy_access_attributes};

const TEMP_EXTENSION: &str = "part";

/// A file being written. Dropping it before `finish` removes the temporary file.
pub(crate) struct AtomicFile {
    sink: Sink,
    /// The path currently being written.
    pub(crate) path: PathBuf,
    /// The number of bytes written.
    pub(crate) written: u64,
}

enum Sink {
    Replacement {
        target: PathBuf,
        new: FileReplacement,
    },
    InPlace(File),
}

impl AtomicFile {
    /// Opens `file` for writing. `mode` applies if a file has to be created.
    pub(crate) fn create(file: &Path, mode: u32) -> Result<AtomicFile, Failure> {
        let output = |sink, path| AtomicFile {
            sink,
            path,
            written: 0,
        };
        if let Some(target) = rename_target(file) {
            let path = target.with_added_extension(TEMP_EXTENSION);
            match FileReplacement::create(&target, TEMP_EXTENSION, mode) {
                Ok(new) => return Ok(output(Sink::Replacement { target, new }, path)),
                Err(error) if is_forbidden(&error) => {}
                Err(error) => return Err(Failure::file(&path, error)),
            }
        }
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(mode);
        let opened = options
            .open(file)
            .map_err(|error| Failure::file(file, error))?;
        Ok(output(Sink::InPlace(opened), file.to_owned()))
    }

    /// Sets the mode, the ACL and the owner of a regular file. Returns false if it cannot keep its owner.
    pub(crate) fn set_access(&self, mode: u32, owner: Owner) -> Result<bool, Failure> {
        let set = || {
            let (file, is_inherited) = match &self.sink {
                Sink::InPlace(file) if !file.metadata()?.is_file() => return Ok(true),
                Sink::InPlace(file) => (file, owner.assign(file).map(|()| true)?),
                Sink::Replacement { target, new } => {
                    let directory = target.with_file_name(".").metadata()?;
                    let replaced = target.metadata().ok();
                    if replaced.is_some() {
                        copy_access_attributes(new.file(), target, &directory)?;
                    }
                    (
                        new.file(),
                        owner.inherit(new.file(), mode, replaced.as_ref(), &directory)?,
                    )
                }
            };
            if file.metadata()?.permissions().mode() & 0o666 != mode {
                file.set_permissions(Permissions::from_mode(mode))?;
            }
            Ok(is_inherited)
        };
        set().map_err(|error| Failure::file(&self.path, error))
    }

    /// Returns whether the old file stays intact until `finish`.
    pub(crate) fn is_atomic(&self) -> bool {
        matches!(self.sink, Sink::Replacement { .. })
    }

    /// Returns the file to append to. The first use removes the old contents of one that is written
    /// in place.
    fn file(&self) -> io::Result<&File> {
        match &self.sink {
            Sink::Replacement { new, .. } => Ok(new.file()),
            Sink::InPlace(file) => {
                if self.written == 0 && file.metadata()?.is_file() {
                    file.set_len(0)?;
                }
                Ok(file)
            }
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.file().and_then(|mut file| file.write_all(bytes));
        written.map_err(|error| Failure::file(&self.path, error))?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Makes the new contents durable under the name of the destination.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        if let Sink::Replacement { target, new } = self.sink {
            return new.commit().map_err(|error| Failure::file(&target, error));
        }
        match self.file().and_then(File::sync_all) {
            // Pipes and terminals do not support fsync.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            synced => synced.map_err(|error| Failure::file(&self.path, error)),
        }
    }
}

/// Resolves symlinks and returns the resulting path, if a rename can replace it.
fn rename_target(file: &Path) -> Option<PathBuf> {
    match file.canonicalize() {
        Ok(file) => file.is_file().then_some(file),
        // The file does not exist yet, or the path is a symlink that cannot be resolved.
        Err(_) => (!file.is_symlink()).then(|| file.to_owned()),
    }
}

fn is_forbidden(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn write(path: &Path, text: &str) {
        let mut output = AtomicFile::create(path, 0o600).unwrap();
        output.write(text.as_bytes()).unwrap();
        output.finish().unwrap();
    }

    #[test]
    fn symlink_is_preserved_and_target_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = ["2026", "latest"].map(|name| dir.path().join(name));
        symlink("2026", &link).unwrap();
        for text in ["there was none", "there was one"] {
            write(&link, text);
            assert!(link.is_symlink() && !file.is_symlink());
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        }
    }

    #[test]
    fn pipe_is_written_in_place() {
        let (mut reader, pipe) = io::pipe().unwrap();
        // The kind of path that process substitution, such as `>(gzip > x)`, produces.
        write(Path::new(&format!("/dev/fd/{}", pipe.as_raw_fd())), "text");
        drop(pipe);
        let mut received = String::new();
        reader.read_to_string(&mut received).unwrap();
        assert_eq!(received, "text");
    }

    #[test]
    fn file_in_read_only_directory_is_written_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let chmod = |mode| fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode));
        let file = dir.path().join("file");
        fs::write(&file, "a former and longer text").unwrap();
        chmod(0o500).unwrap();
        drop(AtomicFile::create(&file, 0o600).unwrap());
        assert_eq!(
            fs::read_to_string(&file).unwrap(),
            "a former and longer text"
        );
        write(&file, "text");
        assert_eq!(fs::read_to_string(&file).unwrap(), "text");
        chmod(0o700).unwrap();
    }
}
