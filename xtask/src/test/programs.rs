//! Builds the test executables, and lists their tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::selection::{QUICK_TARGETS, SLOW_LIBRARIES};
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
    let messages = if only_quick {
        let targets = QUICK_TARGETS.iter().map(|name| format!("--test={name}"));
        let excluded = SLOW_LIBRARIES
            .iter()
            .map(|name| format!("--exclude={name}"));
        compile(targets)? + &compile(excluded.chain(["--lib".to_owned()]))?
    } else {
        compile([])?
    };
    let packages = metadata()?.packages;
    let mut programs = Vec::new();
    for line in messages.lines() {
        if let Ok(artifact) = serde_json::from_str::<Artifact>(line)
            && artifact.profile.test
        {
            programs.push(describe(artifact, &packages)?);
        }
    }
    programs.sort_by(|a, b| a.name.cmp(&b.name));
    let unbuilt = packages.iter().flat_map(|package| {
        let targets = package.targets.iter();
        targets.filter(|target| only_quick && target.test && !is_quick(package, target))
    });
    Ok((programs, unbuilt.count()))
}

/// Returns cargo's JSON messages.
fn compile(selection: impl IntoIterator<Item = String>) -> Result<String> {
    let mut cargo = shell::cargo();
    // Naming packages instead would change the features of the dependencies.
    cargo.args(["test", "--workspace", "--no-run", "--locked"]);
    cargo.args(selection);
    cargo.arg("--message-format=json-render-diagnostics");
    let output = cargo.stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the tests do not build; see above");
    Ok(String::from_utf8(output.stdout)?)
}

fn is_quick(package: &Package, target: &Target) -> bool {
    if target.is_library() {
        !SLOW_LIBRARIES.contains(&&*package.name)
    } else {
        target.kind == ["test"] && QUICK_TARGETS.contains(&&*target.name)
    }
}

fn describe(artifact: Artifact, packages: &[Package]) -> Result<Program> {
    let target = artifact.target;
    let manifest = artifact.manifest_path;
    let package = packages.iter().find(|it| it.manifest_path == manifest);
    let package = package.context("a test has no package")?;
    let mut name = package.name.clone();
    if target.kind == ["test"] {
        name = format!("{name}::{}", target.name);
    }
    let all = list(&artifact.executable, &[])?;
    let ignored = list(&artifact.executable, &["--ignored"])?;
    Ok(Program {
        name,
        is_quick: is_quick(package, &target),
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
