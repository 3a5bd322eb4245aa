//! Measures free disk space, and the space that a running node occupies.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result};

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Allocated bytes by the name of a directory's entry.
pub(crate) type Usage = BTreeMap<String, u64>;

pub(crate) fn free_bytes(dir: &Path) -> Result<u64> {
    let stats = rustix::fs::statvfs(dir)?;
    Ok(stats.f_bavail * stats.f_frsize)
}

/// Measures the files under `dir`. A file with several links counts once, for the entry that sorts
/// last. Deleted files that `process` keeps open count as `unlinked`.
pub(crate) fn measure(dir: &Path, process: u32) -> Result<Usage> {
    let dir = dir.canonicalize()?;
    let mut usage = Usage::new();
    let mut inodes = BTreeSet::new();
    let mut add = |name: &str, file: &fs::Metadata| {
        if inodes.insert(file.ino()) {
            *usage.entry(name.to_owned()).or_default() += file.blocks() * BLOCK_BYTES;
        }
    };
    for entry in list(&dir)?.iter().rev() {
        let name = entry.strip_prefix(&dir)?.to_string_lossy();
        let mut pending = vec![entry.clone()];
        while let Some(path) = pending.pop() {
            match unless_deleted(path.symlink_metadata())? {
                Some(file) if file.is_dir() => pending.extend(list(&path)?),
                Some(file) => add(&name, &file),
                None => {}
            }
        }
    }
    for descriptor in list(Path::new(&format!("/proc/{process}/fd")))? {
        if descriptor
            .read_link()
            .is_ok_and(|path| path.starts_with(&dir))
            && let Some(file) = unless_deleted(descriptor.metadata())?
            && file.nlink() == 0
        {
            add("unlinked", &file);
        }
    }
    Ok(usage)
}

/// Lists a directory. A missing one counts as empty.
pub(crate) fn list(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    let paths = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let paths = unless_deleted(paths).with_context(|| format!("cannot list {}", dir.display()))?;
    Ok(paths.unwrap_or_default())
}

/// The node deletes files while they are measured.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn counts_unlinked_files_but_not_holes_or_second_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        let create = |name| {
            let mut file = fs::File::create(path(name)).unwrap();
            file.write_all(&[7; 8192]).unwrap();
            file.set_len(1 << 24).unwrap();
            file.sync_all().unwrap();
            (file.metadata().unwrap().blocks() * 512, file)
        };
        fs::create_dir_all(path("store/nested")).unwrap();
        let (stored, _open) = create("store/nested/segment");
        fs::hard_link(path("store/nested/segment"), path("link")).unwrap();
        let (unlinked, _deleted) = create("backup");
        fs::remove_file(path("backup")).unwrap();
        let expected = Usage::from([("store".into(), stored), ("unlinked".into(), unlinked)]);
        assert_eq!(measure(dir.path(), std::process::id()).unwrap(), expected);
    }
}
