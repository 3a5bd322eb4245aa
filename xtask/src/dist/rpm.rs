//! Builds an RPM from the files of the tarball, as `packaging/hstore.spec` describes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::VERSION;
use super::target::Target;
use crate::shell;

/// Builds the package in `output` and returns its path. `payload` is RPM's name of a compression.
pub(super) fn build(
    target: Target<'_>,
    prefix: &Path,
    output: &Path,
    payload: &str,
) -> Result<PathBuf> {
    let scratch = tempfile::tempdir()?;
    let package = path(target, output);
    let license = if target.is_static {
        "Apache-2.0 AND LGPL-2.1-or-later"
    } else {
        "Apache-2.0"
    };
    let definitions = [
        format!("hstore_version {VERSION}"),
        format!("hstore_license {license}"),
        format!("tree {}", prefix.display()),
        format!("_topdir {}", scratch.path().display()),
        format!("_dbpath {}/db", scratch.path().display()),
        format!("_rpmdir {}", output.display()),
        "_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm".to_owned(),
        format!("_binary_payload {payload}"),
        "_buildhost localhost".to_owned(),
    ];
    shell::read(
        Command::new("rpmbuild")
            .args(["-bb", "--target", &format!("{}-linux", target.arch)])
            .args(definitions.iter().flat_map(|it| ["--define", it]))
            .arg(shell::root().join("packaging/hstore.spec")),
    )
    .context("cannot build the RPM; this needs the package rpm")?;
    Ok(package)
}

pub(super) fn path(target: Target<'_>, output: &Path) -> PathBuf {
    output.join(format!("hstore-{VERSION}-1.{}.rpm", target.arch))
}

/// Extracts the files of a package into `dir`.
pub(super) fn unpack(package: &Path, dir: &Path) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut convert = Command::new("rpm2archive");
    convert.arg("-").stdin(File::open(package)?);
    shell::run(convert.stdout(archive.reopen()?))?;
    // Its paths start with `./`, which counts as the top-level directory.
    super::unpack(archive.path(), dir)
}
