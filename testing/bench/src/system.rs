//! The benchmarked systems.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};
use tokio::time::timeout;

use super::custom::CustomServer;
use super::generator::{Load, LoadResult, REQUEST_TIMEOUT, Servers};
use super::layout::Layout;
use super::operation::Dataset;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    /// The etcd installed by `.ci/install-tools`.
    Etcd,
    /// An optimized build of hstore.
    Hstore,
    /// Debian's Redis, syncing before every response.
    Redis,
    /// The key-value store of HashiCorp's Consul.
    Consul,
    /// An etcd-compatible server passed with `--rival`.
    Custom(&'static CustomServer),
}

impl System {
    /// The built-in systems, in measurement order.
    pub(super) const ALL: [System; 4] =
        [System::Etcd, System::Hstore, System::Redis, System::Consul];

    /// Redis runs only as a single node, and only etcd and hstore run with delayed links.
    pub(super) fn supports(self, layout: Layout) -> bool {
        (self != System::Redis || layout.nodes == 1) && (self.is_required() || !layout.is_delayed)
    }

    /// Returns whether a failure of this system fails the benchmark.
    pub(super) fn is_required(self) -> bool {
        matches!(self, System::Etcd | System::Hstore)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            System::Etcd => "etcd",
            System::Hstore => "hstore",
            System::Redis => "redis",
            System::Consul => "consul",
            System::Custom(server) => server.name.as_str(),
        }
    }

    pub(super) fn program(self, binaries: &Path) -> PathBuf {
        match self {
            System::Etcd => binaries.join("etcd"),
            System::Hstore => binaries.join("hstore-server"),
            System::Redis => PathBuf::from("redis-server"),
            System::Consul => PathBuf::from("consul"),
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
            .with_context(|| {
                format!("cannot start {path} (Debian has redis-server, conda-forge has consul)")
            })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let line = text.lines().next().unwrap_or_default();
        let number = match line.split_once(" v=") {
            Some((_, rest)) => rest.split(' ').next().unwrap_or_default(),
            None => line.rsplit(' ').next().unwrap_or_default(),
        };
        let number = number.trim_start_matches('v');
        let mut version = format!("{} {number}", self.name());
        if self == System::Hstore {
            let profile = cargo_profile(&program).unwrap_or_else(|| "unknown".to_owned());
            write!(version, " (Cargo profile: {profile})")?;
        }
        Ok(version)
    }

    /// Writes every key once.
    pub(super) async fn fill(self, servers: &Servers, dataset: Dataset) -> Result<()> {
        match self {
            System::Redis => super::redis::fill(servers, dataset).await,
            System::Consul => super::consul::fill(servers, dataset).await,
            System::Etcd | System::Hstore | System::Custom(_) => servers.load(dataset).await,
        }
    }

    /// Runs a load to completion.
    pub(super) async fn drive(self, servers: &Servers, load: Load) -> Result<LoadResult> {
        match self {
            System::Redis => super::redis::drive(servers, load).await,
            System::Consul => super::consul::drive(servers, load).await,
            System::Etcd | System::Hstore | System::Custom(_) => servers.drive(load).await,
        }
    }
}

/// Returns the profile of a binary that is still in Cargo's output directory.
fn cargo_profile(program: &Path) -> Option<String> {
    let program = program.canonicalize().ok()?;
    let dir = program.parent().filter(|dir| dir.join("deps").is_dir())?;
    let name = dir.file_name()?.to_str()?;
    Some(if name == "debug" { "dev" } else { name }.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
