//! `cargo xtask code-size`: reports the size of the machine code of each product crate.
//!
//! The size of unoptimized code is proportional to the work that the optimizer is given, so it
//! predicts the build time without timing anything. It includes the generic functions and futures
//! that a crate instantiates from others. The task reads the debug build that the tests need anyway.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::shell;

/// Options of `code-size`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Has no effect. Released versions rewrote a baseline.
    #[arg(long, hide = true)]
    update: bool,
    /// List the functions that take the most space in this library or program instead.
    #[arg(long, value_name = "NAME")]
    largest: Option<String>,
}

/// The parts of cargo's `compiler-artifact` message that identify a library or a program.
#[derive(serde::Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: ArtifactTarget,
    filenames: Vec<PathBuf>,
}

#[derive(serde::Deserialize)]
struct ArtifactTarget {
    /// Libraries have underscores, and programs hyphens.
    name: String,
    kind: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if options.update {
        eprintln!("code-size: --update has no effect, because there is no baseline");
    }
    let files = build()?;
    if let Some(name) = &options.largest {
        let file = files.get(name);
        return print_largest(file.with_context(|| format!("use one of {:?}", files.keys()))?);
    }
    println!("{:>6}  library or program", "KiB");
    for (name, file) in &files {
        let bytes: u64 = functions(file)?.values().sum();
        let is_library = file.extension().is_some();
        let note = if is_library { "" } else { " (linked program)" };
        println!("{:>6}  {name}{note}", bytes / 1024);
    }
    Ok(())
}

/// Builds both programs, and returns the file of each library and program in `crates/`.
fn build() -> Result<BTreeMap<String, PathBuf>> {
    let mut command = shell::build_command("dev", &["hstore-server", "hstore-cli"]);
    let messages = shell::read(command.arg("--message-format=json-render-diagnostics"))?;
    let product = shell::root().join("crates");
    let files: BTreeMap<_, _> = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok())
        .filter(|artifact| artifact.manifest_path.starts_with(&product))
        .filter(|artifact| artifact.target.kind == ["lib"] || artifact.target.kind == ["bin"])
        .filter_map(|artifact| Some((artifact.target.name, artifact.filenames.first()?.clone())))
        .collect();
    ensure!(!files.is_empty(), "cargo reported no crate of hstore");
    Ok(files)
}

/// Returns the size of each function by its symbol. A function that several codegen units contain
/// counts once, so the result does not depend on incremental compilation.
fn functions(file: &Path) -> Result<BTreeMap<String, u64>> {
    let mut nm = Command::new("nm");
    nm.args(["--defined-only", "--print-size", "--no-sort"]);
    let functions = parse_symbols(&shell::read(nm.arg(file))?);
    ensure!(!functions.is_empty(), "{} has no symbols", file.display());
    Ok(functions)
}

fn parse_symbols(text: &str) -> BTreeMap<String, u64> {
    let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_address, size, "t" | "T" | "W", symbol] => {
            Some((symbol.to_owned(), u64::from_str_radix(size, 16).ok()?))
        }
        _ => None,
    };
    text.lines().filter_map(parse).collect()
}

/// Prints the functions whose copies together are the largest.
fn print_largest(file: &Path) -> Result<()> {
    let mut nm = Command::new("nm");
    nm.args(["--defined-only", "--print-size", "--demangle"]);
    let mut totals: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let text = shell::read(nm.arg(file))?;
    for line in text.lines() {
        if let [_address, size, "t" | "T" | "W", name] = line.splitn(4, ' ').collect::<Vec<_>>()[..]
        {
            let (bytes, copies) = totals.entry(name).or_default();
            *bytes += u64::from_str_radix(size, 16)?;
            *copies += 1;
        }
    }
    let mut totals: Vec<_> = totals.into_iter().collect();
    totals.sort_by_key(|(_, total)| std::cmp::Reverse(*total));
    println!("{:>6} {:>6}  function", "KiB", "copies");
    for (name, (bytes, copies)) in totals.iter().take(40) {
        println!("{:>6} {copies:>6}  {name}", bytes / 1024);
    }
    Ok(())
}

#[test]
fn only_functions_count_and_each_of_them_once() {
    let text = "\na.o:\n0000 0010 T one\n0000 0100 r data\n0000 t label\n\nb.o:\n0000 0010 t one\n\
                0020 0020 t two\n";
    let expected = [("one".to_owned(), 16), ("two".to_owned(), 32)];
    assert_eq!(parse_symbols(text), expected.into());
}
