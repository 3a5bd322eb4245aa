//! Classifies and damages the files of a data directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use hstore_harness::world::files_under;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    Flipped,
    Truncated,
    Missing,
    ZeroedSector,
    ZeroedTail,
    /// Reads of one sector fail with EIO; see `unreadable.c`.
    Unreadable,
    /// The file has the contents that it had before the node started.
    RolledBack,
}

impl Damage {
    /// Damages the middle of the used bytes. Returns the size of the damage, or `None` if the file
    /// is gone or has no such bytes.
    pub(super) fn inflict(self, path: &Path, saved: &Path) -> Option<usize> {
        let bytes = fs::read(path).ok()?;
        if self == Damage::RolledBack {
            let old = fs::read(saved).ok().filter(|old| *old != bytes)?;
            return fs::write(path, old).ok().map(|()| bytes.len());
        }
        if self == Damage::Missing {
            return fs::remove_file(path).ok().map(|()| bytes.len());
        }
        let is_used = |chunk: &[u8]| chunk != &[0; 512][..chunk.len()];
        let chunks = bytes.chunks(512).rposition(is_used)? + 1;
        let middle = bytes.len().min(chunks * 512) / 2;
        let file = fs::File::options().write(true).open(path).ok()?;
        let sector = middle / 512 * 512;
        let zero =
            |end: usize| file.write_all_at(&vec![0; end.min(bytes.len()) - sector], sector as u64);
        // A running node may have extended the file.
        let len = file.metadata().ok()?.len() as usize;
        match self {
            Damage::Flipped => file.write_all_at(&[bytes[middle] ^ 1], middle as u64),
            Damage::ZeroedSector => zero(sector + 512),
            Damage::ZeroedTail => zero(chunks * 512),
            Damage::Unreadable => file.write_all_at(b"UNREADABLE", sector as u64),
            _ => file.set_len(middle as u64),
        }
        .unwrap();
        let is_tail = matches!(self, Damage::ZeroedTail | Damage::Truncated);
        Some(if is_tail {
            len.saturating_sub(sector)
        } else {
            512
        })
    }
}

/// Returns the oldest file of each kind, and also the newest if there are several. A kind is a path
/// with `N` for each number.
pub(super) fn by_kind(data: &Path) -> BTreeMap<String, PathBuf> {
    let mut kinds = BTreeMap::new();
    for path in files_under(data) {
        let mut kind = String::new();
        for char in path.strip_prefix(data).unwrap().to_str().unwrap().chars() {
            if !(kind.ends_with('N') && char.is_ascii_hexdigit()) {
                kind.push(if char.is_ascii_digit() { 'N' } else { char });
            }
        }
        if kinds.contains_key(&kind) {
            kind += " (newest)";
        }
        kinds.insert(kind, path);
    }
    kinds
}

/// Returns the WAL and segment files, with their lengths.
pub(super) fn with_data(data: &Path) -> Vec<(PathBuf, u64)> {
    let files = files_under(data).into_iter();
    let files = files.filter(|path| holds_data(path));
    files
        .map(|path| (path.clone(), path.metadata().unwrap().len()))
        .collect()
}

pub(super) fn holds_data(path: &Path) -> bool {
    path.extension()
        .is_some_and(|it| it == "wal" || it == "seg")
}
