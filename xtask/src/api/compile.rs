//! Type-checks a generated program against the libraries of this tree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::program::Check;
use crate::metadata::Target;
use crate::shell;

/// Maps the name of each crate that a program may use to its metadata file.
pub(super) struct Libraries(pub(super) BTreeMap<String, PathBuf>);

/// Cargo's message about a compiled target.
#[derive(serde::Deserialize)]
struct Artifact {
    package_id: String,
    target: Target,
    profile: Profile,
    filenames: Vec<PathBuf>,
}

#[derive(serde::Deserialize)]
struct Profile {
    test: bool,
}

impl Libraries {
    /// Finds the workspace's libraries and their direct dependencies, by running clippy.
    pub(super) fn of_workspace(clippy_arguments: &[String]) -> Result<Libraries> {
        let messages = shell::cargo()
            .args(["clippy", "--workspace", "--all-targets", "--locked"])
            .args(["--message-format=json-render-diagnostics"])
            .args(clippy_arguments)
            .stderr(Stdio::inherit())
            .output()?;
        ensure!(messages.status.success(), "clippy failed; see above");
        let direct = direct_dependencies()?;
        let mut libraries = BTreeMap::new();
        for line in String::from_utf8(messages.stdout)?.lines() {
            let Ok(artifact) = serde_json::from_str::<Artifact>(line) else {
                continue;
            };
            let (id, target) = (&artifact.package_id, artifact.target);
            let is_usable = id.starts_with("path+")
                || id.rsplit_once('#').is_some_and(|id| direct.contains(id.1));
            if !is_usable || !target.is_library() || artifact.profile.test {
                continue;
            }
            // A library that is also a build dependency has a second copy, which comes with code.
            if let [file] = &artifact.filenames[..] {
                libraries.insert(target.name, file.clone());
            }
        }
        Ok(Libraries(libraries))
    }

    /// Writes the checks to `file`, one per line, and returns the compiler's errors.
    pub(super) fn compile(&self, checks: &[Check], file: &Path) -> Result<Vec<String>> {
        let mut program = String::new();
        for Check { item, code } in checks {
            writeln!(program, "const _: () = {{ {code} }}; // {item}")?;
        }
        let dir = file.parent().context("the program has no directory")?;
        fs::create_dir_all(dir)?;
        fs::write(file, program)?;

        let mut rustc = rustc();
        rustc.arg("--out-dir").arg(dir).arg(file);
        rustc.args(["--crate-name=program", "--error-format=short"]);
        for (name, path) in &self.0 {
            rustc.arg(format!("--extern={name}={}", path.display()));
        }
        let dirs: BTreeSet<_> = self.0.values().filter_map(|path| path.parent()).collect();
        for dir in dirs {
            rustc.arg(format!("-Ldependency={}", dir.display()));
        }
        let output = rustc.output().context("cannot start rustc")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let prefix = format!("{}:", file.display());
        let describe = |line: &str| {
            let (number, rest) = line.strip_prefix(&prefix)?.split_once(':')?;
            let check = checks.get(number.parse::<usize>().ok()?.checked_sub(1)?)?;
            Some(format!("{}: {}", check.item, rest.split_once(": ")?.1))
        };
        let mut errors: Vec<_> = stderr.lines().filter_map(describe).collect();
        errors.dedup();
        ensure!(
            output.status.success() || !errors.is_empty(),
            "rustc failed:\n{stderr}"
        );
        Ok(errors)
    }
}

/// Returns a command that type-checks a library.
pub(super) fn rustc() -> Command {
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.current_dir(shell::root());
    rustc.args(["--edition=2024", "--crate-type=lib", "--emit=metadata"]);
    rustc.arg("--cap-lints=allow");
    rustc
}

/// Returns the dependencies of workspace crates as `NAME@VERSION`. Indirect dependencies may have
/// the same names.
fn direct_dependencies() -> Result<BTreeSet<String>> {
    let arguments = "tree --locked --workspace --edges=normal --depth=1 --no-dedupe --prefix=none";
    let tree = shell::read(shell::cargo().args(arguments.split(' ')))?;
    let packages = tree.lines().filter_map(|line| {
        let (name, rest) = line.split_once(" v")?;
        Some(format!("{name}@{}", rest.split(' ').next()?))
    });
    Ok(packages.collect())
}
