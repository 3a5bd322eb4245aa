//! Rules for Markdown: links and anchors resolve, both in the repository and in the book that
//! mdBook builds from `docs/`, and the book's contents list every page.
//!
//! Only inline links are recognized. Links to other sites are not followed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::Violation;

const BOOK_DIR: &str = "docs/";
const CONTENTS: &str = "docs/SUMMARY.md";

/// Checks a tree, given the text of each file by its name.
pub(super) fn check(files: &BTreeMap<&str, String>) -> Vec<Violation> {
    let pages: BTreeMap<_, _> = files
        .iter()
        .filter(|(name, _)| Path::new(name).extension().is_some_and(|it| it == "md"))
        .map(|(name, text)| (*name, Page::parse(text)))
        .collect();
    let mut violations = Vec::new();
    let mut listed = BTreeSet::from([CONTENTS.to_owned()]);
    for (name, page) in &pages {
        for (line, link) in &page.links {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = resolve(name, path);
            if *name == CONTENTS {
                listed.insert(target.clone());
            }
            let is_file = files.contains_key(&*target);
            let lacks_anchor = |page: &Page| !anchor.is_empty() && !page.anchors.contains(anchor);
            let problem = if !is_file && !files.keys().any(|it| Path::new(it).starts_with(&target))
            {
                "does not exist; correct the path"
            } else if name.starts_with(BOOK_DIR) && !(is_file && target.starts_with(BOOK_DIR)) {
                "is not in the book; link to a file in docs/, or give the path as code"
            } else if pages.get(&*target).is_some_and(lacks_anchor) {
                "names no heading; correct the anchor"
            } else {
                continue;
            };
            let location = format!("{name}:{line}");
            violations.push(Violation::new(location, format!("{link} {problem}")));
        }
    }
    for name in pages.into_keys() {
        if name.starts_with(BOOK_DIR) && !listed.contains(name) {
            let message = format!("is not in the book; add it to {CONTENTS}");
            violations.push(Violation::new(name, message));
        }
    }
    violations
}

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    /// Line numbers and destinations.
    links: Vec<(usize, String)>,
}

impl Page {
    fn parse(text: &str) -> Page {
        let mut page = Page::default();
        let mut in_block = false;
        let mut in_span = false;
        for (index, line) in text.lines().enumerate() {
            let is_fence = line.trim_start().starts_with("```");
            in_block ^= is_fence;
            if in_block || is_fence || line.is_empty() {
                in_span = false;
                continue;
            }
            if line.starts_with('#') {
                page.add_heading(line.trim_start_matches('#').trim());
            }
            for (offset, character) in line.char_indices() {
                in_span ^= character == '`';
                if !in_span
                    && let Some(rest) = line[offset..].strip_prefix("](")
                    && let Some((link, _)) = rest.split_once([')', ' '])
                    && !link.contains(':')
                {
                    page.links.push((index + 1, link.to_owned()));
                }
            }
        }
        page
    }

    /// Derives the anchor as GitHub and mdBook do. A repeated heading gets a number.
    fn add_heading(&mut self, title: &str) {
        let mut base = title.to_lowercase().replace(' ', "-");
        base.retain(|it| it.is_alphanumeric() || "-_".contains(it));
        let mut anchor = base.clone();
        let mut repeats = 0;
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
}

/// Converts a path that is relative to `page` into one that is relative to the repository.
fn resolve(page: &str, path: &str) -> String {
    let mut parts: Vec<_> = page.split('/').collect();
    if !path.is_empty() {
        parts.pop();
    }
    for part in path.split_terminator('/').filter(|it| *it != ".") {
        if part == ".." && parts.last().is_some_and(|it| *it != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_must_work_in_the_repository_and_in_the_book() {
        for (name, text, problem) in [
            ("README.md", "[a](docs/a) [b](docs/a/b.md#its-x-1)", None),
            ("README.md", "`[a](b)`\n```\n[a](b)\n```", None),
            ("README.md", "[a](https://example.com)", None),
            ("README.md", "[`a`](docs/b.md)", Some("does not exist")),
            ("README.md", "[a](../LICENSE)", Some("does not exist")),
            ("README.md", "[a](docs/a/b.md#its-x-2)", Some("no heading")),
            ("README.md", "```\n# a\n```\n[a](#a)", Some("no heading")),
            ("docs/a/b.md", "[a](../../LICENSE)", Some("not in the book")),
            ("docs/a/b.md", "[a](../a)", Some("not in the book")),
            ("docs/new.md", "", Some(CONTENTS)),
        ] {
            let mut files = BTreeMap::from([
                ("LICENSE", String::new()),
                (CONTENTS, "- [b](a/b.md)".to_owned()),
                ("docs/a/b.md", "# It's `x`\n## Its X".to_owned()),
            ]);
            files.insert(name, text.to_owned());
            match (&check(&files)[..], problem) {
                ([], None) => {}
                ([found], Some(problem)) if found.message.contains(problem) => {}
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
