//! Builds the test executables, and lists their tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::selection::QUICK_TARGETS;
use crate::metadata::{Package, Target, metadata};
use crate::shell;

/// A test executable.
#[derive(Default)]
pub(super) struct Program {
    /// `PACKAGE` for unit tests, and otherwise `PACKAGE::TARGET`.
    pub(super) name: String,
    /// Whether `--quick` builds it.
    pub(super) is_quick: bool,
    /// The names of the tests that are not ignored.
    pub(super) tests: Vec<String>,
    pub(super) executable: PathBuf,
    pub(super) package_dir: PathBuf,
}

impl Program {
    /// Returns the command that runs one test.
    pub(super) fn command(&self, test: &str) -> Command {
        let mut command = Command::new(&self.executable);
        command.current_dir(&self.package_dir);
        command.env("CARGO_MANIFEST_DIR", &self.package_dir);
        command.args(["--exact", test, "--nocapture"]);
        command
    }
}

/// The parts of cargo's `compiler-artifact` message that identify a test executable.
#[derive(serde::Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(serde::Deserialize)]
struct Profile {
    test: bool,
}

/// Builds all test executables, or those of `--quick`. Also returns the number of the others.
pub(super) fn build(only_quick: bool) -> Result<(Vec<Program>, usize)> {
    let mut cargo = shell::cargo();
    // Selecting packages instead of targets would change the features of the dependencies.
    cargo.args(["test", "--workspace", "--no-run", "--locked"]);
    if only_quick {
        cargo.arg("--lib");
        cargo.args(QUICK_TARGETS.iter().map(|name| format!("--test={name}")));
    }
    cargo.arg("--message-format=json-render-diagnostics");
    let output = cargo.stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the tests do not build; see above");

    let packages = metadata()?.packages;
    let mut programs = Vec::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        if let Ok(artifact) = serde_json::from_str::<Artifact>(line)
            && artifact.profile.test
        {
            programs.push(describe(artifact, &packages)?);
        }
    }
    programs.sort_by(|a, b| a.name.cmp(&b.name));
    let targets = packages.iter().flat_map(|package| &package.targets);
    let unbuilt = targets.filter(|target| only_quick && target.test && !is_quick(target));
    Ok((programs, unbuilt.count()))
}

fn is_quick(target: &Target) -> bool {
    target.is_library() || target.kind == ["test"] && QUICK_TARGETS.contains(&&*target.name)
}

fn describe(artifact: Artifact, packages: &[Package]) -> Result<Program> {
    let target = artifact.target;
    let manifest = artifact.manifest_path;
    let package = packages.iter().find(|it| it.manifest_path == manifest);
    let mut name = package.context("a test has no package")?.name.clone();
    if target.kind == ["test"] {
        name = format!("{name}::{}", target.name);
    }
    let all = list(&artifact.executable, &[])?;
    let ignored = list(&artifact.executable, &["--ignored"])?;
    Ok(Program {
        name,
        is_quick: is_quick(&target),
        tests: all.difference(&ignored).cloned().collect(),
        executable: artifact.executable,
        package_dir: manifest.with_file_name(""),
    })
}

fn list(executable: &Path, flags: &[&str]) -> Result<BTreeSet<String>> {
    let text = shell::read(Command::new(executable).arg("--list").args(flags))?;
    let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}
