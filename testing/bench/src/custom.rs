//! Additional etcd-compatible servers passed with `--rival`.
//!
//! Parsing checks that the binary exists and that the name differs from all built-in systems.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::system::System;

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
