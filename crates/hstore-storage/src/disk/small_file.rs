//! Reads and replaces files that fit in memory.

use std::io;
use std::path::Path;

use super::{Disk, OpenMode};

/// Returns the contents of a file, or its first `bytes_max` bytes.
pub fn read_file(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(bytes_max) as usize];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Replaces a file atomically and durably, through one with the suffix `.tmp`.
pub fn write_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let file = disk.open(&temporary, OpenMode::Create)?;
    file.set_len(0)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
}
