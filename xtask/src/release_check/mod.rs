//! `cargo xtask release-check`: the checks that a release needs in addition to CI.
//!
//! Invariants:
//! - No step starts unless the tree is committed and the changelog describes its version.
//! - No step repeats the work of another.
//! - Every selected step runs, even if an earlier one failed, unless it has passed on this code.

mod progress;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};

use self::progress::Progress;
use crate::dist::deploy::DEPLOYMENTS;
use crate::releases::{RELEASES, Release};
use crate::{shell, soak};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options of `release-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run, or groups such as `soak` and `soak-sim` [default: all].
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// Print the steps instead of running them.
    #[arg(long)]
    list: bool,
    /// Run the deployments with the binaries in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// The record of passed steps; copy it to continue on another machine [default:
    /// target/release-check.txt].
    #[arg(long, value_name = "FILE")]
    progress: Option<PathBuf>,
}

struct Step {
    name: String,
    /// The arguments of `cargo`.
    task: String,
}

impl Step {
    /// Returns whether the step compiles the crates' tests or the end-to-end tests.
    fn builds_tests(&self) -> bool {
        let mut words = self.task.split(' ');
        words.any(|word| matches!(word, "test" | "verify" | "api-check"))
    }
}

/// Runs or lists the selected steps.
pub(crate) fn run(options: &Options) -> Result<()> {
    let steps = select(&options.steps)?;
    if options.list {
        for Step { name, task } in &steps {
            println!("{name:<20} cargo {task}");
        }
        return Ok(());
    }
    require_releasable(&shell::root(), VERSION)?;
    let default = shell::target()?.join("release-check.txt");
    let mut progress = Progress::open(
        &shell::root(),
        options.progress.as_ref().unwrap_or(&default),
    )?;
    let result = resume(&steps, &mut progress, |step| {
        execute(step, options.binaries.as_deref())
    });
    let all = all_steps();
    let remaining = all.iter().filter(|step| !progress.has_passed(step));
    let remaining: Vec<_> = remaining.map(|step| step.name.as_str()).collect();
    if !remaining.is_empty() {
        println!("release-check: remaining: {}", remaining.join(" "));
    }
    let (passed, total) = (all.len() - remaining.len(), all.len());
    println!("release-check: {VERSION} passed {passed} of {total} steps");
    result
}

/// Executes the steps that have not passed yet, and records each pass at once.
fn resume(
    steps: &[Step],
    progress: &mut Progress,
    mut execute: impl FnMut(&Step) -> Result<String>,
) -> Result<()> {
    let mut failed = Vec::new();
    for step @ Step { name, task } in steps {
        if progress.has_passed(step) {
            println!("release-check: {name} has already passed on this code");
            continue;
        }
        println!("release-check: {name}: cargo {task}");
        match execute(step) {
            Ok(note) => {
                progress.record(step, &note)?;
                println!("release-check: {name} {note}");
            }
            Err(error) => {
                println!("release-check: {name} failed: {error:#}");
                failed.push(name.as_str());
            }
        }
    }
    ensure!(
        failed.is_empty(),
        "{} failed; run the command again to repeat only those steps",
        failed.join(", ")
    );
    Ok(())
}

/// Runs a step, and returns the note for its record.
fn execute(step: &Step, binaries: Option<&Path>) -> Result<String> {
    let start = Instant::now();
    let mut command = soak::command(&step.task);
    let binaries = binaries.filter(|_| DEPLOYMENTS.contains(&step.name.as_str()));
    if let Some(dir) = binaries {
        command.arg("--binaries").arg(std::path::absolute(dir)?);
    }
    // With this variable, a check that lacks a tool fails instead of being skipped.
    shell::run(command.env("CI", "true"))?;
    let origin = binaries.map_or("", |_| " with --binaries");
    Ok(format!(
        "passed after {} s{origin}",
        start.elapsed().as_secs()
    ))
}

/// Returns the steps, with the soak last. The deployments reuse the build of the packages.
fn all_steps() -> Vec<Step> {
    let step = |name: &str, task: &str| Step {
        name: name.to_owned(),
        task: format!("xtask {task}"),
    };
    // The soak includes the upgrade from the latest release.
    let earlier = RELEASES.iter().map(|release| release.name);
    let earlier = earlier.filter(|name| *name != Release::latest().name);
    let mut steps = vec![
        step("lints", "verify --no-tests"),
        step("api", "api-check"),
        step("counts", "bench count"),
        step("clients", "clients"),
        step("dashboard", "page-check"),
        step("rest", "rest-check"),
        step("suites", "suites"),
    ];
    steps.extend(earlier.map(|name| {
        step(
            &format!("upgrade-{name}"),
            &format!("upgrade --from {name} --hold 1m"),
        )
    }));
    // Building the standard library for arm64 makes cargo discard an earlier build for x86-64.
    steps.push(step("packages", "dist --static aarch64,x86_64 --check"));
    steps.extend(DEPLOYMENTS.map(|name| step(name, &format!("deploy-check {name}"))));
    steps.push(step("install", "install-check"));
    steps.extend(
        soak::runs()
            .into_iter()
            .map(|(name, task)| Step { name, task }),
    );
    steps
}

fn select(names: &[String]) -> Result<Vec<Step>> {
    let mut steps = all_steps();
    let matches = |step: &Step, name| format!("{}-", step.name).starts_with(&format!("{name}-"));
    for name in names {
        ensure!(
            steps.iter().any(|step| matches(step, name)),
            "unknown step `{name}`; `cargo xtask release-check --list` prints the steps"
        );
    }
    steps.retain(|step| names.is_empty() || names.iter().any(|name| matches(step, name)));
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
    use super::*;

    #[test]
    fn selects_steps_by_name() {
        let selected = select(&["soak-sim-1".to_owned(), "api".to_owned()]).unwrap();
        let tasks: Vec<_> = selected.iter().map(|step| step.task.as_str()).collect();
        assert_eq!(tasks, ["xtask api-check", "xtask sim --seeds 1000"]);
        assert_eq!(
            select(&["soak".to_owned()]).unwrap().len(),
            soak::runs().len()
        );
        assert_eq!(select(&[]).unwrap().len(), all_steps().len());
        assert!(select(&["sook".to_owned()]).is_err());
    }

    #[test]
    fn upgrades_once_from_every_release() {
        let steps = all_steps();
        let tasks = steps.iter().map(|step| step.task.as_str());
        let upgrades = tasks.filter_map(|task| {
            let mut words = task.strip_prefix("xtask upgrade")?.split(' ');
            let from = words.find(|word| *word == "--from").and(words.next());
            Some(from.unwrap_or(Release::latest().name))
        });
        assert!(upgrades.eq(RELEASES.iter().map(|release| release.name)));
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

    #[test]
    fn resumes_in_any_clone_until_the_code_changes() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, record] = ["a", "b", "record"].map(|name| dir.path().join(name));
        let steps = select(&["api".to_owned(), "install".to_owned()]).unwrap();
        let run = |root: &Path, passes: &dyn Fn(&str) -> bool| {
            let (mut progress, mut names) = (Progress::open(root, &record).unwrap(), Vec::new());
            let result = resume(&steps, &mut progress, |step| {
                names.push(step.name.clone());
                ensure!(passes(&step.name));
                Ok("passed".to_owned())
            });
            format!("{}: {}", names.join(" "), result.is_ok())
        };
        git(dir.path(), "init a");
        commit(&first, "main.rs", "1");
        assert_eq!(run(&first, &|name| name != "api"), "api install: false");
        git(dir.path(), "clone a b");
        fs::create_dir(second.join("docs")).unwrap();
        commit(&second, "docs/chart.svg", "");
        commit(&second, "README.md", "");
        assert_eq!(run(&second, &|_| true), "api: true");
        assert_eq!(run(&second, &|_| false), ": true");

        fs::create_dir_all(second.join("crates/a/src/tests")).unwrap();
        for (file, repeated) in [
            ("tests.rs", "api: true"),
            ("tests/b.rs", "api: true"),
            ("tests/fixture.json", "api install: true"),
            ("contests.rs", "api install: true"),
        ] {
            commit(&second, &format!("crates/a/src/{file}"), "");
            assert_eq!(run(&second, &|_| true), repeated, "{file}");
        }

        commit(&second, "main.rs", "2");
        let edits = |_: &str| fs::write(second.join("main.rs"), "3").is_ok();
        assert_eq!(run(&second, &edits), "api: false");
        git(&second, "restore main.rs");
        assert_eq!(run(&second, &|_| true), "api install: true");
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
