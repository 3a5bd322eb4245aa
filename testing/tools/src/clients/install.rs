//! Installs the pinned versions of third-party clients in the target directory.
//!
//! Invariant: an installation records its manifest and is redone when the manifest changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use hstore_harness::shell;

/// Creates a virtual environment with the packages in `manifest` and returns its interpreter.
pub(crate) fn python(manifest: &Path, dir: &Path) -> Result<PathBuf> {
    if !shell::succeeds("python3", &["-c", "import ensurepip"]) {
        bail!("python3 with venv is required");
    }
    let python = dir.join("bin/python");
    install(manifest, dir, |dir| {
        shell::run(
            Command::new("python3")
                .args(["-m", "venv", "--clear"])
                .arg(dir),
        )?;
        let mut pip = Command::new(&python);
        pip.args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
        ]);
        shell::run(pip.arg("--requirement").arg(manifest))
    })?;
    Ok(python)
}

/// Installs the Node.js clients and returns the `node_modules` directory.
pub(super) fn node(sources: &Path, target: &Path) -> Result<PathBuf> {
    let dir = target.join("clients/node");
    npm_install(&sources.join("package.json"), &dir)?;
    Ok(dir.join("node_modules"))
}

/// Installs the npm packages in `manifest` into `dir`.
pub(crate) fn npm_install(manifest: &Path, dir: &Path) -> Result<()> {
    if !shell::succeeds("node", &["--version"]) || !shell::succeeds("npm", &["--version"]) {
        bail!("node and npm are required");
    }
    install(manifest, dir, |dir| {
        fs::copy(manifest, dir.join("package.json"))?;
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-audit", "--no-fund", "--ignore-scripts"]);
        shell::run(npm.args(["--loglevel", "error"]).current_dir(dir))
    })
}

/// Builds the `etcd-client` test program with its own lockfile, in the shared target directory.
pub(super) fn rust(sources: &Path, target: &Path) -> Result<PathBuf> {
    // The crate generates its protobuf types at build time.
    if !shell::succeeds("protoc", &["--version"]) {
        bail!("protoc is required (packages protobuf-compiler and libprotobuf-dev)");
    }
    let mut build = shell::cargo();
    build
        .args(["build", "--quiet", "--locked"])
        .env("CARGO_TARGET_DIR", target)
        .current_dir(sources);
    shell::run(&mut build)?;
    Ok(target.join("debug/etcd-client-checks"))
}

/// Runs `setup` unless `dir` was already installed from the same manifest.
fn install(manifest: &Path, dir: &Path, setup: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let contents = fs::read(manifest)?;
    let stamp = dir.join("made-from");
    if fs::read(&stamp).is_ok_and(|installed| installed == contents) {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    setup(dir)?;
    fs::write(&stamp, contents)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reinstalls_after_failure_or_manifest_change() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = dir.path().join("list");
        let destination = dir.path().join("into");
        let mut installed = 0;
        let mut setup = |outcome: Result<()>| {
            let mut ran = false;
            let result = install(&manifest, &destination, |_| {
                ran = true;
                outcome
            });
            installed += u32::from(ran);
            (result.is_ok(), installed)
        };
        fs::write(&manifest, "1").unwrap();
        assert_eq!(setup(Err(anyhow::anyhow!("no network"))), (false, 1));
        assert_eq!(setup(Ok(())), (true, 2));
        assert_eq!(setup(Ok(())), (true, 2));
        fs::write(&manifest, "2").unwrap();
        assert_eq!(setup(Ok(())), (true, 3));
    }
}
