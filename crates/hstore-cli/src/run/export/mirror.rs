//! A directory that mirrors a prefix. Values are staged first, and then all renamed into place.
//!
//! Invariants:
//! - No file changes before [`Mirror::commit`].
//! - The manifest lists a file's name and digest before the file appears, even after a crash.
//! - Only a file with a listed name and digest is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::tree::{self, Tree};
use crate::input::read_bounded;
use crate::text::{from_base64, to_base64};

/// Each line has the base64 of a digest and a name. Other lines are ignored.
const MANIFEST: &[u8] = b"files";

type Digest = [u8; 32];

pub(super) struct Mirror {
    root: Tree,
    /// A private, locked directory for the manifest and the staged files of one prefix.
    state: Tree,
    mode: u32,
    manifest: BTreeSet<(Vec<u8>, Digest)>,
    /// The files of the last commit, with their keys' revisions.
    current: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The same for the next commit.
    next: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The destinations of the staged files, which are named by their positions.
    staged: Vec<Vec<u8>>,
}

impl Mirror {
    pub(super) fn open(dir: &Path, prefix: &[u8], mode: u32) -> io::Result<Mirror> {
        DirBuilder::new()
            .recursive(true)
            .mode(directory_mode(mode))
            .create(dir)?;
        let root = Tree(File::open(dir)?);
        let id = digest(prefix)
            .first_chunk()
            .map_or(0, |it| u64::from_be_bytes(*it));
        let state = root.child(format!("..hstore-{id:016x}").as_bytes(), Some(0o700))?;
        if let Err(std::fs::TryLockError::WouldBlock) = state.0.try_lock() {
            return Err(io::Error::other(
                "another process exports this prefix to it; stop that first",
            ));
        }
        let mut manifest = BTreeSet::new();
        match state.open(MANIFEST) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            file => {
                for line in BufReader::new(file?).split(b'\n') {
                    let entry = from_base64(line?.trim_ascii()).unwrap_or_default();
                    let entry = entry
                        .split_first_chunk()
                        .filter(|(_, name)| tree::is_valid(name));
                    manifest.extend(entry.map(|(digest, name)| (name.to_vec(), *digest)));
                }
            }
        }
        Ok(Mirror {
            root,
            state,
            mode,
            manifest,
            current: BTreeMap::new(),
            next: BTreeMap::new(),
            staged: Vec::new(),
        })
    }

    /// Discards what has been added since the last commit, also by an earlier process.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        (self.next, self.staged) = Default::default();
        for entry in rustix::fs::Dir::read_from(&self.state.0)? {
            if let name @ [b'0'..=b'9', ..] = entry?.file_name().to_bytes() {
                self.state.remove(name)?;
            }
        }
        Ok(())
    }

    /// Adds a file if it was last written from the same revision, and returns whether it was.
    pub(super) fn keep(&mut self, name: &[u8], revision: i64) -> bool {
        let entry = self.current.get(name).filter(|it| it.0 == revision);
        self.next.extend(entry.map(|it| (name.to_vec(), *it)));
        entry.is_some()
    }

    pub(super) fn add(&mut self, name: &[u8], revision: i64, value: &[u8]) -> io::Result<()> {
        let (name, digest) = (name.to_vec(), digest(value));
        if !self.manifest.contains(&(name.clone(), digest))
            || self.inspect(&name) != Some((digest, self.mode))
        {
            self.state
                .create(self.staged.len().to_string().as_bytes(), value, self.mode)?;
            self.staged.push(name.clone());
        }
        self.next.insert(name, (revision, digest));
        Ok(())
    }

    /// Makes the added files the current ones, and returns whether that has changed anything.
    /// `on_blocked` receives the files for which something else is in the way.
    pub(super) fn commit(&mut self, mut on_blocked: impl FnMut(&[u8])) -> io::Result<bool> {
        self.save(
            self.manifest
                .iter()
                .cloned()
                .chain(self.entries())
                .collect(),
        )?;
        let mut has_changed = false;
        for (name, digest) in &self.manifest {
            if !self.next.contains_key(name) && self.inspect(name).is_some_and(|it| it.0 == *digest)
            {
                self.root.remove(name)?;
                has_changed = true;
            }
        }
        for (number, name) in self.staged.iter().enumerate() {
            match self.root.replace(
                name,
                (&self.state, number.to_string().as_bytes()),
                directory_mode(self.mode),
            ) {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::NotADirectory | ErrorKind::IsADirectory
                    ) =>
                {
                    self.next.remove(name);
                    on_blocked(name);
                }
                result => has_changed = result.map(|()| true)?,
            }
        }
        self.root.0.sync_all()?;
        self.save(self.entries().collect())?;
        self.current = std::mem::take(&mut self.next);
        self.reset().map(|()| has_changed)
    }

    pub(super) fn file_count(&self) -> u64 {
        self.current.len() as u64
    }

    fn entries(&self) -> impl Iterator<Item = (Vec<u8>, Digest)> {
        self.next.iter().map(|(name, it)| (name.clone(), it.1))
    }

    fn save(&mut self, manifest: BTreeSet<(Vec<u8>, Digest)>) -> io::Result<()> {
        if manifest == self.manifest {
            return Ok(());
        }
        let mut text = String::new();
        for (name, digest) in &manifest {
            let _infallible = writeln!(text, "{}", to_base64(&[digest, &name[..]].concat()));
        }
        self.state.create(b"next", text.as_bytes(), 0o600)?;
        self.state
            .replace(MANIFEST, (&self.state, b"next"), 0o700)?;
        self.manifest = manifest;
        self.state.0.sync_all()
    }

    /// Returns the digest and the mode of a regular file.
    fn inspect(&self, name: &[u8]) -> Option<(Digest, u32)> {
        let file = self.root.open(name).ok()?;
        let mode = file
            .metadata()
            .ok()
            .filter(std::fs::Metadata::is_file)?
            .permissions()
            .mode();
        Some((digest(&read_bounded(file, "").ok()?), mode & 0o777))
    }
}

fn digest(bytes: &[u8]) -> Digest {
    Sha256::digest(bytes).into()
}

/// Everyone who may read the files may also reach them.
fn directory_mode(file_mode: u32) -> u32 {
    let readers = file_mode & 0o044;
    0o700 | readers | readers >> 2
}
