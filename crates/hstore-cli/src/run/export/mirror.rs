//! A directory that mirrors a prefix. Values are staged first, and then all renamed into place.
//!
//! Invariants:
//! - No file changes before [`Mirror::commit`].
//! - The manifest lists a file's name and digest before the file appears, even after a crash.
//! - Only a file with a listed name and digest is removed. Any other is saved before it is replaced.
//! - No key replaces the file of another key, even if the file system ignores case.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use super::tree::{self, Listings, Tree};
use crate::input::read_bounded;
use crate::ownership::{NOT_INHERITED, Owner, copy_access_attributes, has_acl};
use crate::run::reconcile::{self, Position};
use crate::text::escape;
use crate::text::{from_base64, to_base64};

/// Each line has the base64 of a digest and a name. Other lines are ignored.
const MANIFEST: &[u8] = b"files";

/// The [`Position`] of the last commit, as JSON.
const SOURCE: &[u8] = b"source";

const NOW_PRIVATE: &str = "files that other users could read are now private; to keep that access, \
     pass --mode, such as --mode 640";

const IN_THE_WAY: &str = "a file, link or directory is in its way";
const SAME_FILE: &str = "this file system does not tell its name from that of another file, as when \
     only the case differs";
const INVALID_NAME: &str = "this file system does not accept its name";

type Digest = [u8; 32];

/// Who may use the files.
#[derive(Clone, Copy)]
pub(super) struct Access {
    pub(super) mode: u32,
    /// Whether the user has not chosen that mode.
    pub(super) is_default: bool,
    pub(super) owner: Owner,
}

impl Access {
    /// Everyone who may read the files may also reach them.
    fn of_directories(self) -> (u32, Owner) {
        let readers = self.mode & 0o044;
        (0o700 | readers | readers >> 2, self.owner)
    }
}

pub(super) struct Mirror {
    root: Tree,
    /// A private, locked directory for the manifest and the staged files of one prefix.
    state: Tree,
    state_path: PathBuf,
    access: Access,
    /// The user who usually runs the export, if root runs it now. It owns all that is created.
    operator: Owner,
    source: Option<Position>,
    manifest: BTreeSet<(Vec<u8>, Digest)>,
    /// The files of the last commit, with their keys' revisions.
    current: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The same for the next commit.
    next: BTreeMap<Vec<u8>, (i64, Digest)>,
    /// The destinations of the staged files, which are named by their positions.
    staged: Vec<Vec<u8>>,
    /// Whether one of those would replace other contents.
    replaces_contents: bool,
    listings: Listings,
    /// What the user has yet to be told.
    pub(super) notes: BTreeSet<String>,
}

impl Mirror {
    /// `subject` tells apart the exports that share a directory.
    pub(super) fn open(dir: &Path, subject: &[u8], access: Access) -> io::Result<Mirror> {
        let is_new = !dir.exists();
        let (mode, _owner) = access.of_directories();
        DirBuilder::new().recursive(true).mode(mode).create(dir)?;
        let root = Tree(File::open(dir)?);
        if is_new {
            tree::set_directory_access(&root.0, access.of_directories())?;
        }
        let state_name = state_name(subject);
        // The owner of the directory may continue an export that root has begun for it.
        let state_owner = access.owner.user_if_owner_of(&root.0.metadata()?);
        let state = root.child(state_name.as_bytes(), Some((0o700, state_owner)))?;
        let state_path = dir.join(state_name);
        if let Err(std::fs::TryLockError::WouldBlock) = state.0.try_lock() {
            return Err(io::Error::other(
                "another process is writing this export; stop that first",
            ));
        }
        let operator = Owner::for_root(&state.0.metadata()?);
        let mut manifest = BTreeSet::new();
        let mut notes = BTreeSet::new();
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
        let source = match state.open(SOURCE) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            // Every cluster is unrelated to a damaged record.
            file => Some(serde_json::from_reader(BufReader::new(file?)).unwrap_or_default()),
        };
        Ok(Mirror {
            root,
            state,
            state_path,
            notes,
            access,
            operator,
            source,
            manifest,
            current: BTreeMap::new(),
            next: BTreeMap::new(),
            staged: Vec::new(),
            replaces_contents: false,
            listings: Listings::new(),
        })
    }

    /// Returns whether the directory has been neither removed nor moved.
    pub(super) fn is_in_place(&self) -> bool {
        let [opened, named] = [self.state.0.metadata(), self.state_path.metadata()]
            .map(|it| it.ok().map(|it| (it.dev(), it.ino())));
        opened == named
    }

    /// Returns the cluster from which the files came.
    pub(super) fn source(&self) -> Option<Position> {
        self.source.clone()
    }

    pub(super) fn set_source(&mut self, source: &Position) -> io::Result<()> {
        if self.source.as_ref() != Some(source) {
            self.replace_state(SOURCE, &serde_json::to_vec(source)?)?;
            self.source = Some(source.clone());
        }
        Ok(())
    }

    /// Makes [`Mirror::keep`] fail until the next commit.
    pub(super) fn forget_revisions(&mut self) {
        self.current.clear();
    }

    /// Returns whether a commit would remove a file, or change its contents.
    pub(super) fn would_alter_files(&self) -> bool {
        let mut surplus = self
            .manifest
            .iter()
            .filter(|it| !self.next.contains_key(&it.0));
        self.replaces_contents
            || surplus.any(|(name, digest)| self.inspect(name).is_some_and(|it| it.0 == *digest))
    }

    /// Returns whether a commit has anything to do.
    pub(super) fn has_pending(&self) -> bool {
        !self.staged.is_empty()
            || self
                .manifest
                .iter()
                .any(|it| !self.next.contains_key(&it.0))
    }

    /// Passes each file that would exist after a commit to `visit`, in the order of their names.
    pub(super) fn read_next(
        &self,
        mut visit: impl FnMut(&[u8], File) -> io::Result<()>,
    ) -> io::Result<()> {
        let numbers: BTreeMap<_, _> = self.staged.iter().zip(0_usize..).collect();
        self.next.keys().try_for_each(|name| {
            let file = match numbers.get(name) {
                Some(number) => self.state.open(number.to_string().as_bytes()),
                None => self.root.open(name),
            };
            visit(name, file?)
        })
    }

    /// Returns whether a file of the last commit has been deleted.
    pub(super) fn has_lost_file(&self) -> bool {
        let is_missing = |name: &Vec<u8>| self.root.metadata(name).is_ok_and(|it| it.0.is_none());
        self.current.keys().any(is_missing)
    }

    pub(super) fn state_path(&self) -> &Path {
        &self.state_path
    }

    /// Discards what has been added since the last commit, also by an earlier process.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        (self.next, self.staged, self.replaces_contents) = Default::default();
        self.listings.clear();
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

    /// Returns whether the file had to be staged.
    pub(super) fn add(&mut self, name: &[u8], revision: i64, value: &[u8]) -> io::Result<bool> {
        let name = name.to_vec();
        let digest = digest(value);
        let found = self.inspect(&name);
        let is_current =
            self.manifest.contains(&(name.clone(), digest)) && found == Some((digest, true));
        if !is_current {
            self.save_foreign(&name, digest)?;
            self.stage(&name, value, found.is_some_and(|it| it.0 == digest))?;
        }
        self.next.insert(name, (revision, digest));
        Ok(!is_current)
    }

    fn stage(&mut self, name: &[u8], value: &[u8], has_same_contents: bool) -> io::Result<()> {
        let Access {
            mode,
            is_default,
            owner,
        } = self.access;
        let (replaced, directory) = self.root.metadata(name)?;
        if replaced.as_ref().is_some_and(std::fs::Metadata::is_symlink) {
            self.notes.insert(format!(
                "replacing the link {}; its target is unchanged",
                escape(name)
            ));
        }
        let replaced = replaced.filter(std::fs::Metadata::is_file);
        let owner = replaced.as_ref().map_or(owner.or(self.operator), |_| owner);
        self.replaces_contents |= replaced.is_some() && !has_same_contents;
        self.state
            .create(self.staged.len().to_string().as_bytes(), value, |file| {
                if replaced.is_some() {
                    let path = self.state_path.with_file_name(OsStr::from_bytes(name));
                    copy_access_attributes(file, &path, &directory)?;
                }
                // Copying an ACL also sets the mode.
                let keeps_mode = is_default && replaced.is_some() && has_acl(file);
                if is_default
                    && !keeps_mode
                    && replaced.as_ref().is_some_and(|it| it.mode() & 0o044 != 0)
                {
                    self.notes.insert(NOW_PRIVATE.to_owned());
                }
                if !owner.inherit(
                    file,
                    if keeps_mode { 0o660 } else { mode },
                    replaced.as_ref(),
                    &directory,
                )? {
                    self.notes.insert(NOT_INHERITED.to_owned());
                }
                if keeps_mode {
                    return Ok(());
                }
                file.set_permissions(Permissions::from_mode(mode))
            })?;
        self.staged.push(name.to_vec());
        Ok(())
    }

    /// Copies a file that is about to be replaced, unless its contents came from the store.
    fn save_foreign(&mut self, name: &[u8], new: Digest) -> io::Result<()> {
        let is_own = self.inspect(name).is_some_and(|(found, _)| {
            found == new || self.manifest.contains(&(name.to_vec(), found))
        });
        let mut listed = self.manifest.range((name.to_vec(), Digest::default())..);
        let is_listed = listed.next().is_some_and(|it| it.0 == name);
        if !is_own
            && (is_listed || !self.root.is_alias(name, &mut self.listings)?)
            && let Ok(file) = self.root.open(name)
            && file.metadata()?.is_file()
        {
            let kind = if is_listed { "edited" } else { "original" };
            let copy = format!("{kind}-{}", short_id(name));
            self.state.create(copy.as_bytes(), file, |_| Ok(()))?;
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
        let needed = self.access.of_directories().0 & 0o011;
        let paths = self
            .staged
            .iter()
            .map(|it| Path::new(OsStr::from_bytes(it)));
        for parent in paths
            .flat_map(|it| it.ancestors().skip(1))
            .collect::<BTreeSet<_>>()
        {
            let path = self.state_path.with_file_name(parent);
            if path
                .metadata()
                .is_ok_and(|it| it.is_dir() && it.mode() & needed != needed)
            {
                self.notes.insert(format!(
                    "other users cannot enter {}; change that with chmod",
                    escape(path.as_os_str().as_bytes())
                ));
            }
        }
    }

    /// Makes the added files the current ones, and returns whether that has changed anything.
    /// `on_blocked` receives the files that cannot be written, with the reasons.
    pub(super) fn commit(
        &mut self,
        mut on_blocked: impl FnMut(&[u8], &'static str),
    ) -> io::Result<bool> {
        let former: BTreeSet<_> = self.manifest.iter().map(|it| it.0.clone()).collect();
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
            let is_new = !former.contains(name);
            let obstacle = if is_new && self.root.is_alias(name, &mut self.listings)? {
                Some(SAME_FILE)
            } else {
                self.move_into_place(number, name)?
            };
            if let Some(reason) = obstacle {
                self.next.remove(name);
                on_blocked(name, reason);
            } else {
                has_changed = true;
            }
        }
        self.root.0.sync_all()?;
        self.check_directories();
        self.save(self.entries().collect())?;
        self.current = std::mem::take(&mut self.next);
        self.reset().map(|()| has_changed)
    }

    /// Renames a staged file, or returns what prevents that for this name alone.
    fn move_into_place(&self, number: usize, name: &[u8]) -> io::Result<Option<&'static str>> {
        let (mode, owner) = self.access.of_directories();
        let source = number.to_string();
        let access = Some((mode, owner.or(self.operator)));
        let Err(error) = (self.root).replace(name, (&self.state, source.as_bytes()), access) else {
            return Ok(None);
        };
        match Errno::from_io_error(&error) {
            Some(Errno::NOTDIR | Errno::ISDIR) => Ok(Some(IN_THE_WAY)),
            Some(Errno::ILSEQ) => Ok(Some(INVALID_NAME)),
            _ => Err(error),
        }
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
        self.replace_state(MANIFEST, text.as_bytes())?;
        self.manifest = manifest;
        Ok(())
    }

    fn replace_state(&self, name: &[u8], contents: &[u8]) -> io::Result<()> {
        self.state
            .create(b"next", contents, |file| self.operator.assign(file))?;
        self.state.replace(name, (&self.state, b"next"), None)?;
        self.state.0.sync_all()
    }

    /// Returns the digest of a regular file, and whether it has the right mode and owner.
    fn inspect(&self, name: &[u8]) -> Option<(Digest, bool)> {
        let file = self.root.open(name).ok()?;
        let found = file.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let has_mode =
            found.mode() & 0o777 == self.access.mode || self.access.is_default && has_acl(&file);
        let is_right = has_mode && self.access.owner.matches(&found);
        Some((digest(&read_bounded(file, "").ok()?), is_right))
    }
}

fn digest(bytes: &[u8]) -> Digest {
    Sha256::digest(bytes).into()
}

/// Returns the name of the directory that has the state of an export.
pub(super) fn state_name(subject: &[u8]) -> String {
    format!("..hstore-{}", short_id(subject))
}

fn short_id(bytes: &[u8]) -> String {
    format!("{:016x}", reconcile::digest(bytes))
}
