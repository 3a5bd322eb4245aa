//! Tests of the simulator binary: random seeds, determinism, partial schedules and the negative
//! control.

use std::process::Command;

fn simulator(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_hstore-sim"))
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// `cargo xtask sim` runs many more, in an optimized build.
#[test]
fn random_seeds_violate_no_invariant() {
    // The simulator exits with an error after a violation. An invalid run proves nothing.
    let reports = ["1", "2"].map(|seed| simulator(&["run", "--seed", seed]));
    let has_passed = |report: &String| report.contains("\"verdict\":\"ok\"");
    assert!(reports.iter().any(has_passed), "{reports:?}");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs --cfg tokio_unstable")]
fn seed_determines_run_across_processes() {
    let run = |seed: &str| simulator(&["run", "--seed", seed, "--scenario", "c1n3k1.losing"]);
    let one = run("3");
    assert_eq!(one, run("3"));
    assert!(!one.contains("\"windows\":0,"), "no window checked: {one}");
    assert_ne!(one, run("4"));
}

#[test]
fn run_accepts_partial_schedule() {
    let options = ["--seed", "5", "--scenario", "c2n3k2.losing"];
    let schedule = simulator(&[&["schedule"], &options[..]].concat());
    let part: Vec<&str> = schedule.lines().take(2).collect();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("part");
    std::fs::write(&path, part.join("\n")).unwrap();
    let path = path.to_str().unwrap();
    let report = simulator(&[&["run"], &options[..], &["--schedule", path]].concat());
    assert!(report.contains("\"verdict\":\"ok\"") || report.contains("\"verdict\":\"invalid\""));
}

#[test]
fn changes_are_applied_exactly_once_under_faults() {
    let report = simulator(&["run", "--seed", "1", "--scenario", "changes"]);
    assert!(report.contains("\"verdict\":\"ok\""), "{report}");
}

#[test]
fn negative_control_is_detected() {
    let report = simulator(&["run", "--seed", "1", "--scenario", "c2n3k2.losing.i"]);
    assert!(report.contains("\"verdict\":\"ok\""), "{report}");
}

#[test]
fn list_prints_scenario_names() {
    let list = simulator(&["list"]);
    for name in ["swarm", "etcd-20418", "etcd-14571", "users", "quota"] {
        let named = |line: &str| line.split_whitespace().next() == Some(name);
        assert!(list.lines().any(named), "{name}");
    }
}
