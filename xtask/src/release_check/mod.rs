//! `cargo xtask release-check`: the checks that a release needs in addition to CI.
//!
//! Invariants:
//! - No step starts unless the tree is committed and the changelog describes its version.
//! - A step that runs the server runs the file in the packages, unless it needs a dynamic one.

mod inputs;
mod programs;
mod progress;
mod runner;
mod steps;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use self::progress::Progress;
use self::runner::Runner;
use self::steps::Step;
use crate::shell;
use crate::soak::{Size, is_in_group};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options of `release-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run, or groups such as `soak` and `soak-sim` [default: all].
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// Run all seeds, faults and rounds of the soak, which takes many hours.
    #[arg(long)]
    full: bool,
    /// Print the steps instead of running them.
    #[arg(long)]
    list: bool,
    /// Test the binaries in this directory instead of the packages, without recording the result.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// The record of passed steps; copy it to continue on another machine [default:
    /// target/release-check.txt].
    #[arg(long, value_name = "FILE")]
    progress: Option<PathBuf>,
}

/// Runs or lists the selected steps.
pub(crate) fn run(options: &Options) -> Result<()> {
    let size = if options.full {
        Size::Full
    } else {
        Size::Short
    };
    let steps = select(&options.steps, size)?;
    if options.list {
        for step in &steps {
            println!("{:<20} cargo {}", step.name, step.task(size));
        }
        return Ok(());
    }
    let root = shell::root();
    let target = shell::target()?;
    require_releasable(&root, VERSION)?;
    let default = target.join("release-check.txt");
    let runner = Runner {
        progress: Progress::open(&root, options.progress.as_ref().unwrap_or(&default))?,
        size,
        target,
        // A step's build may replace the file of this program.
        xtask: format!("/proc/{}/exe", std::process::id()).into(),
        binaries: options
            .binaries
            .as_ref()
            .map(std::path::absolute)
            .transpose()?,
    };
    let failed = runner.run(&steps);
    let all = select(&[], size)?;
    let remaining = all
        .iter()
        .filter(|step| !runner.progress.has_passed(step, size));
    let remaining: Vec<_> = remaining.map(|step| step.name.as_str()).collect();
    if !remaining.is_empty() {
        println!("release-check: remaining: {}", remaining.join(" "));
    }
    let passed = all.len() - remaining.len();
    let total = all.len();
    println!("release-check: {VERSION} passed {passed} of {total} steps");
    ensure!(
        failed.is_empty(),
        "{} failed; run the command again to repeat only those steps",
        failed.join(", ")
    );
    Ok(())
}

fn select(names: &[String], size: Size) -> Result<Vec<Step>> {
    let mut steps = steps::all();
    for name in names {
        ensure!(
            steps.iter().any(|step| is_in_group(&step.name, name)),
            "unknown step `{name}`; `cargo xtask release-check --list` prints the steps"
        );
    }
    steps.retain(|step| {
        let is_selected = names.is_empty() || names.iter().any(|it| is_in_group(&step.name, it));
        is_selected && step.belongs_to(size) || names.contains(&step.name)
    });
    Ok(steps)
}

/// Requires a committed tree in `root`, whose changelog has a section for `version`.
fn require_releasable(root: &Path, version: &str) -> Result<()> {
    let mut git = Command::new("git");
    git.current_dir(root);
    let changes = shell::read(git.args(["status", "--porcelain", "--untracked-files=normal"]))?;
    ensure!(
        changes.is_empty(),
        "the tree has uncommitted changes; commit or remove them:\n{changes}"
    );
    let changelog = fs::read_to_string(root.join("CHANGELOG.md"))?;
    let mut headings = changelog
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    ensure!(
        headings.any(|heading| heading.split_whitespace().next() == Some(version)),
        "CHANGELOG.md has no section for this version; add the heading `## {version}`"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::soak;

    fn named(names: &str, size: Size) -> Result<Vec<Step>> {
        let names: Vec<_> = names.split(' ').map(str::to_owned).collect();
        select(&names, size)
    }

    #[test]
    fn selects_steps_by_name() {
        let selected = named("soak-sim-1 lints", Size::Full).unwrap();
        let tasks: Vec<_> = selected.iter().map(|step| step.task(Size::Full)).collect();
        assert_eq!(tasks, ["xtask verify --no-tests", "xtask sim --seeds 1000"]);
        assert_eq!(named("soak", Size::Full).unwrap().len(), soak::runs().len());
        assert_eq!(named("soak-takeover", Size::Short).unwrap().len(), 1);
        assert_eq!(named("soak-takeover-2", Size::Short).unwrap().len(), 1);
        assert!(named("sook", Size::Short).is_err());
    }

    fn git(dir: &Path, line: &str) {
        shell::read(Command::new("git").current_dir(dir).args(line.split(' '))).unwrap();
    }

    fn commit(dir: &Path, file: &str, text: &str) {
        fs::write(dir.join(file), text).unwrap();
        git(dir, "add .");
        git(
            dir,
            "-c user.name=a -c user.email=a@example.com commit --no-gpg-sign -m a",
        );
    }

    /// Logs its task and the programs that it is given, and then runs the commands in `hook`.
    const XTASK: &str = r#"#!/bin/sh
cd "${0%/*}"
echo "$1${XTASK_BINARIES_BUILT#$PWD}" >>calls
mkdir -p target/installed
. ./hook
"#;

    #[test]
    fn resumes_in_any_clone_until_the_inputs_change() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().canonicalize().unwrap().join(name);
        fs::write(path("xtask"), XTASK).unwrap();
        fs::set_permissions(path("xtask"), fs::Permissions::from_mode(0o755)).unwrap();
        let run_with = |clone, size, hook: &str, binaries| {
            fs::write(path("hook"), hook).unwrap();
            fs::write(path("calls"), "").unwrap();
            let runner = Runner {
                progress: Progress::open(&path(clone), &path("record")).unwrap(),
                size,
                target: path("target"),
                xtask: path("xtask"),
                binaries,
            };
            let failed = runner.run(&named("lints clocks", size).unwrap());
            let calls = fs::read_to_string(path("calls")).unwrap();
            let mut calls: Vec<_> = calls.lines().collect();
            calls.sort_unstable();
            format!("{}; {}", calls.join(" "), failed.join(" "))
        };
        let run = |clone, hook| run_with(clone, Size::Short, hook, None);
        let chaos = "chaos/target/installed/bin";
        git(scratch.path(), "init a");
        commit(&path("a"), "Cargo.toml", "[workspace]");
        assert_eq!(
            run("a", "false"),
            "install-check verify; install clocks lints"
        );
        assert_eq!(
            run_with("a", Size::Short, "", Some(path("own"))),
            "chaos/own verify; "
        );
        assert_eq!(run("a", ""), format!("{chaos} install-check; "));

        git(scratch.path(), "clone a b");
        commit(&path("b"), "README.md", "");
        assert_eq!(run("b", ""), "; ");
        assert_eq!(
            run_with("b", Size::Full, "", None),
            format!("{chaos} install-check; ")
        );
        commit(&path("b"), "clippy.toml", "");
        assert_eq!(run("b", "echo >b/clippy.toml"), "verify; lints");
        git(&path("b"), "restore clippy.toml");

        commit(&path("b"), "Cargo.toml", "[workspace]\n");
        assert_eq!(
            run_with("b", Size::Full, "", None),
            format!("{chaos} install-check verify; ")
        );
        assert_eq!(run("b", ""), "; ");
    }

    #[test]
    fn requires_a_clean_tree_and_a_changelog_section() {
        let dir = tempfile::tempdir().unwrap();
        let error = |version| require_releasable(dir.path(), version).unwrap_err();
        git(dir.path(), "init");
        let changelog = "## Unreleased\n\nFixes 1.2.4.\n\n## 1.2.30 (2030-05-17)\n";
        fs::write(dir.path().join("CHANGELOG.md"), changelog).unwrap();
        assert!(error("1.2.30").to_string().contains("uncommitted"));
        commit(dir.path(), "CHANGELOG.md", changelog);
        require_releasable(dir.path(), "1.2.30").unwrap();
        for version in ["1.2.3", "1.2.4"] {
            assert!(error(version).to_string().contains("no section"));
        }
    }
}
