//! The pages in `docs/errors`, which error messages refer to.

use std::collections::BTreeSet;
use std::fs;

use hstore_core::error::ErrorCode;
use hstore_harness::shell;

#[test]
fn every_error_code_has_exactly_one_complete_page() {
    let dir = shell::root().join("docs/errors");
    let mut pages: BTreeSet<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    for code in ErrorCode::ALL {
        let page = dir.join(format!("{}.md", code.as_str()));
        assert!(pages.remove(&page), "{} is missing", page.display());
        let text = fs::read_to_string(&page).unwrap();
        for section in ["## Meaning", "## Likely cause", "## What to do"] {
            let is_present = text.lines().any(|line| line == section);
            assert!(is_present, "{} lacks `{section}`", page.display());
        }
    }
    assert!(pages.is_empty(), "pages without an error code: {pages:?}");
}
