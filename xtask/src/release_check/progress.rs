//! The record of the steps of `release-check` that have passed.
//!
//! Each line is `CODE STEP NOTE`. `CODE` is a hash of the committed files that the step depends on,
//! so it is the same in every clone. Lines for other code are ignored.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Step;
use crate::shell;

/// The pathspecs of the code. No step executes the CI script.
const CODE: [&str; 5] = ["--", ":!*.md", ":!docs", ":!book.toml", ":!.ci/run"];
/// The pathspecs that exclude the sources which are compiled only by `Step::builds_tests` steps.
const WITHOUT_TESTS: [&str; 3] = [
    ":!crates/*/tests.rs",
    ":!crates/*/tests/*.rs",
    ":!testing/e2e/tests/it/*.rs",
];

pub(super) struct Progress {
    root: PathBuf,
    code: String,
    code_without_tests: String,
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
            code: code_hash(root, &[])?,
            code_without_tests: code_hash(root, &WITHOUT_TESTS)?,
            text: fs::read_to_string(path)?,
        })
    }

    /// Returns the start of the step's line.
    fn prefix(&self, step: &Step) -> String {
        let code = if step.builds_tests() {
            &self.code
        } else {
            &self.code_without_tests
        };
        format!("{code} {} ", step.name)
    }

    pub(super) fn has_passed(&self, step: &Step) -> bool {
        let start = self.prefix(step);
        self.text.lines().any(|line| line.starts_with(&start))
    }

    /// Records a pass. Fails if the code has changed, since the step may have tested either version.
    pub(super) fn record(&mut self, step: &Step, note: &str) -> Result<()> {
        ensure!(
            code_hash(&self.root, &[])? == self.code,
            "the code changed during `{}`; run the release check again",
            step.name
        );
        let line = format!("{}{note}\n", self.prefix(step));
        self.text.push_str(&line);
        Ok(self.file.write_all(line.as_bytes())?)
    }
}

fn code_hash(root: &Path, excluded: &[&str]) -> Result<String> {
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
    let files = shell::read(git("ls-files --stage -z").args(CODE).args(excluded))?;
    fs::write(&list, files)?;
    let hash = shell::read(git("hash-object --no-filters").arg(list.path()))?;
    Ok(hash.trim().to_owned())
}
