//! The output of `cargo metadata`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::shell::{cargo, read, root};

/// Returns the workspace metadata, without resolving dependencies.
pub(crate) fn metadata() -> Result<Metadata> {
    metadata_of(&root())
}

/// Like `metadata`, for the workspace in `dir`.
pub(crate) fn metadata_of(dir: &Path) -> Result<Metadata> {
    let text = read(
        cargo()
            .args(["metadata", "--no-deps", "--format-version", "1"])
            .arg("--manifest-path")
            .arg(dir.join("Cargo.toml")),
    )?;
    serde_json::from_str(&text).context("cannot parse the output of `cargo metadata`")
}

/// Returns the metadata of the workspace and of its dependencies on the platform `triple`.
pub(crate) fn metadata_with_dependencies(triple: &str) -> Result<Metadata> {
    let mut command = cargo();
    command.args(["metadata", "--locked", "--format-version", "1"]);
    let text = read(command.args(["--filter-platform", triple]))?;
    serde_json::from_str(&text).context("cannot parse the output of `cargo metadata`")
}

/// The parts of `cargo metadata` that tasks read.
#[derive(serde::Deserialize)]
pub(crate) struct Metadata {
    pub(crate) packages: Vec<Package>,
    pub(crate) target_directory: String,
}

/// A crate.
#[derive(serde::Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) version: String,
    #[serde(default)]
    pub(crate) authors: Vec<String>,
    pub(crate) repository: Option<String>,
    #[serde(default)]
    pub(crate) manifest_path: PathBuf,
    /// Normal, dev and build dependencies.
    pub(crate) dependencies: Vec<Dependency>,
    /// Maps each feature to the features that it enables.
    #[serde(default)]
    pub(crate) features: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    pub(crate) targets: Vec<Target>,
}

/// A library, binary or test of a package.
#[derive(serde::Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) kind: Vec<String>,
    /// Whether `cargo test` builds it as a test executable.
    #[serde(default)]
    pub(crate) test: bool,
}

impl Target {
    pub(crate) fn is_library(&self) -> bool {
        self.kind.iter().any(|kind| kind == "lib")
    }
}

#[derive(serde::Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    /// `dev`, `build`, or `None` for a normal dependency.
    pub(crate) kind: Option<String>,
    #[serde(default)]
    pub(crate) features: Vec<String>,
}
