//! The expected failures of etcd's suite, and the cases that check them.
//!
//! Invariants:
//! - A listed test still runs, and must fail in the listed way.
//! - Listing a subtest excuses no other part of its test.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde::Deserialize;

use super::Suite;
use super::case::Case;

/// The contents of `expected.toml`, which describes the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Expected {
    pub(super) versions: String,
    pub(super) latency: Vec<String>,
    pub(super) categories: BTreeMap<String, String>,
    failure: Vec<Failure>,
    control: Vec<Failure>,
}

/// Tests that fail for one reason.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Failure {
    pub(super) category: String,
    pub(super) reason: String,
    pub(super) output: String,
    #[serde(default)]
    pub(super) hangs: bool,
    tests: Vec<String>,
}

impl Expected {
    /// Checks the list against the names of the suite's tests.
    pub(super) fn validate(&self, tests: &[String]) -> Result<()> {
        for Failure { category, .. } in &self.failure {
            ensure!(
                self.categories.contains_key(category),
                "the category `{category}` is not in [categories]"
            );
        }
        let mut seen = BTreeSet::new();
        let failing = self.failure.iter().flat_map(|failure| &failure.tests);
        for name in failing.chain(&self.latency) {
            ensure!(seen.insert(name), "{name} is listed twice");
            ensure!(
                tests.iter().any(|test| test == top_level(name)),
                "the suite has no {name}; remove the entry"
            );
        }
        Ok(())
    }

    /// Expects etcd's own failures instead of hstore's.
    pub(super) fn use_control(&mut self) {
        self.failure = std::mem::take(&mut self.control);
    }

    /// Splits a test into its listed parts, followed by the remainder.
    pub(super) fn cases<'a>(&'a self, suite: Suite, test: &'a str) -> Vec<Case<'a>> {
        let case = |name, skip, failure| Case {
            suite,
            name,
            skip,
            failure,
        };
        let mut cases = Vec::new();
        for failure in self.failure.iter().filter(|_| suite == Suite::Etcd) {
            let names = failure.tests.iter().filter(|name| top_level(name) == test);
            cases.extend(names.map(|name| case(name.as_str(), Vec::new(), Some(failure))));
        }
        let listed: Vec<_> = cases.iter().map(|case| case.name).collect();
        if !listed.contains(&test) {
            cases.push(case(test, listed, None));
        }
        cases
    }
}

fn top_level(name: &str) -> &str {
    name.split_once('/').map_or(name, |(test, _subtest)| test)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(category: &str, tests: &[&str]) -> Expected {
        let failure =
            format!("category = '{category}', reason = 'r', output = 'o', tests = {tests:?}");
        toml::from_str(&format!(
            "categories.v2 = 'v2'\nfailure = [{{ {failure} }}]"
        ))
        .unwrap()
    }

    #[test]
    fn unknown_and_repeated_names_are_rejected() {
        let tests = ["A".to_owned()];
        list("v2", &["A/x", "A/y"]).validate(&tests).unwrap();
        for (list, message) in [
            (list("v1", &["A"]), "not in [categories]"),
            (list("v2", &["A", "A"]), "twice"),
            (list("v2", &["AB"]), "has no AB"),
        ] {
            let error = list.validate(&tests).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn entry_excuses_only_its_own_part_of_etcds_suite() {
        let list = list("v2", &["A/x", "AB"]);
        let cases = |suite, test| -> Vec<_> {
            let cases = list.cases(suite, test).into_iter();
            cases
                .map(|case| (case.name, case.skip, case.failure.is_some()))
                .collect()
        };
        assert_eq!(
            cases(Suite::Etcd, "A"),
            [("A/x", vec![], true), ("A", vec!["A/x"], false)]
        );
        assert_eq!(cases(Suite::Etcd, "AB"), [("AB", vec![], true)]);
        assert_eq!(cases(Suite::Kubernetes, "AB"), [("AB", vec![], false)]);
    }
}
