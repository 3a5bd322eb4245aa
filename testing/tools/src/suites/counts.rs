//! The table of results, and its copy in the documentation.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::Suite;
use super::case::Outcome;

const BEGIN: &str = "<!-- suites: begin -->\n\n";
const END: &str = "\n\n<!-- suites: end -->";

/// Renders the number of tests with each outcome.
pub(super) fn table(results: &[(Suite, Outcome)], categories: &BTreeMap<String, String>) -> String {
    let mut rows = vec![("Pass".to_owned(), Outcome::Passed)];
    for (category, title) in categories {
        rows.push((format!("Fail: {title}"), Outcome::Failed { category }));
    }
    rows.push(("Skipped by the suite".to_owned(), Outcome::Skipped));
    rows.push(("Not run: latency limits".to_owned(), Outcome::NotRun));
    let mut lines = vec!["| Result | etcd | Kubernetes |\n| --- | ---: | ---: |".to_owned()];
    for (title, outcome) in rows {
        let count = |suite| {
            results
                .iter()
                .filter(|&&result| result == (suite, outcome))
                .count()
        };
        let [etcd, kubernetes] = Suite::ALL.map(count);
        if etcd + kubernetes > 0 {
            lines.push(format!("| {title} | {etcd} | {kubernetes} |"));
        }
    }
    lines.join("\n")
}

/// Checks that the page contains the table, or with `update`, puts it there.
pub(super) fn publish(page: &Path, table: &str, update: bool) -> Result<()> {
    let text = fs::read_to_string(page)?;
    let (before, (published, after)) = text
        .split_once(BEGIN)
        .and_then(|(before, rest)| Some((before, rest.split_once(END)?)))
        .with_context(|| format!("{} lacks {BEGIN:?} or {END:?}", page.display()))?;
    if update {
        return Ok(fs::write(
            page,
            [before, BEGIN, table, END, after].concat(),
        )?);
    }
    ensure!(
        published == table,
        "{} has other counts; if the change is intended, copy the table above or add `--update`",
        page.display()
    );
    Ok(())
}

#[test]
fn outdated_counts_fail_until_updated() {
    let page = tempfile::NamedTempFile::new().unwrap();
    let [passed, skipped] = [Outcome::Passed, Outcome::Skipped]
        .map(|outcome| table(&[(Suite::Etcd, outcome)], &BTreeMap::new()));
    publish(page.path(), &passed, false).unwrap_err();
    fs::write(&page, format!("a{BEGIN}{passed}{END}b")).unwrap();
    publish(page.path(), &passed, false).unwrap();
    publish(page.path(), &skipped, false).unwrap_err();
    publish(page.path(), &skipped, true).unwrap();
    assert_eq!(
        fs::read_to_string(&page).unwrap(),
        format!("a{BEGIN}{skipped}{END}b")
    );
}
