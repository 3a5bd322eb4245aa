//! Sets `HSTORE_VERSION` to the package version and the commit that is being built, and
//! `HSTORE_OPT_LEVEL` to the optimization level.
//!
//! The commit comes from `HSTORE_COMMIT`, from `git archive`, or from the checkout. If none of them
//! has it, the version stands alone.
//!
//! A commit that leaves the programs' sources unchanged recompiles nothing. The programs then keep
//! reporting an earlier commit with the same sources.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// `git archive` replaces this placeholder with the commit; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
const COMMIT_CHARS: usize = 8;
/// A build script runs in the directory of its package.
const WORKSPACE_ROOT: &str = "../..";
/// The entries of a package that the programs are built from.
const PACKAGE_SOURCES: [&str; 3] = ["Cargo.toml", "page", "src"];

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

/// Returns the checked-out commit, and asks cargo to run this script again when it is outdated.
fn checkout_commit() -> Option<String> {
    let root = Path::new(WORKSPACE_ROOT);
    // A copy of the sources inside another repository must not report that repository's commit.
    if !root.join(".git").exists() {
        return None;
    }
    let mut sources = vec!["Cargo.toml".to_owned(), "Cargo.lock".to_owned()];
    for package in fs::read_dir(root.join("crates")).ok()?.flatten() {
        let name = package.file_name();
        sources.extend(PACKAGE_SOURCES.map(|it| format!("crates/{}/{it}", name.display())));
    }
    let mut status = vec!["--no-optional-locks", "status", "--porcelain", "--"];
    status.extend(sources.iter().map(String::as_str));
    let watched = if git(&status)?.is_empty() {
        sources
    } else {
        // The commit that will have these sources does not exist yet.
        head_files()?
    };
    // Cargo would treat a missing file, such as a packed branch, as changed in every build.
    for path in watched
        .iter()
        .map(|it| root.join(it))
        .filter(|it| it.exists())
    {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    git(&["rev-parse", "HEAD"])
}

/// Returns the files that change with every commit or checkout.
fn head_files() -> Option<Vec<String>> {
    let branch = git(&["symbolic-ref", "HEAD"]);
    let names = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    names
        .map(|name| git(&["rev-parse", "--git-path", name]))
        .collect()
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(WORKSPACE_ROOT).args(arguments);
    let output = command.output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
