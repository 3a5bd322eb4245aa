//! File operations that cannot leave a directory.
//!
//! Invariant: each name is opened relative to its parent's descriptor, and no link is followed.

use std::fs::{File, Permissions};
use std::io::{self};
use std::os::unix::fs::PermissionsExt as _;

use rustix::fs::{AtFlags, Mode, OFlags, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::run::import::is_ignored;

const NAME_BYTES_MAX: usize = 255;
const DEPTH_MAX: usize = 64;

/// Returns whether `import` would read a file at this relative path as the same key.
pub(super) fn is_valid(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/')
        .enumerate()
        .all(|(depth, name)| {
            let is_special = matches!(name, b"" | b"." | b"..") || is_ignored(name, depth == 0);
            !is_special && !name.contains(&0) && name.len() <= NAME_BYTES_MAX && depth < DEPTH_MAX
        })
}

/// An open directory. Paths must be [valid](is_valid).
pub(super) struct Tree(pub(super) File);

impl Tree {
    /// Opens a subdirectory. With a `mode`, creates it if necessary.
    pub(super) fn child(&self, name: &[u8], mode: Option<u32>) -> io::Result<Tree> {
        let created = match mode.map(|_| mkdirat(&self.0, name, Mode::RWXU)) {
            Some(Ok(())) => mode,
            None | Some(Err(Errno::EXIST)) => None,
            Some(Err(error)) => return Err(error.into()),
        };
        let child = self.open_name(name, OFlags::DIRECTORY)?;
        if let Some(mode) = created {
            child.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(Tree(child))
    }

    /// Opens a file for reading.
    pub(super) fn open(&self, path: &[u8]) -> io::Result<File> {
        match split(path) {
            (name, Some(rest)) => self.child(name, None)?.open(rest),
            // A named pipe would block.
            (name, None) => self.open_name(name, OFlags::NONBLOCK),
        }
    }

    /// Writes and syncs a new file in this directory.
    pub(super) fn create(
        &self,
        name: &[u8],
        mut contents: impl io::Read,
        mode: u32,
    ) -> io::Result<()> {
        let _may_be_absent = self.remove(name);
        let mut file = self.open_name(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        io::copy(&mut contents, &mut file)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()
    }

    /// Atomically replaces `path` with a file of another directory.
    pub(super) fn replace(
        &self,
        path: &[u8],
        source: (&Tree, &[u8]),
        directory_mode: u32,
    ) -> io::Result<()> {
        match split(path) {
            (name, Some(rest)) => {
                self.child(name, Some(directory_mode))?
                    .replace(rest, source, directory_mode)
            }
            (name, None) => Ok(renameat(&source.0.0, source.1, &self.0, name)?),
        }
    }

    /// Removes a file, and the directories that this leaves empty.
    pub(super) fn remove(&self, path: &[u8]) -> io::Result<()> {
        let (name, Some(rest)) = split(path) else {
            return Ok(unlinkat(&self.0, path, AtFlags::empty())?);
        };
        self.child(name, None)?.remove(rest)?;
        let _may_have_files = unlinkat(&self.0, name, AtFlags::REMOVEDIR);
        Ok(())
    }

    fn open_name(&self, name: &[u8], flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }
}

fn split(path: &[u8]) -> (&[u8], Option<&[u8]>) {
    memchr::memchr(b'/', path).map_or((path, None), |at| (&path[..at], Some(&path[at + 1..])))
}
