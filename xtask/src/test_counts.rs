//! Counts the results of `cargo xtask test`.
//!
//! Neither libtest nor nextest lets a test skip itself, so both count it as passed. Such a test
//! appends `BINARY TEST REASON`, separated by tabs, to the file that [`NOT_RUN_VARIABLE`] names.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

pub(crate) const NOT_RUN_VARIABLE: &str = "HSTORE_NOT_RUN";

#[derive(Clone, Copy)]
pub(crate) enum Runner {
    /// Reports on stdout.
    Libtest,
    /// Reports on stderr.
    Nextest,
}

#[derive(Default)]
pub(crate) struct TestCounts {
    passed: usize,
    failed: usize,
    failed_names: BTreeSet<String>,
}

impl TestCounts {
    /// Runs tests, passes their report on and counts it. Returns whether the command succeeded.
    pub(crate) fn run(&mut self, runner: Runner, command: &mut Command) -> Result<bool> {
        match runner {
            Runner::Libtest => command.stdout(Stdio::piped()),
            Runner::Nextest => command.stderr(Stdio::piped()),
        };
        let mut child = command.spawn().context("cannot start cargo")?;
        let report = match runner {
            Runner::Libtest => tee(child.stdout.take().expect("it is piped"), io::stdout()),
            Runner::Nextest => tee(child.stderr.take().expect("it is piped"), io::stderr()),
        };
        let status = child.wait()?;
        self.add(runner, &report?);
        Ok(status.success())
    }

    fn add(&mut self, runner: Runner, report: &str) {
        for line in report.lines().map(without_colors) {
            let words: Vec<_> = line
                .split([' ', ',', ';'])
                .filter(|it| !it.is_empty())
                .collect();
            match (runner, &words[..]) {
                (Runner::Libtest, ["test", "result:", ..]) | (Runner::Nextest, ["Summary", ..]) => {
                    for pair in words.windows(2) {
                        match (pair[0].parse::<usize>(), pair[1]) {
                            (Ok(count), "passed") => self.passed += count,
                            (Ok(count), "failed" | "timed" | "exec") => self.failed += count,
                            _ => {}
                        }
                    }
                }
                (Runner::Libtest, ["test", name, .., "FAILED"])
                | (Runner::Nextest, ["FAIL" | "TIMEOUT", .., name]) => {
                    self.failed_names.insert((*name).to_owned());
                }
                _ => {}
            }
        }
    }

    /// Returns the last line. A test that skipped any part counts as not run, unless it failed.
    pub(crate) fn summary(&self, notes: &str) -> String {
        let tests = skips(notes).map(|[binary, test, _]| (binary, test));
        let tests: BTreeSet<_> = tests
            .filter(|it| !self.failed_names.contains(it.1))
            .collect();
        let (passed, not_run) = (self.passed.saturating_sub(tests.len()), tests.len());
        format!("{passed} passed, {} failed, {not_run} not run", self.failed)
    }
}

/// Creates or empties the file for [`NOT_RUN_VARIABLE`], and returns its path.
pub(crate) fn empty_notes() -> Result<PathBuf> {
    let path = crate::shell::target()?.join("not-run.txt");
    std::fs::write(&path, "")?;
    Ok(path)
}

/// Returns the binary, the test and the reason of each distinct note.
pub(crate) fn skips(notes: &str) -> impl Iterator<Item = [&str; 3]> {
    let lines = notes.lines().collect::<BTreeSet<_>>().into_iter();
    lines.filter_map(|line| line.splitn(3, '\t').collect::<Vec<_>>().try_into().ok())
}

/// Copies without waiting for whole lines, because libtest names a test before it runs it.
fn tee(mut from: impl Read, mut to: impl Write) -> io::Result<String> {
    let (mut all, mut buffer) = (Vec::new(), [0; 4096]);
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        to.flush()?;
        all.extend_from_slice(&buffer[..length]);
    }
    Ok(String::from_utf8_lossy(&all).into_owned())
}

fn without_colors(line: &str) -> String {
    let mut parts = line.split('\x1b');
    let first = parts.next().into_iter();
    first
        .chain(parts.filter_map(|part| Some(part.split_once('m')?.1)))
        .collect()
}

#[test]
fn skipped_tests_are_counted_once_and_not_as_passed() {
    let libtest = "test b ... FAILED\n\
        test result: FAILED. 3 passed; 2 failed; 1 ignored; 0 measured; 7 filtered out\n\
        test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out";
    let nextest = "  FAIL [ 0.1s] (1/7) one b\n\
        test result: FAILED. 0 passed; 1 failed; 0 ignored\n\
        \x1b[31;1m Summary\x1b[0m [ 1.0s] 7 tests run: \x1b[1m5\x1b[0m passed (1 slow), 1 failed, \
        1 timed out, 8 skipped";
    let notes = "one\ta\tno etcd\none\ta\tno root\ntwo\ta\tno etcd\none\tb\tno etcd\n";
    for (runner, report) in [(Runner::Libtest, libtest), (Runner::Nextest, nextest)] {
        let mut counts = TestCounts::default();
        counts.add(runner, report);
        assert_eq!(counts.summary(notes), "3 passed, 2 failed, 2 not run");
    }
}
