//! Builds the server of a release from the git history, without optimization or debug info.
//!
//! Cargo reuses a compiled dependency only if its version, its features and those of everything
//! below it are equal. The release is therefore built as one more package in a copy of this
//! workspace, where only its own crates remain to be compiled.
//!
//! Invariants:
//! - A release keeps its own versions of the libraries that determine stored and peer bytes.
//! - The build replaces none of this tree's crates or binaries.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use hstore_harness::shell;
use xtask::releases::{PROTOBUF_DIR, Release};

/// The libraries that determine stored and peer bytes.
const FORMAT_LIBRARIES: [&str; 5] = ["crc32c", "lz4_flex", "openraft", "prost", "sled"];

const MANIFEST: &str = r#"
[package]
name = "released-server"
edition = "2024"

[dependencies]
hstore-server = { path = "../../source/crates/hstore-server", default-features = false }
"#;

/// Replaces the build script that runs the protobuf compiler.
const COPY_PROTOBUF: &str = r#"
fn main() {
    let output = std::path::PathBuf::from(std::env::var("OUT_DIR").unwrap());
    for file in std::fs::read_dir("generated").unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), output.join(file.file_name())).unwrap();
    }
}
"#;

/// Returns the server of `release`, building it on first use.
pub(crate) fn server(release: &Release) -> Result<PathBuf> {
    let target = shell::target()?;
    let dir = target.join("released").join(release.commit);
    let server = dir.join("hstore-server");
    if server.is_file() {
        return Ok(server);
    }
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    let (source, workspace) = (dir.join("source"), dir.join("workspace"));
    fs::create_dir_all(&source)?;
    release
        .export(&source)
        .context("cannot build the old server; --old-server takes an existing one")?;

    let mut build = shell::cargo();
    let lock = |root: &Path| fs::read_to_string(root.join("Cargo.lock"));
    let binary = if format_versions(&lock(&source)?) == format_versions(&lock(&shell::root())?) {
        skip_protobuf_compiler(&source)?;
        write_workspace(&workspace)?;
        // Requesting any test adds the features of all dev-dependencies, as in `shell::build`.
        build.args(["build", "--workspace", "--test=features"]);
        build.args(["--config", r#"profile.dev.package."*".incremental=false"#]);
        build
            .arg("--manifest-path")
            .arg(workspace.join("Cargo.toml"));
        // Intermediate artifacts go to the build directory, and binaries to the target directory.
        build.env("CARGO_BUILD_BUILD_DIR", &target);
        "released-server"
    } else {
        build.args(["build", "--locked"]);
        build.arg("--manifest-path").arg(source.join("Cargo.toml"));
        build.env("CARGO_INCREMENTAL", "0");
        build.env("CARGO_PROFILE_DEV_DEBUG", "false");
        "hstore-server"
    };
    build.env("CARGO_TARGET_DIR", dir.join("target"));
    shell::run(build.args(["--bin", binary]))?;
    fs::rename(dir.join("target/debug").join(binary), &server)?;
    Ok(server)
}

/// Returns the name and version lines of the `FORMAT_LIBRARIES` in a lock file.
fn format_versions(lock: &str) -> Vec<(&str, &str)> {
    let names = FORMAT_LIBRARIES.map(|name| format!("name = \"{name}\""));
    let pairs = lock.lines().zip(lock.lines().skip(1));
    pairs
        .filter(|(line, _)| names.iter().any(|name| name == line))
        .collect()
}

/// Makes a release that generates its protobuf code use the stored copy.
fn skip_protobuf_compiler(source: &Path) -> Result<()> {
    let generated = source.join(PROTOBUF_DIR);
    if generated.exists() {
        fs::write(generated.with_file_name("build.rs"), COPY_PROTOBUF)?;
        let path = generated.with_file_name("Cargo.toml");
        let manifest = fs::read_to_string(&path)?;
        fs::write(path, manifest.replace("[build-dep", "[dev-dep"))?;
    }
    Ok(())
}

/// Links this tree's packages into `workspace`, and adds one that runs the released server.
fn write_workspace(workspace: &Path) -> Result<()> {
    let (root, package) = (shell::root(), workspace.join("released-server"));
    for directory in ["src", "tests"] {
        fs::create_dir_all(package.join(directory))?;
    }
    fs::write(package.join("Cargo.toml"), MANIFEST)?;
    fs::write(package.join("tests/features.rs"), "")?;
    let main = "fn main() -> std::process::ExitCode { hstore_server::main() }";
    fs::write(package.join("src/main.rs"), main)?;
    for directory in ["crates", "patches", "testing", "xtask"] {
        symlink(root.join(directory), workspace.join(directory))?;
    }
    fs::copy(root.join("Cargo.lock"), workspace.join("Cargo.lock"))?;
    let manifest = fs::read_to_string(root.join("Cargo.toml"))?;
    let manifest = manifest.replace("\nmembers = [", "\nmembers = [\"released-server\", ");
    Ok(fs::write(workspace.join("Cargo.toml"), manifest)?)
}

#[test]
fn lock_file_has_every_format_library() {
    let lock = fs::read_to_string(shell::root().join("Cargo.lock")).unwrap();
    let versions = format_versions(&lock);
    assert_eq!(versions.len(), FORMAT_LIBRARIES.len(), "{versions:?}");
    assert!(versions.iter().all(|(_, line)| line.starts_with("version")));
}
