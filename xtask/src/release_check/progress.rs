//! The record of the steps of `release-check` that have passed.
//!
//! Each line is `CODE STEP NOTE`. `CODE` is a hash of the committed files that the steps depend on,
//! so it is the same in every clone. Lines for other code are ignored.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::shell;

/// The pathspecs of the code. No step executes the CI script.
const CODE: [&str; 5] = ["--", ":!*.md", ":!docs", ":!book.toml", ":!.ci/run"];

pub(super) struct Progress {
    root: PathBuf,
    code: String,
    file: File,
    text: String,
}

impl Progress {
    /// Opens or creates the record at `path`, for the code of the repository at `root`.
    pub(super) fn open(root: &Path, path: &Path) -> Result<Progress> {
        let file = File::options().create(true).append(true).open(path);
        Ok(Progress {
            root: root.to_owned(),
            file: file.with_context(|| format!("cannot write {}", path.display()))?,
            code: code_hash(root)?,
            text: fs::read_to_string(path)?,
        })
    }

    pub(super) fn has_passed(&self, step: &str) -> bool {
        let start = format!("{} {step} ", self.code);
        self.text.lines().any(|line| line.starts_with(&start))
    }

    /// Records a pass. Fails if the code has changed, since the step may have tested either version.
    pub(super) fn record(&mut self, step: &str, note: &str) -> Result<()> {
        ensure!(
            code_hash(&self.root)? == self.code,
            "the code changed during `{step}`; run the release check again"
        );
        let line = format!("{} {step} {note}\n", self.code);
        self.text.push_str(&line);
        Ok(self.file.write_all(line.as_bytes())?)
    }
}

fn code_hash(root: &Path) -> Result<String> {
    let git = |line: &str| {
        let mut git = Command::new("git");
        git.current_dir(root).args(line.split(' '));
        git
    };
    let changes = shell::read(git("status --porcelain --untracked-files=normal").args(CODE))?;
    ensure!(
        changes.is_empty(),
        "the code has uncommitted changes; commit or remove them:\n{changes}"
    );
    let list = tempfile::NamedTempFile::new()?;
    fs::write(&list, shell::read(git("ls-files --stage -z").args(CODE))?)?;
    let hash = shell::read(git("hash-object --no-filters").arg(list.path()))?;
    Ok(hash.trim().to_owned())
}
