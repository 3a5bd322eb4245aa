//! A directory that mirrors a prefix. Values are staged first, and then all renamed into place.
//!
//! Invariants:
//! - No file changes before [`Mirror::commit`].
//! - The manifest lists a file's name and digest before the file appears, even after a crash.
//! - Only a file with a listed name and digest is removed. Any other is saved before it is replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::tree::{self, Tree};
use crate::input::read_bounded;
use crate::text::escape;
use crate::text::{from_base64, to_base64};

/// Each line has the base64 of a digest and a name. Other lines are ignored.
const MANIFEST: &[u8] = b"files";

type Digest = [u8; 32];

pub(super) struct Mirror {
    root: Tree,
    /// A private, locked directory for the manifest and the staged files of one prefix.
    state: Tree,
    state_path: PathBuf,
    mode: u32,
    manifest: BTreeSet<(Vec<u8>, Digest)>,
    /// The files of the last commit, with their keys' revisions.
    current: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The same for the next commit.
    next: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The destinations of the staged files, which are named by their positions.
    staged: Vec<Vec<u8>>,
    /// What the user has yet to be told.
    pub(super) notes: BTreeSet<String>,
}

impl Mirror {
    pub(super) fn open(dir: &Path, prefix: &[u8], mode: u32) -> io::Result<Mirror> {
        DirBuilder::new()
            .recursive(true)
            .mode(directory_mode(mode))
            .create(dir)?;
        let root = Tree(File::open(dir)?);
        let state_name = format!("..hstore-{}", short_id(prefix));
        let (state, state_path) = (
            root.child(state_name.as_bytes(), Some(0o700))?,
            dir.join(state_name),
        );
        if let Err(std::fs::TryLockError::WouldBlock) = state.0.try_lock() {
            return Err(io::Error::other(
                "another process exports this prefix to it; stop that first",
            ));
        }
        let (mut manifest, mut notes) = (BTreeSet::new(), BTreeSet::new());
        match state.open(MANIFEST) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            file => {
                for line in BufReader::new(file?).split(b'\n') {
                    let entry = from_base64(line?.trim_ascii()).unwrap_or_default();
                    let entry = entry
                        .split_first_chunk()
                        .filter(|(_, name)| tree::is_valid(name));
                    notes.extend(entry.is_none().then(|| {
                        format!(
                            "{}/files is damaged; remove the files of deleted keys yourself",
                            state_path.display()
                        )
                    }));
                    manifest.extend(entry.map(|(digest, name)| (name.to_vec(), *digest)));
                }
            }
        }
        Ok(Mirror {
            root,
            state,
            state_path,
            notes,
            mode,
            manifest,
            current: BTreeMap::new(),
            next: BTreeMap::new(),
            staged: Vec::new(),
        })
    }

    /// Returns whether the directory has been neither removed nor moved.
    pub(super) fn is_in_place(&self) -> bool {
        let [opened, named] = [self.state.0.metadata(), self.state_path.metadata()]
            .map(|it| it.ok().map(|it| (it.dev(), it.ino())));
        opened == named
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

    /// Adds a file if it still has the value of the same revision, and returns whether it has.
    pub(super) fn keep(&mut self, name: &[u8], revision: i64) -> bool {
        let entry = self.current.get(name).filter(|it| {
            it.0 == revision && self.inspect(name).is_some_and(|found| found.0 == it.1)
        });
        self.next.extend(entry.map(|it| (name.to_vec(), *it)));
        entry.is_some()
    }

    pub(super) fn add(&mut self, name: &[u8], revision: i64, value: &[u8]) -> io::Result<()> {
        let (name, digest) = (name.to_vec(), digest(value));
        if !self.manifest.contains(&(name.clone(), digest))
            || self.inspect(&name) != Some((digest, self.mode))
        {
            self.save_foreign(&name, digest)?;
            self.state
                .create(self.staged.len().to_string().as_bytes(), value, self.mode)?;
            self.staged.push(name.clone());
        }
        self.next.insert(name, (revision, digest));
        Ok(())
    }

    /// Copies a file that is about to be replaced, unless its contents came from the store.
    fn save_foreign(&mut self, name: &[u8], new: Digest) -> io::Result<()> {
        let is_own = self.inspect(name).is_some_and(|(found, _)| {
            found == new || self.manifest.contains(&(name.to_vec(), found))
        });
        if !is_own
            && let Ok(file) = self.root.open(name)
            && file.metadata()?.is_file()
        {
            let mut listed = self.manifest.range((name.to_vec(), Digest::default())..);
            let kind = if listed.next().is_some_and(|it| it.0 == name) {
                "edited"
            } else {
                "original"
            };
            let copy = format!("{kind}-{}", short_id(name));
            self.state.create(copy.as_bytes(), file, 0o600)?;
            self.notes.insert(format!(
                "replacing {}, which is saved as {}",
                escape(name),
                self.state_path.join(copy).display()
            ));
        }
        Ok(())
    }

    /// Names the directories that hide the staged files from their readers. They may hold other files,
    /// so they are not changed.
    fn check_directories(&mut self) {
        let needed = directory_mode(self.mode) & 0o011;
        let paths = self
            .staged
            .iter()
            .map(|it| Path::new(OsStr::from_bytes(it)));
        for parent in paths
            .flat_map(|it| it.ancestors().skip(1))
            .collect::<BTreeSet<_>>()
        {
            let path = self.state_path.with_file_name(parent);
            if path.metadata().is_ok_and(|it| it.mode() & needed != needed) {
                self.notes.insert(format!(
                    "other users cannot enter {}; change that with chmod",
                    escape(path.as_os_str().as_bytes())
                ));
            }
        }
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
            match (!self.next.contains_key(name))
                .then(|| self.inspect(name))
                .flatten()
            {
                Some((found, _)) if found == *digest => {
                    has_changed = self.root.remove(name).map(|()| true)?;
                }
                Some((found, _)) if !self.manifest.contains(&(name.clone(), found)) => {
                    self.notes.insert(format!(
                        "keeping {} without its key, because it was edited",
                        escape(name)
                    ));
                }
                _ => {}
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
        self.check_directories();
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

fn short_id(bytes: &[u8]) -> String {
    format!(
        "{:016x}",
        digest(bytes)
            .first_chunk()
            .map_or(0, |it| u64::from_be_bytes(*it))
    )
}

/// Everyone who may read the files may also reach them.
fn directory_mode(file_mode: u32) -> u32 {
    let readers = file_mode & 0o044;
    0o700 | readers | readers >> 2
}
