//! `cargo xtask release-check`: the checks that a release needs in addition to CI.
//!
//! Invariants:
//! - No step starts unless the tree is committed and the changelog describes its version.
//! - No step repeats the work of another.
//! - Every selected step runs, even if an earlier one failed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::dist::deploy::DEPLOYMENTS;
use crate::releases::{RELEASES, Release};
use crate::shell;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options of `release-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run [default: all].
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// Print the steps instead of running them.
    #[arg(long)]
    list: bool,
    /// Run the deployments with the binaries in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

struct Step {
    name: String,
    /// The arguments of `cargo xtask`.
    task: String,
}

/// Runs or lists the selected steps.
pub(crate) fn run(options: &Options) -> Result<()> {
    let steps = select(&options.steps)?;
    if options.list {
        for Step { name, task } in &steps {
            println!("{name:<20} cargo xtask {task}");
        }
        return Ok(());
    }
    require_releasable(&shell::root(), VERSION)?;
    let mut failed = Vec::new();
    for Step { name, task } in &steps {
        println!("release-check: {name}: cargo xtask {task}");
        let start = Instant::now();
        let mut command = shell::cargo();
        command.arg("xtask").args(task.split(' '));
        if let Some(dir) = &options.binaries
            && DEPLOYMENTS.contains(&name.as_str())
        {
            command.arg("--binaries").arg(std::path::absolute(dir)?);
        }
        let result = shell::run(&mut command);
        let verdict = if result.is_ok() { "passed" } else { "failed" };
        let seconds = start.elapsed().as_secs();
        println!("release-check: {name} {verdict} after {seconds} s");
        failed.extend(result.is_err().then_some(name.as_str()));
    }
    ensure!(
        failed.is_empty(),
        "some steps failed; repeat them with `cargo xtask release-check {}`",
        failed.join(" ")
    );
    let (passed, total) = (steps.len(), all_steps().len());
    println!("release-check: {VERSION} passed {passed} of {total} steps");
    Ok(())
}

/// Returns the steps, shortest first. The deployments reuse the build of the packages.
fn all_steps() -> Vec<Step> {
    let step = |name: &str, task: &str| Step {
        name: name.to_owned(),
        task: task.to_owned(),
    };
    // The soak includes the upgrade from the latest release.
    let earlier = RELEASES.iter().map(|release| release.name);
    let earlier = earlier.filter(|name| *name != Release::latest().name);
    let mut steps = vec![step("api", "api-check")];
    steps.extend(earlier.map(|name| {
        step(
            &format!("upgrade-{name}"),
            &format!("upgrade --from {name} --hold 1m"),
        )
    }));
    // Building the standard library for arm64 makes cargo discard an earlier build for x86-64.
    steps.push(step("packages", "dist --static aarch64,x86_64 --check"));
    steps.extend(DEPLOYMENTS.map(|name| step(name, &format!("deploy-check {name}"))));
    steps.extend([step("install", "install-check"), step("soak", "soak")]);
    steps
}

fn select(names: &[String]) -> Result<Vec<Step>> {
    let mut steps = all_steps();
    for name in names {
        ensure!(
            steps.iter().any(|step| step.name == *name),
            "unknown step `{name}`; `cargo xtask release-check --list` prints the steps"
        );
    }
    steps.retain(|step| names.is_empty() || names.contains(&step.name));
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
        let selected = select(&["soak".to_owned(), "api".to_owned()]).unwrap();
        let tasks: Vec<_> = selected.iter().map(|step| step.task.as_str()).collect();
        assert_eq!(tasks, ["api-check", "soak"]);
        assert_eq!(select(&[]).unwrap().len(), all_steps().len());
        assert!(select(&["sook".to_owned()]).is_err());
    }

    #[test]
    fn upgrades_once_from_every_release() {
        let steps = all_steps();
        let tasks = steps.iter().map(|step| step.task.as_str());
        let upgrades = tasks.chain(crate::soak::RUNS).filter_map(|task| {
            let mut words = task.strip_prefix("upgrade")?.split(' ');
            let from = words.find(|word| *word == "--from").and(words.next());
            Some(from.unwrap_or(Release::latest().name))
        });
        assert!(upgrades.eq(RELEASES.iter().map(|release| release.name)));
    }

    #[test]
    fn requires_a_clean_tree_and_a_changelog_section() {
        let dir = tempfile::tempdir().unwrap();
        let git = |line: &str| {
            let mut git = Command::new("git");
            shell::read(git.current_dir(&dir).args(line.split(' '))).unwrap();
        };
        let error = |version| require_releasable(dir.path(), version).unwrap_err();
        git("init");
        let changelog = "## Unreleased\n\nFixes 1.2.4.\n\n## 1.2.30 (2030-05-17)\n";
        fs::write(dir.path().join("CHANGELOG.md"), changelog).unwrap();
        assert!(error("1.2.30").to_string().contains("uncommitted"));
        git("add .");
        git("-c user.name=a -c user.email=a@example.com commit --no-gpg-sign -m a");
        require_releasable(dir.path(), "1.2.30").unwrap();
        for version in ["1.2.3", "1.2.4"] {
            assert!(error(version).to_string().contains("no section"));
        }
    }
}
