//! Locates the external programs that `.ci/install-tools` installs.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::shell;

/// Returns the path of `program` from the given tool package.
///
/// There is no fallback to `PATH`: an older version found there would silently change results.
pub(crate) fn find(package: &str, program: &str) -> Result<PathBuf> {
    let path = shell::target()?.join(format!("tools/{package}/bin/{program}"));
    ensure!(
        path.is_file(),
        "{} is missing; run `.ci/install-tools {package}` or link your own copy there",
        path.display()
    );
    Ok(path)
}
