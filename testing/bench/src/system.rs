//! The benchmarked systems.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use hstore_harness::shell;
use tokio::time::timeout;

use super::custom::CustomServer;
use super::generator::REQUEST_TIMEOUT;
use super::layout::Layout;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    /// The etcd installed by `.ci/install-tools`.
    Etcd,
    /// An optimized build of hstore.
    Hstore,
    /// An etcd-compatible server passed with `--rival`.
    Custom(&'static CustomServer),
}

impl System {
    /// The built-in systems, in measurement order.
    pub(super) const ALL: [System; 2] = [System::Etcd, System::Hstore];

    /// Only etcd and hstore run with delayed links.
    pub(super) fn supports(self, layout: Layout) -> bool {
        self.is_required() || !layout.is_delayed
    }

    /// Returns whether a failure of this system fails the benchmark.
    pub(super) fn is_required(self) -> bool {
        matches!(self, System::Etcd | System::Hstore)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            System::Etcd => "etcd",
            System::Hstore => "hstore",
            System::Custom(server) => server.name.as_str(),
        }
    }

    pub(super) fn program(self, binaries: &Path) -> PathBuf {
        match self {
            System::Etcd => binaries.join("etcd"),
            System::Hstore => binaries.join("hstore-server"),
            System::Custom(server) => server.path.clone(),
        }
    }

    /// Returns the system's name and the version that its binary reports, and hstore's Cargo profile.
    pub(super) async fn version(self, binaries: &Path) -> Result<String> {
        let program = self.program(binaries);
        let path = program.display();
        let mut command = tokio::process::Command::new(&program);
        command.arg("--version").stdin(Stdio::null());
        let output = timeout(REQUEST_TIMEOUT, command.kill_on_drop(true).output())
            .await
            .with_context(|| format!("`{path} --version` timed out"))?
            .with_context(|| format!("cannot start {path}"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let number = version_number(&text);
        let mut version = format!("{} {number}", self.name());
        if self == System::Hstore {
            let profile = cargo_profile(&program).unwrap_or_else(|| "unknown".to_owned());
            let linkage = if is_static(&program) { ", static" } else { "" };
            write!(version, " (Cargo profile: {profile}{linkage})")?;
        }
        Ok(version)
    }
}

/// Returns the first line of `--version` from its first number on, which includes hstore's commit.
fn version_number(output: &str) -> String {
    let words = output.lines().next().unwrap_or_default().split(' ');
    let words = words.map(|word| word.strip_prefix('v').unwrap_or(word));
    let rest = words.skip_while(|word| !word.starts_with(|first: char| first.is_ascii_digit()));
    rest.collect::<Vec<_>>().join(" ")
}

/// Returns the profile of a binary that is still in Cargo's output directory.
fn cargo_profile(program: &Path) -> Option<String> {
    let program = program.canonicalize().ok()?;
    let dir = program.parent().filter(|dir| dir.join("deps").is_dir())?;
    let name = dir.file_name()?.to_str()?;
    Some(if name == "debug" { "dev" } else { name }.to_owned())
}

/// Returns whether `program` is known to be linked statically, as in the released packages.
fn is_static(program: &Path) -> bool {
    let section = shell::read(Command::new("readelf").arg("--dynamic").arg(program));
    section.is_ok_and(|section| !section.contains("(NEEDED)"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_has_the_number_and_the_commit() {
        for (output, expected) in [
            ("etcd Version: 3.5.30\nGit SHA: 1\n", "3.5.30"),
            ("hstore-server 0.2.0 (1a2b3c4d)\n", "0.2.0 (1a2b3c4d)"),
            ("other v1.2\n", "1.2"),
        ] {
            assert_eq!(version_number(output), expected);
        }
    }

    #[test]
    fn profile_is_known_only_in_cargo_output_directory() {
        let target = tempfile::tempdir().unwrap();
        let path = |name| target.path().join(name);
        fs::create_dir_all(path("dist/deps")).unwrap();
        fs::write(path("dist/server"), "").unwrap();
        fs::write(path("copy"), "").unwrap();
        std::os::unix::fs::symlink(path("dist/server"), path("link")).unwrap();
        assert_eq!(cargo_profile(&path("link")).as_deref(), Some("dist"));
        assert_eq!(cargo_profile(&path("copy")), None);
    }
}
