//! Locates the binaries under test and the programs that `.ci/install-tools` installs.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::{Result, ensure};

use crate::shell;

/// Returns the path of `program` from the given tool package.
///
/// There is no fallback to `PATH`: an older version found there would silently change results.
pub fn find(package: &str, program: &str) -> Result<PathBuf> {
    let path = shell::target()?.join(format!("tools/{package}/bin/{program}"));
    ensure!(
        path.is_file(),
        "{} is missing; run `.ci/install-tools {package}` or link your own copy there",
        path.display()
    );
    Ok(path)
}

/// Returns the path of an up-to-date `hstore-server` or `hstore-cli` in the calling test's profile.
///
/// Cargo does not rebuild another package's binaries for a test, so the first call does, unless
/// `cargo xtask test` already has.
pub fn under_test(program: &str) -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let test = std::env::current_exe().expect("the test has a path");
        let dir = test
            .ancestors()
            .nth(2)
            .expect("tests run from PROFILE/deps");
        let built = match &*dir.file_name().unwrap_or_default().to_string_lossy() {
            "debug" => shell::build_programs("dev"),
            profile => shell::build_programs(profile),
        };
        built.expect("cannot build the binaries under test")
    });
    DIR.join(program)
}

/// Reports a skipped case. In CI, where every tool must be present, it fails the test.
///
/// Test runners hide the output of passing tests, so the case is also appended to the file named by
/// `HSTORE_NOT_RUN`, from which `cargo xtask test` counts the test as not run. Call this on the
/// test's own thread, whose name identifies the test.
pub fn skip(case: &str, reason: &str) {
    assert!(
        std::env::var_os("CI").is_none(),
        "cannot run `{case}` in CI: {reason}; run .ci/install-tools, and run the tests as root"
    );
    eprintln!("not run: {case}: {reason}");
    let Some(path) = std::env::var_os("HSTORE_NOT_RUN") else {
        return;
    };
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .expect("the skip log is writable");
    let binary = std::env::args().next().unwrap_or_default();
    let thread = std::thread::current();
    let test = thread.name().unwrap_or(case);
    let mut reason = reason.trim().replace('\n', " ");
    if case != test {
        reason = format!("{case}: {reason}");
    }
    // A single write keeps the lines of concurrent tests apart.
    file.write_all(format!("{binary}\t{test}\t{reason}\n").as_bytes())
        .expect("the skip log is writable");
}
