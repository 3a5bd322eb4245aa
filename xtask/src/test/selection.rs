//! Decides which tests `--quick` runs, and how much CPU each test needs.
//!
//! A test is named `PROGRAM TEST`, as in the output. The lists hold prefixes of such names.

use anyhow::{Result, ensure};

use super::pool::Load;
use super::programs::Program;

/// The integration test targets that `--quick` builds.
pub(super) const QUICK_TARGETS: &[&str] = &["client", "cluster", "command_line", "it", "smoke"];

/// The libraries whose unit tests `--quick` does not build, because that compiles the whole library
/// a second time: the largest ones, which have integration tests, and the tools.
pub(super) const SLOW_LIBRARIES: &[&str] = &[
    "hstore-api",
    "hstore-cli",
    "hstore-fuzz",
    "hstore-node",
    "hstore-server",
    "hstore-sim",
    "xtask",
];

const PROCESS_TESTS: &str = "hstore-e2e::";

/// The tests of those programs that `--quick` leaves out: those that need root or an outside
/// program, and those that take several seconds of CPU time.
const SLOW_TESTS: &[&str] = &[
    "hstore-api::it grpc::kv_errors::txn_with_oversized_result",
    "hstore-api::it grpc::range_stream::",
    "hstore-backup archiver::tests::clocks::archive_restores",
    "hstore-backup archiver::tests::model::",
    "hstore-cli::it import::memory_stays_below",
    "hstore-core::it sessions::state_with_full_sessions",
    "hstore-e2e::smoke manual::application_guide",
    "hstore-e2e::smoke manual::configuration_guide",
    "hstore-e2e::smoke manual::leak_guide",
    "hstore-e2e::smoke manual::readme_and_tutorial",
    "hstore-e2e::smoke manual::recipes",
    "hstore-e2e::smoke manual::selective_recovery",
    "hstore-etcd-snapshot directory::tests::etcd::",
    "hstore-http2::it against_h2::",
    "hstore-node::cluster damage::",
    "hstore-node::cluster repair::",
    "hstore-node::cluster replicas::",
    "hstore-node::cluster space::",
    "hstore-node::cluster transfers::",
    "hstore-node::cluster versions::",
    "hstore-sim::cluster departures::",
    "hstore-sim::cluster follower_commit_model::",
    "hstore-sim::cluster half_broken::",
    "hstore-sim::cluster leases::",
    "hstore-sim::cluster maintenance::",
    "hstore-sim::cluster priorities::",
    "hstore-sim::cluster progress::",
    "hstore-sim::cluster renewals::",
    "hstore-sim::cluster repair::replacement_survives_power_loss",
    "hstore-sim::cluster rollback_window::",
    "hstore-sim::cluster seeds::random_seeds",
    "hstore-sim::cluster seeds::run_accepts_partial_schedule",
    "hstore-sim::cluster seeds::seed_determines_run",
    "hstore-sim::cluster settings::",
    "hstore-sim::cluster silent_leaders::",
    "hstore-sim::cluster unhealthy_disks::",
    "hstore-storage store::tests::on_disk::damaged_directory",
    "hstore-storage store::tests::space::",
    "hstore-storage store::tests::work::visits_stay",
    "hstore-storage::it wal::corruption::bit_flip_is_rejected",
    "hstore-storage::it wal::crashes::recovery_erases",
];

/// The tests that put a cluster under load, or keep several threads busy.
const BUSY_TESTS: &[&str] = &[
    "hstore-tools::chaos ",
    "hstore-e2e::processes damage_matrix::",
    "hstore-e2e::processes demo::",
    "hstore-e2e::processes kills::",
    "hstore-e2e::processes overload::",
    "hstore-e2e::processes power::",
    "hstore-e2e::processes ranges::",
    "hstore-e2e::processes real_input::",
    "hstore-e2e::processes worst_data::",
    "hstore-e2e::processes worst_input::",
    "hstore-e2e::smoke lifecycle::killed_",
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
    !is_listed(name, SLOW_TESTS)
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
    for prefix in SLOW_TESTS {
        let exists = programs.iter().any(|program| {
            let test = prefix.strip_prefix(&format!("{} ", program.name));
            test.is_some_and(|test| program.tests.iter().any(|it| it.starts_with(test)))
        });
        ensure!(exists, "no test starts with `{prefix}`; update {}", file!());
    }
    Ok(())
}

#[test]
fn excluding_the_slow_libraries_changes_no_features() {
    let features = |excluded: &[&str]| {
        let mut tree = crate::shell::cargo();
        tree.args(["tree", "--workspace", "--locked", "--prefix=none"]);
        // Without a target, the tree merges the dependencies of macros with the others.
        tree.args(["--format={p} {f}", "--target=host-tuple"]);
        tree.args(excluded.iter().map(|name| format!("--exclude={name}")));
        let text = crate::shell::read(&mut tree).expect("cargo tree succeeds");
        text.replace(" (*)", "")
    };
    let all = features(&[]);
    for package in features(SLOW_LIBRARIES).lines() {
        let is_shared = all.lines().any(|line| line == package);
        assert!(is_shared, "--quick would compile {package} again");
    }
}

#[test]
fn missing_listed_test_is_an_error() {
    let error = check(&[]).expect_err("no listed test exists");
    assert!(error.to_string().contains("selection.rs"), "{error}");
}
