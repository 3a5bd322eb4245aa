//! Small text files with a checksummed second copy, `NAME.copy`.
//!
//! An operator or an earlier release may change a file without its copy. A file that differs from
//! its copy therefore counts as damaged only if it is missing, unreadable or invalid, is a prefix of
//! the copy, or differs from it in one bit.
//!
//! Invariants:
//! - A copy is used only if it matches its checksum.
//! - Once a write has returned, no copy has earlier contents.
//! - Only the owner can access either file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::replacement::{replace_file, sync_parent};
use crate::{disk, scrub};

/// A file in a data directory, with its copy.
#[derive(Clone, Copy, Debug)]
pub struct MirroredFile {
    /// The path within the data directory.
    pub name: &'static str,
    /// Returns whether the contents can be parsed.
    pub is_valid: fn(&[u8]) -> bool,
}

impl MirroredFile {
    /// Returns whether the file or its copy exists.
    pub fn exists(self, data: &Path) -> bool {
        data.join(self.name).exists() || self.copy_path(data).exists()
    }

    /// Returns the contents of the file, or of an intact copy if the file is damaged. It changes
    /// nothing, so it needs no lock.
    pub fn read(self, data: &Path) -> io::Result<Vec<u8>> {
        let file = fs::read(data.join(self.name));
        let Some(copy) = self.read_copy(data) else {
            return file;
        };
        let is_damaged = match &file {
            Ok(bytes) => is_cut_or_flipped(bytes, &copy) || !(self.is_valid)(bytes),
            Err(error) => error.kind() == ErrorKind::NotFound || scrub::is_damage(error),
        };
        if is_damaged { Ok(copy) } else { file }
    }

    /// Durably replaces the file and its copy. A full disk may leave the file without a copy.
    pub fn write(self, data: &Path, bytes: &[u8]) -> io::Result<()> {
        replace_file(&data.join(self.name), bytes)?;
        if self.has_copy(data, bytes) {
            return Ok(());
        }
        let copy = self.copy_path(data);
        match replace_file(&copy, &[header(bytes).as_bytes(), bytes].concat()) {
            Err(error) if disk::is_full(&error) => remove(&copy),
            result => result,
        }
    }

    /// Restores a damaged file from its copy, or the copy from the file. The directory must be
    /// locked. If neither is usable, the file's reader reports that.
    pub fn repair(self, data: &Path) -> io::Result<()> {
        let Some(bytes) = self.read(data).ok().filter(|it| (self.is_valid)(it)) else {
            return Ok(());
        };
        let path = data.join(self.name);
        if !fs::read(&path).is_ok_and(|file| file == bytes) {
            tracing::warn!(
                path = %path.display(),
                "restoring a damaged or missing file from its second copy; to change the file on \
                 purpose, delete its .copy first"
            );
        } else if self.has_copy(data, &bytes) {
            return Ok(());
        }
        self.write(data, &bytes)
    }

    /// Durably removes the file and its copy.
    pub fn remove(self, data: &Path) -> io::Result<()> {
        remove(&self.copy_path(data))?;
        remove(&data.join(self.name))
    }

    fn copy_path(self, data: &Path) -> PathBuf {
        data.join(self.name).with_added_extension("copy")
    }

    fn has_copy(self, data: &Path, bytes: &[u8]) -> bool {
        self.read_copy(data).is_some_and(|copy| copy == bytes)
    }

    fn read_copy(self, data: &Path) -> Option<Vec<u8>> {
        let copy = fs::read(self.copy_path(data)).ok()?;
        let (first, bytes) = copy.split_at_checked(header(&[]).len())?;
        (first == header(bytes).as_bytes()).then(|| bytes.to_vec())
    }
}

/// Returns the first line of a copy: the format version and the checksum.
fn header(bytes: &[u8]) -> String {
    format!("1 {:08x}\n", crc32c::crc32c(bytes))
}

fn is_cut_or_flipped(file: &[u8], copy: &[u8]) -> bool {
    let bits = file.iter().zip(copy).map(|(a, b)| (a ^ b).count_ones());
    copy.starts_with(file) || file.len() == copy.len() && bits.sum::<u32>() == 1
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(path)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    const FILE: MirroredFile = MirroredFile {
        name: "file",
        is_valid: <[u8]>::is_ascii,
    };
    const TEXT: &str = "123456789";
    const GOLDEN_COPY: &str = "1 e3069283\n123456789";

    #[test]
    fn any_flip_or_truncation_of_either_file_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        FILE.write(dir.path(), TEXT.as_bytes()).unwrap();
        for (name, text) in [("file", TEXT), ("file.copy", GOLDEN_COPY)] {
            let path = dir.path().join(name);
            for offset in 0..text.len() {
                let mut flipped = text.as_bytes().to_vec();
                flipped[offset] ^= 1;
                for damaged in [&flipped[..], &flipped[..offset], &[0xff][..]] {
                    fs::write(&path, damaged).unwrap();
                    FILE.repair(dir.path()).unwrap();
                    assert_eq!(fs::read_to_string(&path).unwrap(), text);
                }
            }
        }
    }

    #[test]
    fn edit_is_kept_and_copied() {
        let dir = tempfile::tempdir().unwrap();
        FILE.write(dir.path(), TEXT.as_bytes()).unwrap();
        fs::write(dir.path().join("file"), "edited").unwrap();
        FILE.repair(dir.path()).unwrap();
        fs::remove_file(dir.path().join("file")).unwrap();
        assert_eq!(FILE.read(dir.path()).unwrap(), b"edited");
    }
}
