//! Isolates the tests that read process-wide metrics, logs or traces.

use std::env;
use std::process::Command;

/// Runs the current test alone in a new process, unless it already is. Returns whether it did, in
/// which case the test has passed and must return.
pub(crate) fn rerun_alone() -> bool {
    let thread = std::thread::current();
    let test = thread.name().expect("libtest names each test's thread");
    let arguments = ["--exact", test, "--nocapture"];
    if env::args().skip(1).eq(arguments) {
        return false;
    }
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command.args(arguments).output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    // A name that matches no test would succeed too.
    let has_passed = output.status.success() && stdout.contains(" 1 passed;");
    assert!(has_passed, "{stdout}{stderr}");
    true
}
