//! The benchmarked systems.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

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

    /// Returns whether a failure of this system fails the benchmark.
    pub(super) fn is_required(self) -> bool {
        matches!(self, System::Etcd | System::Hstore)
    }

    /// Prints and ignores the error of an optional system. Errors of required systems are returned.
    pub(super) fn tolerate<T>(self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if !self.is_required() => {
                println!("not measured: {error:#}");
                Ok(None)
            }
            result => result.map(Some),
        }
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
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A server that implements the etcd API and accepts etcd's flags.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CustomServer {
    pub(super) name: String,
    pub(super) path: PathBuf,
}

impl CustomServer {
    /// Parses `NAME=PATH`. The value is leaked so that result keys can refer to it and stay `Copy`.
    pub(super) fn parse(text: &str) -> Result<&'static CustomServer> {
        let (name, path) = text
            .split_once('=')
            .filter(|(name, path)| !name.is_empty() && !path.is_empty())
            .context("expected NAME=PATH, such as `rusd=target/release/rusd`")?;
        ensure!(
            System::ALL.iter().all(|system| system.name() != name),
            "{name} is a built-in system; choose another name"
        );
        // A bare file name would be looked up in `PATH`.
        let path = std::path::absolute(path)?;
        ensure!(
            path.is_file(),
            "{} is not a file; pass the path of the server binary",
            path.display()
        );
        let name = name.to_owned();
        let server: &'static CustomServer = Box::leak(Box::new(CustomServer { name, path }));
        Ok(server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_name_and_existing_file() {
        // Tests run in the crate directory.
        let server = CustomServer::parse("rusd=Cargo.toml").unwrap();
        assert_eq!(server.name, "rusd");
        assert!(server.path.is_absolute());
        for invalid in ["", "rusd", "=Cargo.toml", "rusd=", "rusd=src", "rusd=none"] {
            CustomServer::parse(invalid).unwrap_err();
        }
    }

    #[test]
    fn rejects_built_in_names() {
        for name in ["etcd", "hstore"] {
            CustomServer::parse(&format!("{name}=Cargo.toml")).unwrap_err();
        }
    }
}
