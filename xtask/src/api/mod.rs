//! `cargo xtask api-check`: compiles programs that use the public API of each release.
//!
//! The programs are generated from the sources of the releases, and type-checked against the
//! library metadata that clippy leaves behind. The compiler therefore decides what is compatible,
//! through any re-export or alias, and no release has to be built.
//!
//! The task also requires new types to be `#[non_exhaustive]`. It ignores new items that are
//! `#[doc(hidden)]`.

mod compile;
mod exhaustive;
mod macros;
mod names;
mod program;
mod rewrite;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use self::compile::Libraries;
use self::names::Api;
use self::source::Source;
use crate::metadata::metadata_of;
use crate::releases::{PROTOBUF_DIR, RELEASES};
use crate::shell;

/// Options of `api-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The further arguments of an earlier `cargo clippy --workspace --all-targets --locked`, whose
    /// results are then reused.
    #[arg(last = true)]
    clippy_arguments: Vec<String>,
}

/// Checks this tree against every release, and prints each problem.
pub(crate) fn run(options: &Options) -> Result<()> {
    let dir = shell::target()?.join("api-check");
    let mut programs = Vec::new();
    let mut released_paths = BTreeSet::new();
    for release in RELEASES {
        let sources = tempfile::tempdir()?;
        release.export(sources.path())?;
        let api = read(sources.path(), release.promises_hidden_items)
            .with_context(|| format!("cannot read the API of release {}", release.name))?;
        released_paths.extend(api.exports.iter().map(|export| export.path.clone()));
        programs.push((release.name, api.exports.len(), program::generate(&api)));
    }
    let mut problems = exhaustive::check(&read(&shell::root(), false)?, &released_paths);
    let libraries = Libraries::of_workspace(&options.clippy_arguments)?;
    let mut compiled = BTreeSet::new();
    for (name, paths, mut checks) in programs {
        let total = checks.len();
        println!("api-check: release {name} has {paths} public paths, in {total} checks");
        checks.retain(|check| compiled.insert(check.code.clone()));
        let errors = libraries.compile(&checks, &dir.join(format!("{name}.rs")))?;
        problems.extend(errors.iter().map(|error| format!("breaks {name}: {error}")));
    }
    for problem in &problems {
        println!("{problem}");
    }
    ensure!(
        problems.is_empty(),
        "api-check: {} problems; docs/compatibility.md has the rules, and {} the programs",
        problems.len(),
        dir.display()
    );
    println!("api-check: passed");
    Ok(())
}

/// Reads the API of all libraries in the workspace at `root`.
fn read(root: &Path, includes_hidden: bool) -> Result<Api> {
    let mut source = Source::new(root.join(PROTOBUF_DIR), includes_hidden);
    for package in metadata_of(root)?.packages {
        // Releases before 0.5.0 have a stub of this dependency, whose API is not hstore's.
        if package.name == "base2histogram" {
            continue;
        }
        for target in package.targets.iter().filter(|target| target.is_library()) {
            source.add_crate(&target.name, &target.src_path)?;
        }
    }
    Ok(Api::new(source))
}
