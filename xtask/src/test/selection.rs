//! Decides which tests `--quick` runs, and how much CPU each test needs.
//!
//! A test is named `PROGRAM TEST`, as in the output. The lists hold prefixes of such names.

use anyhow::{Result, ensure};

use super::pool::Load;
use super::programs::Program;

/// The integration test targets that `--quick` builds, beside the unit tests of every library.
pub(super) const QUICK_TARGETS: &[&str] =
    &["certificates", "client", "cluster", "command_line", "it"];

const PROCESS_TESTS: &str = "hstore-e2e::";

/// The process tests that `--quick` runs.
const QUICK_PROCESS_TESTS: &[&str] =
    &["hstore-e2e::it local::", "hstore-e2e::it manual::tutorial_"];

/// The other tests that `--quick` leaves out.
const SLOW_TESTS: &[&str] = &[];

/// The tests that put a cluster under load, or keep several threads busy.
const BUSY_TESTS: &[&str] = &[
    "hstore-chaos::chaos ",
    "hstore-e2e::it damage_matrix::",
    "hstore-e2e::it demo::",
    "hstore-e2e::it kills::",
    "hstore-e2e::it overload::",
    "hstore-e2e::it power::",
    "hstore-e2e::it ranges::",
    "hstore-e2e::it real_input::",
    "hstore-e2e::it worst_data::",
    "hstore-e2e::it worst_input::",
];

/// A process test is also busy if its name contains one of these.
const BUSY_WORDS: &[&str] = &[
    "concurrent_joins",
    "lagging_node",
    "node_moves",
    "purged_log",
    "snapshot_install",
    "under_load",
];

fn is_listed(name: &str, list: &[&str]) -> bool {
    list.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns whether `--quick` runs a test of a program that it builds.
pub(super) fn is_quick(name: &str) -> bool {
    if name.starts_with(PROCESS_TESTS) {
        is_listed(name, QUICK_PROCESS_TESTS)
    } else {
        !is_listed(name, SLOW_TESTS)
    }
}

pub(super) fn load(name: &str) -> Load {
    let has_processes = name.starts_with(PROCESS_TESTS) && !name.contains("::network_sim ");
    let has_busy_word = BUSY_WORDS.iter().any(|word| name.contains(word));
    if is_listed(name, BUSY_TESTS) || has_processes && has_busy_word {
        Load::BusyProcesses
    } else if has_processes {
        Load::IdleProcesses
    } else {
        Load::Core
    }
}

/// Fails if a listed test no longer exists. Renaming it would otherwise change the selection.
pub(super) fn check(programs: &[Program]) -> Result<()> {
    for prefix in QUICK_PROCESS_TESTS.iter().chain(SLOW_TESTS) {
        let exists = programs.iter().any(|program| {
            let test = prefix.strip_prefix(&format!("{} ", program.name));
            test.is_some_and(|test| program.tests.iter().any(|it| it.starts_with(test)))
        });
        ensure!(exists, "no test starts with `{prefix}`; update {}", file!());
    }
    Ok(())
}

#[test]
fn missing_listed_test_is_an_error() {
    let error = check(&[]).expect_err("no listed test exists");
    assert!(error.to_string().contains("selection.rs"), "{error}");
}
