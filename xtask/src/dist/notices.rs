//! Collects the license notices of everything that is linked into the programs.
//!
//! Invariant: each component in the bill of materials gets a license text, or the build fails.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::target::Target;
use super::{sbom, write_file};
use crate::metadata::{Package, metadata_with_dependencies};
use crate::shell;

pub(super) const OWN: &str = "LICENSE";
pub(super) const CRATES: &str = "crates.txt";
pub(super) const RUST_STD: &str = "rust-std.html";
pub(super) const GLIBC: &str = "glibc.txt";

/// The subdirectory with the texts of the licenses that a notice only names.
const STANDARD: &str = "standard";

/// Parts of the name of a file that states a license, in lower case.
const LICENSE_NAMES: [&str; 3] = ["license", "licence", "copying"];
/// The same for a file that has to accompany the license.
const NOTICE_NAMES: [&str; 2] = ["notice", "copyright"];
/// A file with one of these extensions is no notice, whatever its name.
const CODE_EXTENSIONS: [&str; 8] = ["a", "c", "h", "json", "py", "rs", "sh", "toml"];

/// Maps SPDX identifiers to the texts of their licenses.
type Texts = BTreeMap<String, String>;

/// Writes the notices for the programs of `target` to `dir`.
pub(super) fn write(target: Target<'_>, dir: &Path) -> Result<()> {
    let sysroot = shell::read(Command::new("rustc").arg("--print=sysroot"))?;
    let rust_doc = Path::new(sysroot.trim()).join("share/doc/rust");
    let standard = standard_texts(&rust_doc.join("licenses"))
        .context("the toolchain lacks its license files; install it with rustup")?;
    let packages = metadata_with_dependencies(&target.triple())?.packages;
    let document = sbom::document(target)?;
    let mut crates = CrateNotices::default();
    for component in document["components"].as_array().into_iter().flatten() {
        match component["name"].as_str().unwrap_or_default() {
            sbom::RUST_STD => {
                let notice = read(&rust_doc.join("COPYRIGHT-library.html"))?;
                let named = standard.keys().filter(|id| notice.contains(id.as_str()));
                crates.standard_ids.extend(named.cloned());
                write_file(&dir.join(RUST_STD), notice)?;
            }
            sbom::GLIBC => write_file(&dir.join(GLIBC), glibc_notice()?)?,
            name => {
                let mut packages = packages.iter();
                let package = packages
                    .find(|it| it.name == name && component["version"] == it.version)
                    .with_context(|| format!("`cargo metadata` does not list {name}"))?;
                if !package
                    .manifest_path
                    .starts_with(shell::root().join("crates"))
                {
                    let license = component["licenses"][0]["expression"].as_str();
                    crates.add(package, license.unwrap_or_default(), &standard)?;
                }
            }
        }
    }
    for id in &crates.standard_ids {
        write_file(&dir.join(format!("{STANDARD}/{id}.txt")), &standard[id])?;
    }
    write_file(&dir.join(CRATES), crates.text.trim_start())?;
    write_file(&dir.join(OWN), read(&shell::root().join("LICENSE"))?)
}

/// Parts of glibc have other licenses than the LGPL, which the distribution's file lists.
fn glibc_notice() -> Result<String> {
    let parts = [
        read(&shell::root().join("packaging/glibc.txt"))?,
        read(Path::new("/usr/share/doc/libc6/copyright"))?,
        read(Path::new("/usr/share/common-licenses/LGPL-2.1"))?,
    ];
    Ok(parts.join("\n"))
}

fn standard_texts(dir: &Path) -> Result<Texts> {
    let mut texts = Texts::new();
    for path in files_under(dir)? {
        let id = path.file_stem().unwrap_or_default().to_string_lossy();
        texts.insert(id.into_owned(), read(&path)?);
    }
    Ok(texts)
}

/// The notices of the crates so far.
#[derive(Default)]
struct CrateNotices {
    text: String,
    /// Maps the contents of each file in `text` to its heading, so that no contents are repeated.
    headings: BTreeMap<String, String>,
    /// The licenses whose standard texts are needed.
    standard_ids: Vec<String>,
}

impl CrateNotices {
    /// Adds the files of a crate, at any depth, because vendored code has its own.
    fn add(&mut self, package: &Package, license: &str, standard: &Texts) -> Result<()> {
        let title = format!("{} {}", package.name, package.version);
        let root = package.manifest_path.with_file_name("");
        writeln!(self.text, "\n{:=<80}\n{title}\nLicense: {license}", "")?;
        if let Some(repository) = &package.repository {
            writeln!(self.text, "Source: {repository}")?;
        }
        let mut has_license = false;
        for path in files_under(&root)? {
            let name = path.strip_prefix(&root)?;
            let is_license = is_named(name, &LICENSE_NAMES);
            if !is_license && !is_named(name, &NOTICE_NAMES) {
                continue;
            }
            let contents = read(&path)?.trim_matches(['\r', '\n']).to_owned();
            // A single line is a link that was packaged as text, or only the name of a license.
            has_license |= is_license && name.iter().count() == 1 && contents.contains('\n');
            let heading = format!("{title}: {}", name.display());
            writeln!(self.text, "\n--- {heading}\n")?;
            match self.headings.entry(contents) {
                Entry::Occupied(first) => writeln!(self.text, "The same as {}.", first.get())?,
                Entry::Vacant(entry) => {
                    writeln!(self.text, "{}", entry.key())?;
                    entry.insert(heading);
                }
            }
        }
        if has_license {
            return Ok(());
        }
        let ids = choose(license, standard).with_context(|| {
            format!(
                "{title} has no license file, and the toolchain has no text of `{license}`; use a \
                 version of the crate that has the file"
            )
        })?;
        self.add_standard(package, &ids)
    }

    /// Credits the authors of a crate that has no license file, and refers to the texts of `ids`.
    fn add_standard(&mut self, package: &Package, ids: &[&str]) -> Result<()> {
        let authors = match &package.authors[..] {
            [] => format!("the authors of {}", package.name),
            names => names.join(", "),
        };
        writeln!(
            self.text,
            "\nThe crate has no license file. Authors: {authors}"
        )?;
        let source = package.manifest_path.with_file_name("src/lib.rs");
        if source.exists() {
            let source = read(&source)?;
            let header = source.lines().map_while(|line| line.strip_prefix("//"));
            for line in header.filter(|line| line.contains("Copyright")) {
                writeln!(self.text, "{}", line.trim())?;
            }
        }
        for id in ids {
            writeln!(self.text, "Its terms are in {STANDARD}/{id}.txt.")?;
            self.standard_ids.push((*id).to_owned());
        }
        Ok(())
    }
}

/// Returns identifiers that satisfy an SPDX expression, and that all have a text.
fn choose<'a>(expression: &'a str, standard: &Texts) -> Option<Vec<&'a str>> {
    // All of its licenses satisfy an expression, however it is nested.
    let alternatives = if expression.contains(" AND ") {
        vec![expression]
    } else {
        expression.split(" OR ").collect()
    };
    alternatives.into_iter().find_map(|alternative| {
        let words = alternative.split([' ', '(', ')']);
        let ids: Vec<&str> = words
            .filter(|word| !["", "AND", "OR", "WITH"].contains(word))
            .collect();
        let is_known = !ids.is_empty() && ids.iter().all(|id| standard.contains_key(*id));
        is_known.then_some(ids)
    })
}

/// Returns whether a file that is not code, or a directory above it, has one of `parts` in its name.
fn is_named(path: &Path, parts: &[&str]) -> bool {
    let extension = path.extension().unwrap_or_default();
    let name = path.to_string_lossy().to_lowercase();
    CODE_EXTENSIONS.iter().all(|code| extension != *code)
        && parts.iter().any(|part| name.contains(part))
}

/// Returns the files at any depth under `dir`, in path order.
fn files_under(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.extend(files_under(&entry.path())?);
        } else {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn collect(license: &str, files: &[(&str, &str)]) -> Result<CrateNotices> {
        let dir = tempfile::tempdir()?;
        for (name, contents) in files {
            write_file(&dir.path().join(name), contents)?;
        }
        let package = serde_json::from_value(json!({
            "name": "a",
            "version": "1.0.0",
            "authors": ["Ann"],
            "manifest_path": dir.path().join("Cargo.toml"),
            "dependencies": [],
        }))?;
        let standard = Texts::from([("MIT".to_owned(), String::new())]);
        let mut notices = CrateNotices::default();
        notices.add(&package, license, &standard)?;
        Ok(notices)
    }

    #[test]
    fn includes_each_license_and_notice_once() {
        let files = [
            ("LICENCE.md", "own\nterms"),
            ("NOTICE.txt", "credits"),
            ("src/license.rs", "code"),
            ("vendor/COPYING", "vendored terms"),
            ("vendor/LICENSE", "own\nterms"),
        ];
        let notices = collect("Zlib", &files).unwrap();
        let parts = [
            "own\nterms",
            "credits",
            "code",
            "vendored",
            "same as a 1.0.0: LICENCE.md",
        ];
        let counts = parts.map(|part| notices.text.matches(part).count());
        assert_eq!(counts, [1, 1, 0, 1, 1]);
        assert!(notices.standard_ids.is_empty());
    }

    #[test]
    fn crate_without_a_license_file_gets_the_standard_text_or_fails() {
        let files = [
            ("LICENSE", "../LICENSE"),
            ("NOTICE", "some\ncredits"),
            ("src/lib.rs", "// Copyright 2020 Bo\n"),
            ("vendor/LICENSE", "vendored\nterms"),
        ];
        let notices = collect("Zlib OR MIT", &files).unwrap();
        for part in ["Authors: Ann", "Copyright 2020 Bo", "standard/MIT.txt"] {
            assert!(notices.text.contains(part), "{}", notices.text);
        }
        assert_eq!(notices.standard_ids, ["MIT"]);
        for license in ["", "Zlib", "(MIT OR ISC) AND Zlib", "MIT WITH exception"] {
            assert!(collect(license, &files).is_err(), "{license}");
        }
    }
}
