//! Sets `HSTORE_VERSION` to the package version and the commit that is being built, and
//! `HSTORE_OPT_LEVEL` to the optimization level.
//!
//! The commit comes from `HSTORE_COMMIT`, from `git archive`, or from the checkout. If none of them
//! has it, the version stands alone.
#![allow(clippy::disallowed_methods, reason = "a build script runs git")]

use std::env;
use std::path::Path;
use std::process::Command;

/// `git archive` replaces this placeholder with the commit; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
const COMMIT_CHARS: usize = 8;
/// A build script runs in the directory of its package.
const WORKSPACE_ROOT: &str = "../..";

fn main() {
    let level = env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=HSTORE_OPT_LEVEL={level}");
    println!("cargo::rerun-if-env-changed=HSTORE_COMMIT");
    let commit = env::var("HSTORE_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty())
        .or_else(|| (!ARCHIVED_COMMIT.starts_with('$')).then(|| ARCHIVED_COMMIT.to_owned()))
        .or_else(checkout_commit);
    let version = env!("CARGO_PKG_VERSION");
    match commit {
        Some(commit) => {
            assert!(
                commit.bytes().all(|byte| byte.is_ascii_hexdigit()),
                "HSTORE_COMMIT is {commit:?}; set it to the output of `git rev-parse HEAD`"
            );
            println!("cargo::rustc-env=HSTORE_VERSION={version} ({commit:.COMMIT_CHARS$})");
        }
        None => println!("cargo::rustc-env=HSTORE_VERSION={version}"),
    }
}

/// Returns the checked-out commit, and asks cargo to run this script again when it changes.
fn checkout_commit() -> Option<String> {
    let root = Path::new(WORKSPACE_ROOT);
    // A copy of the sources inside another repository must not report that repository's commit.
    if !root.join(".git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = root.join(git(&["rev-parse", "--git-path", name])?);
        // Cargo would treat a missing file, such as a packed branch, as changed in every build.
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(WORKSPACE_ROOT).args(arguments);
    let output = command.output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
