//! The record of the steps of `release-check` that have passed.
//!
//! Each line is `KEY STEP NOTE`. `KEY` is a hash of the step's command, the compiler's version and
//! the step's committed inputs, so it is the same in every clone. Lines with other keys are ignored.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::steps::Step;
use crate::metadata::{Metadata, metadata_of};
use crate::shell;
use crate::soak::Size;

pub(super) struct Progress {
    root: PathBuf,
    metadata: Metadata,
    compiler: String,
    path: PathBuf,
    file: File,
}

impl Progress {
    /// Opens or creates the record at `path`, for the repository at `root`.
    pub(super) fn open(root: &Path, path: &Path) -> Result<Progress> {
        let file = File::options().create(true).append(true).open(path);
        Ok(Progress {
            root: root.to_owned(),
            metadata: metadata_of(root)?,
            compiler: shell::read(Command::new("rustc").arg("--version"))?,
            path: path.to_owned(),
            file: file.with_context(|| format!("cannot write {}", path.display()))?,
        })
    }

    /// Returns the key of a step. Fails if one of its inputs has uncommitted changes.
    pub(super) fn key(&self, step: &Step, size: Size) -> Result<String> {
        let git = |line: &str| {
            let mut git = Command::new("git");
            git.current_dir(&self.root)
                .arg("--no-optional-locks")
                .args(line.split(' '));
            git
        };
        let inputs = step.inputs.resolve(&self.root, &self.metadata);
        let status = shell::read(&mut git("status --porcelain -z --no-renames -uall"))?;
        for path in status.split('\0').filter_map(|entry| entry.get(3..)) {
            ensure!(
                !inputs.contains(Path::new(path)),
                "{path} has uncommitted changes; commit or remove them"
            );
        }
        let task = step.task(size);
        let variables = step.variables(size);
        let mut text = format!("{task} {variables:?} {}", self.compiler);
        let files = shell::read(&mut git("ls-files --stage -z"))?;
        text.extend(files.split('\0').filter(|entry| {
            entry
                .split_once('\t')
                .is_some_and(|(_, path)| inputs.contains(Path::new(path)))
        }));
        let list = tempfile::NamedTempFile::new()?;
        fs::write(&list, text)?;
        let hash = shell::read(git("hash-object --no-filters").arg(list.path()))?;
        Ok(hash.trim().to_owned())
    }

    /// Returns whether the step has passed with its current inputs, in this size or the full one.
    pub(super) fn has_passed(&self, step: &Step, size: Size) -> bool {
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        let mut keys = [size, Size::Full]
            .into_iter()
            .flat_map(|size| self.key(step, size));
        keys.any(|key| text.contains(&format!("{key} {} passed", step.name)))
    }

    pub(super) fn record(&self, key: &str, step: &Step, seconds: u64) -> Result<()> {
        let line = format!("{key} {} passed after {seconds} s\n", step.name);
        Ok((&self.file).write_all(line.as_bytes())?)
    }
}
