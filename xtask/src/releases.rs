//! The list of releases, and access to their sources.
//!
//! The upgrade test starts from the latest release. The tests of released data cover all of them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::shell;

/// Every release, oldest first.
pub const RELEASES: &[Release] = &[
    Release {
        name: "7bff71c",
        commit: "7bff71cc3b90dd2cac798ffc1e26537285dde5ef",
        version: "0.1.0",
        cluster_version: 1,
    },
    Release {
        name: "cae7361a",
        commit: "cae7361ac7ccc18ceb2fc4c293f4efd13852747b",
        version: "0.1.0",
        cluster_version: 2,
    },
    Release {
        name: "c0fab928",
        commit: "c0fab9284eee5a80e9f71527e4abfb8ee3c01944",
        version: "0.2.0",
        cluster_version: 3,
    },
    Release {
        name: "93ac19b9",
        commit: "93ac19b988d76a592485bbbdc99b95c55c4f82b3",
        version: "0.3.0",
        cluster_version: 4,
    },
    Release {
        name: "861a12ab",
        commit: "861a12abad282cfe13dd60ff8122304ee4ca1857",
        version: "0.4.0",
        cluster_version: 5,
    },
    Release {
        name: "61bad79a",
        commit: "61bad79a045aa35139f045ec43c45dd4f5dd39dc",
        version: "0.5.0",
        cluster_version: 6,
    },
];

/// A released version of hstore.
#[derive(Debug)]
pub struct Release {
    /// The tag, or the abbreviated commit of a release without one.
    pub name: &'static str,
    /// The full hash of the commit.
    pub commit: &'static str,
    /// The version that its programs report.
    pub version: &'static str,
    /// The highest cluster version that it supports.
    pub cluster_version: u64,
}

impl Release {
    /// Returns the newest release.
    pub fn latest() -> &'static Release {
        RELEASES.last().expect("the list is not empty")
    }

    /// Extracts the sources from the git history into the existing directory `dir`.
    pub fn export(&self, dir: &Path) -> Result<()> {
        self.require_in(&shell::root())?;
        let archive = tempfile::NamedTempFile::new()?;
        let mut git = Command::new("git");
        git.current_dir(shell::root());
        git.args(["archive", self.commit, "--output"]);
        shell::run(git.arg(archive.path()))?;
        let mut tar = Command::new("tar");
        tar.current_dir(dir).args(["--no-same-owner", "-xf"]);
        shell::run(tar.arg(archive.path()))
    }

    /// Fails with a remedy unless the repository in `root` has the release's commit.
    fn require_in(&self, root: &Path) -> Result<()> {
        let name = self.name;
        ensure!(
            root.join(".git").exists(),
            "the sources of release {name} come from the git history, which a source archive \
             lacks; run this task in a full clone"
        );
        let mut git = Command::new("git");
        git.current_dir(root).args(["cat-file", "-e", self.commit]);
        shell::read(&mut git).map(drop).with_context(|| {
            format!(
                "this clone lacks the commit of release {name}; if it is shallow, run \
                 `git fetch --unshallow`"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise `doctor` could not recognize a cluster that is being upgraded.
    #[test]
    fn this_tree_has_an_unreleased_version() {
        for release in RELEASES {
            assert_ne!(release.version, env!("CARGO_PKG_VERSION"));
        }
    }

    #[test]
    fn missing_history_is_reported_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let error = || Release::latest().require_in(dir.path()).unwrap_err();
        assert!(error().to_string().contains("in a full clone"));
        shell::read(Command::new("git").arg("init").arg(dir.path())).unwrap();
        assert!(error().to_string().contains("git fetch --unshallow"));
    }
}
