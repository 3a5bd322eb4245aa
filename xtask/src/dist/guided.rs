//! Profile-guided optimization: trains instrumented programs, and returns the flags that use the result.
//!
//! Invariant: both builds have the same Cargo profile and packages. Otherwise the functions would
//! have other symbols, and the compiler would silently find no counts for them.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::shell;

/// The `libc` crate refers to these by a version, which a static C library lacks. Only unused code
/// calls them, but instrumentation keeps that code from being discarded.
const VERSIONED: [&str; 5] = [
    "cfgetispeed",
    "cfgetospeed",
    "cfsetispeed",
    "cfsetospeed",
    "cfsetspeed",
];

const GLIBC_VERSION: &str = if cfg!(target_arch = "x86_64") {
    "2.2.5"
} else {
    "2.17"
};

/// Returns the option of cargo that adds a flag of rustc.
fn with_flag(name: &str, value: impl Display) -> String {
    let flag = serde_json::Value::from(format!("-C{name}={value}"));
    format!("--config=target.'cfg(all())'.rustflags=[{flag}]")
}

/// Trains the programs of `build`, which it puts in `programs` below its target directory. Returns
/// the option that optimizes the same build.
pub(super) fn train(mut build: Command, programs: &Path) -> Result<String> {
    let target = shell::target()?;
    let merger = target.join("tools/llvm/bin/llvm-profdata");
    ensure!(
        merger.exists(),
        "{} is missing; run `.ci/install-tools llvm etcd`",
        merger.display()
    );
    let dir = target.join("training");
    let counts = dir.join("counts");
    build.arg(with_flag("profile-generate", counts.display()));
    for name in VERSIONED {
        let alias = format!(r#"-Wl,--defsym="{name}@GLIBC_{GLIBC_VERSION}"={name}"#);
        build.arg(with_flag("link-arg", alias));
    }
    shell::run(build.arg("--target-dir").arg(&dir))?;
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    let mut load = Command::new(shell::build("dev", &["hstore-bench"])?.join("hstore-bench"));
    load.args(["bench", "training", "--built", "--server"]);
    shell::run(load.arg(dir.join(programs).join("hstore-server")))?;
    let profile = dir.join("merged.profdata");
    let mut merge = Command::new(merger);
    shell::run(merge.args(["merge", "--output"]).arg(&profile).arg(counts))?;
    Ok(with_flag("profile-use", profile.display()))
}
