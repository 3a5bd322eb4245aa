//! Atomic, durable replacement of a file through a temporary file next to it.
//!
//! Invariants:
//! - After a crash, the target has either its old or its new contents. Once the replacement has
//!   returned, it has the new ones.
//! - The temporary file is always created anew, so it never has a wider mode than the requested one.
//! - A replacement that fails or is dropped removes its temporary file.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::with_descriptor;

const PRIVATE_MODE: u32 = 0o600;

/// Replaces `path` with a file that contains `bytes` and that only its owner can access. The
/// temporary file is `path` followed by `.tmp`.
///
/// An unchanged file is only synced, so a restart needs no free space and no journal commit.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if let Some(file) = open_if_unchanged(path, bytes) {
        // The previous writer may have crashed before it synced.
        file.sync_all()?;
        return sync_parent(path);
    }
    let replacement = FileReplacement::create(path, "tmp", PRIVATE_MODE)?;
    replacement.file().write_all(bytes)?;
    replacement.commit()
}

/// The new contents of a file while they are being written.
#[derive(Debug)]
#[must_use = "the target is replaced only by `commit`"]
pub struct FileReplacement {
    target: PathBuf,
    path: PathBuf,
    file: File,
}

impl FileReplacement {
    /// Creates the temporary file, whose name is that of `target` with `extension` added.
    pub fn create(target: &Path, extension: &str, mode: u32) -> io::Result<FileReplacement> {
        let path = target.with_added_extension(extension);
        // A leftover may have a wider mode or be a link, so it is never reused. If it cannot be
        // removed, `create_new` fails.
        let _ignored = fs::remove_file(&path);
        let mut options = File::options();
        options.write(true).create_new(true).mode(mode);
        let file = with_descriptor(|| options.open(&path))?;
        Ok(FileReplacement {
            target: target.to_owned(),
            path,
            file,
        })
    }

    /// Returns the temporary file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the temporary file, renames it to the target and syncs the directory.
    pub fn commit(self) -> io::Result<()> {
        self.file.sync_all()?;
        self.check_owns_path()?;
        fs::rename(&self.path, &self.target)?;
        sync_parent(&self.target)
    }

    /// Fails if the file has been renamed, or if a concurrent writer took it for a leftover.
    fn check_owns_path(&self) -> io::Result<()> {
        let own = self.file.metadata()?;
        let named = fs::symlink_metadata(&self.path)?;
        if (own.dev(), own.ino()) != (named.dev(), named.ino()) {
            return Err(io::Error::other("replaced by another process"));
        }
        Ok(())
    }
}

impl Drop for FileReplacement {
    fn drop(&mut self) {
        if self.check_owns_path().is_ok() {
            // If this fails, the next replacement removes the file.
            let _ignored = fs::remove_file(&self.path);
        }
    }
}

/// Returns the file at `path` if it is private and contains `bytes`.
fn open_if_unchanged(path: &Path, bytes: &[u8]) -> Option<File> {
    let mut file = File::open(path).ok()?;
    let is_private = file.metadata().ok()?.mode() & 0o777 & !PRIVATE_MODE == 0;
    let mut contents = Vec::new();
    file.read_to_end(&mut contents).ok()?;
    (is_private && contents == bytes).then_some(file)
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    with_descriptor(|| File::open(parent.unwrap_or(Path::new("."))))?.sync_all()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn write_public(path: &Path, text: &str) {
        fs::write(path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    }

    #[test]
    fn result_is_private_even_if_the_old_file_and_a_leftover_are_not() {
        for old in ["old", "new"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("key.pem");
            write_public(&path, old);
            write_public(&dir.path().join("key.pem.tmp"), "a longer leftover");
            replace_file(&path, b"new").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600, "{old}");
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }

    #[test]
    fn only_changed_contents_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let inodes = [b"one", b"one", b"two"].map(|bytes| {
            replace_file(&path, bytes).unwrap();
            assert_eq!(fs::read(&path).unwrap(), bytes);
            fs::metadata(&path).unwrap().ino()
        });
        assert!(
            inodes[0] == inodes[1] && inodes[1] != inodes[2],
            "{inodes:?}"
        );
    }

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        let error = replace_file(&path, b"new").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn file_of_concurrent_writer_is_neither_published_nor_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace_file(&path, b"old").unwrap();
        let create = || FileReplacement::create(&path, "tmp", PRIVATE_MODE).unwrap();
        let first = create();
        let second = create();
        assert!(first.commit().is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        second.file().write_all(b"new").unwrap();
        second.commit().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }
}
