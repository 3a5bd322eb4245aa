//! The files of the tarball, laid out like an installation prefix such as `/usr/local`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::target::Target;
use super::{PROGRAMS, notices, write_file};
use crate::shell;

pub(super) const UNIT: &str = "lib/systemd/system/hstore.service";
pub(super) const SETTINGS: &str = "share/doc/hstore/hstore.env";
/// Not below `share/doc`, which minimal installations omit.
pub(super) const LICENSES: &str = "share/licenses/hstore";
pub(super) const MAN_PAGES: &str = "share/man/man1";

/// Strips the programs in `binaries` into `prefix`, and adds everything that accompanies them.
pub(super) fn write(target: Target<'_>, binaries: &Path, prefix: &Path) -> Result<()> {
    fs::create_dir_all(prefix.join("bin"))?;
    for name in PROGRAMS {
        let program = prefix.join("bin").join(name);
        let source = binaries.join(name);
        target.check_linkage(&source)?;
        shell::run(
            Command::new(target.tool("strip"))
                .arg("-o")
                .arg(&program)
                .arg(source),
        )?;
        shell::read(
            target
                .command(&program)
                .arg("man")
                .args((name == "hstore-cli").then_some("--dir"))
                .arg(prefix.join(MAN_PAGES)),
        )?;
        for (kind, path) in [
            ("bash", format!("bash-completion/completions/{name}")),
            ("fish", format!("fish/vendor_completions.d/{name}.fish")),
            ("zsh", format!("zsh/site-functions/_{name}")),
        ] {
            let script = shell::read(target.command(&program).args(["completion", kind]))?;
            write_file(&prefix.join("share").join(path), script)?;
        }
    }
    for (source, path) in [
        ("packaging/hstore.service", UNIT),
        ("packaging/hstore.env", SETTINGS),
        (
            "packaging/helm/files/alerts.yaml",
            "share/hstore/alerts.yaml",
        ),
        (
            "packaging/helm/files/dashboard.json",
            "share/hstore/dashboard.json",
        ),
    ] {
        write_file(&prefix.join(path), fs::read(shell::root().join(source))?)?;
    }
    notices::write(target, &prefix.join(LICENSES))
}
