//! Builds the programs of a release from the git history, without optimization or debug info.
//!
//! Cargo reuses a compiled dependency only if its version, its features and those of everything
//! below it are equal. The release is therefore built as one more package in a copy of this
//! workspace, where only its own crates and its Raft library remain to be compiled.
//!
//! Invariants:
//! - A release keeps its own versions of the Raft and format libraries.
//! - The build replaces none of this tree's crates or binaries.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use hstore_harness::shell;
use xtask::releases::Release;

/// The libraries that determine stored and peer bytes. A release with other versions of them is
/// built from scratch.
const FORMAT_LIBRARIES: [&str; 4] = ["crc32c", "lz4_flex", "prost", "sled"];

/// The libraries whose versions the workspace copy takes from the release. Cargo allows only one
/// version of each, and this tree's crates are resolved there but never compiled.
const RAFT_LIBRARIES: [&str; 5] = [
    "openraft",
    "openraft-macros",
    "openraft-rt",
    "openraft-rt-tokio",
    "quorum-set",
];

const MANIFEST: &str = r#"
[package]
name = "released-server"
edition = "2024"

[dependencies]
hstore-cli.path = "../../source/crates/hstore-cli"
hstore-server = { path = "../../source/crates/hstore-server", default-features = false }
tokio.workspace = true
"#;

const SERVER_MAIN: &str = "fn main() -> std::process::ExitCode { hstore_server::main() }";

const CLI_MAIN: &str = r#"
#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    hstore_cli::main_with(std::env::args_os().collect()).await
}
"#;

/// Returns the server of `release`, with `hstore-cli` beside it. They are built on first use.
pub(crate) fn server(release: &Release) -> Result<PathBuf> {
    let target = shell::target()?;
    let dir = target.join("released").join(release.commit);
    let server = dir.join("hstore-server");
    let cli = dir.join("hstore-cli");
    if server.is_file() && cli.is_file() {
        return Ok(server);
    }
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    let source = dir.join("source");
    let workspace = dir.join("workspace");
    fs::create_dir_all(&source)?;
    release
        .export(&source)
        .context("cannot build the old server; --old-server takes an existing one")?;

    let mut build = shell::cargo();
    let is_shared =
        versions(&source, &FORMAT_LIBRARIES)? == versions(&shell::root(), &FORMAT_LIBRARIES)?;
    let binaries = if is_shared {
        write_workspace(&workspace, &source)?;
        // Requesting any test adds the features of all dev-dependencies, as in `shell::build`.
        build.args(["build", "--workspace", "--test=features"]);
        build.args(["--config", r#"profile.dev.package."*".incremental=false"#]);
        build
            .arg("--manifest-path")
            .arg(workspace.join("Cargo.toml"));
        // Intermediate artifacts go to the build directory, and binaries to the target directory.
        build.env("CARGO_BUILD_BUILD_DIR", &target);
        ["released-server", "released-cli"]
    } else {
        build.args(["build", "--locked"]);
        build.arg("--manifest-path").arg(source.join("Cargo.toml"));
        build.env("CARGO_INCREMENTAL", "0");
        build.env("CARGO_PROFILE_DEV_DEBUG", "false");
        ["hstore-server", "hstore-cli"]
    };
    build.env("CARGO_TARGET_DIR", dir.join("target"));
    shell::run(build.args(binaries.map(|name| format!("--bin={name}"))))?;
    ensure!(
        !is_shared || versions(&workspace, &RAFT_LIBRARIES)? == versions(&source, &RAFT_LIBRARIES)?,
        "cargo replaced the Raft libraries of release {}; --old-server takes an existing server",
        release.name
    );
    for (binary, path) in binaries.iter().zip([&server, &cli]) {
        fs::rename(dir.join("target/debug").join(binary), path)?;
    }
    Ok(server)
}

/// Returns the name and version lines of `libraries` in the lock file of the workspace at `root`.
fn versions(root: &Path, libraries: &[&str]) -> Result<Vec<String>> {
    let lock = fs::read_to_string(root.join("Cargo.lock"))?;
    let packages = lock.split("\n\n").filter(|package| {
        libraries
            .iter()
            .any(|name| package.starts_with(&lock_header(name)))
    });
    Ok(packages
        .map(|package| package.lines().skip(1).take(2).collect())
        .collect())
}

fn lock_header(name: &str) -> String {
    format!("[[package]]\nname = \"{name}\"\n")
}

/// Returns this tree's `file`, with the release's entries for the `RAFT_LIBRARIES`. A library's
/// entry is the first that starts with its `header`.
fn with_released_raft(
    source: &Path,
    file: &str,
    separator: &str,
    header: fn(&str) -> String,
) -> Result<String> {
    let current = fs::read_to_string(shell::root().join(file))?;
    let released = fs::read_to_string(source.join(file))?;
    let mut entries: Vec<_> = current.split(separator).collect();
    for header in RAFT_LIBRARIES.map(header) {
        if let Some(entry) = entries.iter_mut().find(|it| it.starts_with(&header))
            && let Some(old) = released.split(separator).find(|it| it.starts_with(&header))
        {
            *entry = old;
        }
    }
    Ok(entries.join(separator))
}

/// Links this tree's packages into `workspace`, and adds one that runs the released programs.
fn write_workspace(workspace: &Path, source: &Path) -> Result<()> {
    let root = shell::root();
    let package = workspace.join("released-server");
    for directory in ["src/bin", "tests"] {
        fs::create_dir_all(package.join(directory))?;
    }
    fs::write(package.join("Cargo.toml"), MANIFEST)?;
    fs::write(package.join("tests/features.rs"), "")?;
    fs::write(package.join("src/main.rs"), SERVER_MAIN)?;
    fs::write(package.join("src/bin/released-cli.rs"), CLI_MAIN)?;
    for directory in ["crates", "testing", "xtask"] {
        symlink(root.join(directory), workspace.join(directory))?;
    }
    let lock = with_released_raft(source, "Cargo.lock", "\n\n", lock_header)?;
    fs::write(workspace.join("Cargo.lock"), lock)?;
    let manifest = with_released_raft(source, "Cargo.toml", "\n", |name| format!("{name} = "))?;
    let manifest = manifest.replace("\nmembers = [", "\nmembers = [\"released-server\", ");
    Ok(fs::write(workspace.join("Cargo.toml"), manifest)?)
}

#[test]
fn lock_file_has_every_listed_library() {
    for libraries in [&FORMAT_LIBRARIES[..], &RAFT_LIBRARIES] {
        let versions = versions(&shell::root(), libraries).unwrap();
        assert_eq!(versions.len(), libraries.len(), "{versions:?}");
        assert!(versions.iter().all(|lines| lines.contains("version = ")));
    }
}
