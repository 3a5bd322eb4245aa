//! Compares transcripts and checks the result against the table of known differences.
//!
//! The table is between two markers in `docs/etcd-compatibility.md`. Its columns are:
//! - the response field, such as `KV.Range kvs[].key`, or `KV.Range *` for all fields
//! - the etcd version prefixes, separated by commas, or `all`
//! - the case, or `any`
//! - etcd's value, hstore's value and the reason
//!
//! A value in backticks must match exactly. Any other value is a description and matches anything.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::Path;

use super::response::{self, Response, Transcript};
use super::script::Case;

pub(super) const DOC_PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/etcd-compatibility.md"
);

const BEGIN: &str = "<!-- differences: begin -->";
const END: &str = "<!-- differences: end -->";

/// The value shown for a missing field.
const ABSENT: &str = "nothing";

/// The case name that matches every case.
const ANY: &str = "any";

/// A field whose value differs between two servers.
#[derive(Debug)]
pub(super) struct Difference {
    case: String,
    /// File, line number and text of the step.
    location: String,
    oracle: String,
    method: String,
    path: String,
    theirs: String,
    ours: String,
}

/// Returns all differences between two transcripts of a case.
pub(super) fn compare(
    case: &Case,
    oracle: &str,
    ours: &Transcript,
    theirs: &Transcript,
) -> Vec<Difference> {
    let mut differences = Vec::new();
    let none = Response::none();
    for index in 0..ours.len().max(theirs.len()) {
        let ours = ours.get(index);
        let theirs = theirs.get(index);
        let Some(response) = ours.or(theirs) else {
            break;
        };
        let step = &case.steps[response.step];
        let ours = &ours.unwrap_or(&none).fields;
        let theirs = &theirs.unwrap_or(&none).fields;
        let mut paths: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
        // If either side failed, only the errors are compared.
        if paths.iter().any(|path| *path == response::FAILURE) {
            paths.retain(|path| *path == response::FAILURE);
        }
        for path in paths {
            let value = |fields: &response::Fields| {
                let value = fields.get(path).map(String::as_str);
                value.unwrap_or(ABSENT).to_owned()
            };
            let ours = value(ours);
            let theirs = value(theirs);
            if !response::values_match(&response.method, path, &ours, &theirs) {
                differences.push(Difference {
                    case: case.name.clone(),
                    location: format!("{}:{}: {}", case.file, step.line, step.text),
                    oracle: oracle.to_owned(),
                    method: response.method.clone(),
                    path: path.clone(),
                    theirs,
                    ours,
                });
            }
        }
    }
    differences
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n  case {}", self.location, self.case)?;
        writeln!(f, "  {} {}", self.method, self.path)?;
        writeln!(f, "    {}: {}", self.oracle, self.theirs)?;
        write!(f, "    hstore: {}", self.ours)
    }
}

pub(super) struct KnownDifferences {
    rows: Vec<Row>,
}

struct Row {
    text: String,
    field: String,
    /// The etcd version prefixes. Empty matches every version.
    version: String,
    case: String,
    theirs: Option<String>,
    ours: Option<String>,
    /// The oracles that showed this difference.
    seen: BTreeSet<String>,
}

impl KnownDifferences {
    pub(super) fn read(path: &Path) -> KnownDifferences {
        let text = fs::read_to_string(path).expect("the compatibility document is readable");
        let (_, text) = text
            .split_once(BEGIN)
            .expect("the table has a begin marker");
        let (text, _) = text.split_once(END).expect("the table has an end marker");
        let lines = text.lines().filter(|line| line.starts_with("| `"));
        KnownDifferences {
            rows: lines.map(Row::parse).collect(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Marks matching rows as seen, and returns the differences that no row allows.
    pub(super) fn find_unlisted<'a>(
        &mut self,
        differences: &'a [Difference],
    ) -> Vec<&'a Difference> {
        let mut unknown = Vec::new();
        for difference in differences {
            let mut allowed = false;
            for row in &mut self.rows {
                if row.allows(difference) {
                    row.seen.insert(difference.oracle.clone());
                    allowed = true;
                }
            }
            if !allowed {
                unknown.push(difference);
            }
        }
        unknown
    }

    /// Returns each oracle and row whose difference did not occur.
    pub(super) fn unseen<'a>(&self, oracles: &[&'a str]) -> Vec<(&'a str, &str)> {
        let mut unseen = Vec::new();
        for row in &self.rows {
            for &oracle in oracles {
                if row.applies_to(oracle) && !row.seen.contains(oracle) {
                    unseen.push((oracle, row.text.as_str()));
                }
            }
        }
        unseen
    }
}

impl Row {
    fn parse(text: &str) -> Row {
        let cells: Vec<_> = text.trim_matches('|').split('|').map(str::trim).collect();
        let [field, version, case, theirs, ours, reason] = cells[..] else {
            panic!("expected six cells: {text}");
        };
        assert!(!reason.is_empty(), "missing reason: {text}");
        let exact = |cell: &str| {
            let inside = cell.strip_prefix('`')?.strip_suffix('`')?;
            Some(inside.to_owned())
        };
        Row {
            text: text.to_owned(),
            field: exact(field).expect("the field is in backticks"),
            version: if version == "all" { "" } else { version }.to_owned(),
            case: case.to_owned(),
            theirs: exact(theirs),
            ours: exact(ours),
            seen: BTreeSet::new(),
        }
    }

    fn applies_to(&self, oracle: &str) -> bool {
        let version = oracle.strip_prefix("etcd ").unwrap_or(oracle);
        self.version
            .split(", ")
            .any(|prefix| version.starts_with(prefix))
    }

    fn allows(&self, difference: &Difference) -> bool {
        let matches = |expected: &Option<String>, value: &str| {
            expected.as_ref().is_none_or(|expected| expected == value)
        };
        let field = format!(
            "{} {}",
            difference.method,
            without_indices(&difference.path)
        );
        let is_field = match self.field.strip_suffix('*') {
            Some(prefix) => field.starts_with(prefix),
            None => self.field == field,
        };
        is_field
            && self.applies_to(&difference.oracle)
            && (self.case == ANY || self.case == difference.case)
            && matches(&self.theirs, &difference.theirs)
            && matches(&self.ours, &difference.ours)
    }
}

/// Converts `kvs[3].key` to `kvs[].key`.
fn without_indices(path: &str) -> String {
    let mut out = String::new();
    let mut inside = false;
    for c in path.chars() {
        inside = c == '[' || (inside && c != ']');
        if !inside || c == '[' {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn difference(case: &str, path: &str, theirs: &str) -> Difference {
        Difference {
            case: case.to_owned(),
            location: String::new(),
            oracle: "etcd 3.5.1".to_owned(),
            method: "KV.Range".to_owned(),
            path: path.to_owned(),
            theirs: theirs.to_owned(),
            ours: "2".to_owned(),
        }
    }

    #[test]
    fn row_matches_only_its_field_case_and_values() {
        let row =
            Row::parse("| `KV.Range kvs[].key` | 3.4, 3.5 | sorted | `1` | something | a reason |");
        assert!(row.allows(&difference("sorted", "kvs[12].key", "1")));
        assert!(!row.allows(&difference("sorted", "kvs[12].value", "1")));
        assert!(!row.allows(&difference("other", "kvs[0].key", "1")));
        assert!(!row.allows(&difference("sorted", "kvs[0].key", "3")));
        let old = Row::parse("| `KV.Range kvs[].key` | 3.4 | any | `1` | `2` | a reason |");
        assert!(!old.allows(&difference("sorted", "kvs[0].key", "1")));
        let all = Row::parse("| `KV.Range *` | all | sorted | x | y | a reason |");
        assert!(all.allows(&difference("sorted", "more", "1")));
        let any = Row::parse("| `KV.Range kvs[].key` | all | any | `1` | `2` | a reason |");
        assert!(any.allows(&difference("sorted", "kvs[0].key", "1")));
    }

    #[test]
    fn unused_row_is_reported_if_its_etcd_version_ran() {
        let row = Row::parse("| `KV.Range more` | 3.5 | any | x | y | a reason |");
        let mut known = KnownDifferences { rows: vec![row] };
        assert_eq!(known.unseen(&["etcd 3.4.23"]).len(), 0);
        assert_eq!(known.unseen(&["etcd 3.5.1"]).len(), 1);
        let differences = [difference("a", "more", "x")];
        assert!(known.find_unlisted(&differences).is_empty());
        assert_eq!(known.unseen(&["etcd 3.5.30"]).len(), 1);
        assert_eq!(known.unseen(&["etcd 3.5.1"]).len(), 0);
    }
}
