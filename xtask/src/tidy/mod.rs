//! `cargo xtask tidy`: repository rules that the compiler cannot check.
//!
//! Each rule is a pure function that returns violations, so it can be tested without a source tree.
//! This module only reads the files and prints the results.
//!
//! Invariants:
//! - No file is modified.
//! - Each violation names its location, the rule and the remedy.

mod imports;
mod injected_bugs;
mod layering;
mod links;
mod modules;
mod sources;

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, bail};

use crate::shell;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The file or crate.
    pub(crate) location: String,
    /// The problem and its remedy.
    pub(crate) message: String,
}

impl Violation {
    fn new(location: impl Into<String>, message: impl Into<String>) -> Violation {
        Violation {
            location: location.into(),
            message: message.into(),
        }
    }
}

/// Checks the tree and prints every violation.
pub(crate) fn run() -> Result<()> {
    let violations = check()?;
    for violation in &violations {
        println!("{}: {}", violation.location, violation.message);
    }
    match violations.len() {
        0 => {
            println!("tidy: no violations");
            Ok(())
        }
        n => bail!("tidy: {n} violations; see above"),
    }
}

fn check() -> Result<Vec<Violation>> {
    let root = shell::root();
    let metadata = crate::metadata::metadata()?;
    let mut violations = layering::check(&layering::graph(&metadata));
    violations.extend(injected_bugs::check(&metadata));
    let files = shell::read(std::process::Command::new("git").current_dir(&root).args([
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
    ]))?;
    let mut texts = BTreeMap::new();
    for name in files.lines() {
        let path = root.join(name);
        let Ok(bytes) = fs::read(&path) else {
            // The file is tracked by git but deleted from the working tree.
            continue;
        };
        // A binary file has no text to check, but can be the target of a link.
        let text = String::from_utf8(bytes).unwrap_or_default();
        violations.extend(sources::check(name, &text));
        texts.insert(name, text);
    }
    violations.extend(links::check(&texts));
    violations.extend(modules::check(&texts));
    Ok(violations)
}
