//! The files on which the result of a step depends.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::metadata::Metadata;

/// The inputs of every step.
const COMMON: [&str; 4] = [".cargo", "Cargo.lock", "Cargo.toml", "xtask/src/shell.rs"];

/// The other files of xtask that the tools use. The rest of it consists of tasks.
const XTASK_LIBRARY: [&str; 2] = ["xtask/src/baseline.rs", "xtask/src/releases.rs"];

/// The inputs as a step declares them.
#[derive(Default)]
pub(super) struct Inputs {
    /// The packages that it builds. Their dependencies are implied.
    pub(super) packages: Vec<&'static str>,
    /// The package whose tests it runs.
    pub(super) tests: Option<&'static str>,
    /// Other files and directories. Markdown counts only if it is listed by name.
    pub(super) paths: Vec<&'static str>,
}

/// A set of paths relative to the workspace.
pub(super) struct FileSet {
    with_tests: Vec<PathBuf>,
    without_tests: Vec<PathBuf>,
}

impl Inputs {
    pub(super) fn resolve(&self, root: &Path, metadata: &Metadata) -> FileSet {
        let mut files = FileSet {
            with_tests: self
                .paths
                .iter()
                .chain(&COMMON)
                .map(PathBuf::from)
                .collect(),
            without_tests: Vec::new(),
        };
        let mut pending: Vec<&str> = self.packages.iter().copied().chain(self.tests).collect();
        let mut visited = BTreeSet::new();
        while let Some(name) = pending.pop() {
            // The lock file stands for the packages outside the workspace.
            let Some(package) = metadata.packages.iter().find(|it| it.name == name) else {
                continue;
            };
            if !visited.insert(name) {
                continue;
            }
            let is_tested = self.tests == Some(name);
            let manifest = package.manifest_path.strip_prefix(root);
            let dir = manifest
                .expect("a member is inside the workspace")
                .with_file_name("");
            if name == "xtask" {
                files.with_tests.extend(XTASK_LIBRARY.map(PathBuf::from));
            } else if is_tested {
                files.with_tests.push(dir);
            } else {
                files.without_tests.push(dir);
            }
            let dependencies = package.dependencies.iter();
            let used = dependencies.filter(|it| is_tested || it.kind.as_deref() != Some("dev"));
            pending.extend(used.map(|it| it.name.as_str()));
        }
        files
    }
}

impl FileSet {
    pub(super) fn contains(&self, path: &Path) -> bool {
        if path.extension().is_some_and(|it| it == "md") {
            return self.with_tests.iter().any(|it| it == path);
        }
        let is_below = |dirs: &[PathBuf]| dirs.iter().any(|dir| path.starts_with(dir));
        let is_test = path.iter().any(|it| it == "tests" || it == "tests.rs");
        is_below(&self.with_tests) || !is_test && is_below(&self.without_tests)
    }
}
