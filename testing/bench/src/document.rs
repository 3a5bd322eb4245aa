//! Updates the pages with figures. Each benchmark command owns a section, which comments delimit.
//!
//! Invariant: text outside the named section never changes.

use std::fs;

use anyhow::{Context, Result};
use hstore_harness::shell;

pub(crate) const PATH: &str = "docs/benchmarks.md";
pub(crate) const SCALE_PATH: &str = "docs/scale.md";

/// Replaces the section `name` of `page` with `text`. A new section is appended.
pub(crate) fn write_section(page: &str, name: &str, text: &str) -> Result<()> {
    let path = shell::root().join(page);
    let document = fs::read_to_string(&path).with_context(|| format!("cannot read {page}"))?;
    fs::write(&path, replace_section(&document, name, text)?)?;
    println!("updated section `{name}` of {page}");
    Ok(())
}

/// Returns `document` with the section `name` replaced or appended.
pub(crate) fn replace_section(document: &str, name: &str, text: &str) -> Result<String> {
    let begin = format!("<!-- begin {name} -->\n");
    let end = format!("<!-- end {name} -->\n");
    let section = format!("{begin}\n{}\n\n{end}", text.trim());
    let Some((before, rest)) = document.split_once(&begin) else {
        return Ok(format!("{document}\n{section}"));
    };
    let (_, after) = rest
        .split_once(&end)
        .with_context(|| format!("section `{name}` has no end marker"))?;
    Ok(format!("{before}{section}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_section_changes() {
        let write = |document: &str, name, text| replace_section(document, name, text).unwrap();
        let old = write(&write("# Title\n", "a", "old"), "ab", "other");
        assert_eq!(write(&old, "a", "new\n"), old.replace("old", "new"));
        assert!(old.starts_with("# Title\n\n<!-- begin a -->\n\nold\n\n<!-- end a -->\n"));
        replace_section("<!-- begin a -->\ntext\n", "a", "new").unwrap_err();
    }
}
