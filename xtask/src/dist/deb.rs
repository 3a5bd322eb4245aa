//! Rearranges the files of the tarball into a Debian package.
//!
//! Invariant: no maintainer script starts, enables or restarts the service, or deletes its data.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::target::Target;
use super::{PROGRAMS, VERSION, notices, tree, write_file};
use crate::shell;

const CONFFILE: &str = "etc/hstore/hstore.env";

/// Builds the package in `output` and returns its path. Moves the files out of `prefix`.
pub(super) fn build(
    target: Target<'_>,
    prefix: &Path,
    output: &Path,
    compression: &[&str],
) -> Result<PathBuf> {
    let root = prefix.with_file_name("deb");
    let usr = root.join("usr");
    fs::create_dir_all(root.join("etc/hstore"))?;
    fs::rename(prefix, &usr)?;
    fs::rename(usr.join(tree::SETTINGS), root.join(CONFFILE))?;
    // Debian requires the package's own license at this path.
    fs::copy(
        usr.join(tree::LICENSES).join(notices::OWN),
        usr.join("share/doc/hstore/copyright"),
    )?;
    // Debian's zsh searches `site-functions` only below /usr/local.
    let zsh = usr.join("share/zsh");
    fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
    shell::run(
        Command::new("gzip")
            .args(["-9", "--no-name", "--recursive"])
            .arg(usr.join(tree::MAN_PAGES)),
    )?;

    let architecture = &target.debian_name()?;
    let depends = if target.is_static {
        String::new()
    } else {
        format!("Depends: {}\n", dependencies(&usr)?)
    };
    let usage = shell::read(
        Command::new("du")
            .args(["-sk", "--apparent-size"])
            .arg(&root),
    )?;
    let sources = shell::root().join("packaging/debian");
    let control = fs::read_to_string(sources.join("control"))?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@SIZE@", usage.split('\t').next().unwrap_or_default())
        .replace("Depends: @DEPENDS@\n", &depends);
    let metadata = root.join("DEBIAN");
    write_file(&metadata.join("control"), control)?;
    write_file(&metadata.join("conffiles"), format!("/{CONFFILE}\n"))?;
    for script in ["postinst", "prerm", "postrm"] {
        fs::copy(sources.join(script), metadata.join(script))?;
    }
    // The modes must not depend on the builder's umask. The settings may hold a join token.
    shell::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&root))?;
    fs::set_permissions(root.join(CONFFILE), fs::Permissions::from_mode(0o600))?;

    let package = path(target, output)?;
    shell::read(
        Command::new("dpkg-deb")
            .arg("--root-owner-group")
            .args(compression)
            .arg("--build")
            .args([&root, &package]),
    )?;
    Ok(package)
}

pub(super) fn path(target: Target<'_>, output: &Path) -> Result<PathBuf> {
    Ok(output.join(format!("hstore_{VERSION}_{}.deb", target.debian_name()?)))
}

/// Returns the library packages, with minimum versions, that the binaries link to.
fn dependencies(usr: &Path) -> Result<String> {
    // dpkg-shlibdeps runs only in a directory that looks like a source package.
    let source = tempfile::tempdir()?;
    write_file(&source.path().join("debian/control"), "")?;
    let text = shell::read(
        Command::new("dpkg-shlibdeps")
            .current_dir(source.path())
            .arg("-O")
            .args(PROGRAMS.map(|name| usr.join("bin").join(name))),
    )
    .context("cannot determine the package's dependencies; install dpkg-dev")?;
    let list = text.trim().strip_prefix("shlibs:Depends=");
    Ok(list.context("dpkg-shlibdeps found no library")?.to_owned())
}
