//! Runs a test, or a part of one, in its own namespaces and judges the result.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::expected::Failure;
use super::{Dirs, Suite};

const SECONDS_MAX: u32 = 300;

/// The time that a test which is expected to hang gets after printing its listed output.
const HANG_TIME: Duration = Duration::from_secs(8);

/// The time that Go gets to print its stacks after a timeout.
const GRACE_SECONDS: u32 = 20;

/// One run of a suite's test program.
pub(super) struct Case<'a> {
    pub(super) suite: Suite,
    /// `TEST` or `TEST/SUBTEST`. A `*` matches any text within one level.
    pub(super) name: &'a str,
    /// Subtests to leave out.
    pub(super) skip: Vec<&'a str>,
    pub(super) failure: Option<&'a Failure>,
}

/// An expected result. A test has the greatest outcome of its cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome<'a> {
    NotRun,
    Skipped,
    Passed,
    Failed { category: &'a str },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    Success,
    Failure,
    Hung,
}

impl<'a> Case<'a> {
    /// Runs the case. An unexpected result is an error.
    pub(super) fn run(&self, dirs: &Dirs) -> Result<Outcome<'a>> {
        let mut command = sandbox(dirs, SECONDS_MAX + GRACE_SECONDS)?;
        command.arg(dirs.program(self.suite)).args([
            "-test.v".to_owned(),
            format!("-test.failfast={}", self.failure.is_some()),
            format!("-test.timeout={SECONDS_MAX}s"),
            format!("-test.run={}", pattern(&[self.name])),
            format!("-test.skip={}", pattern(&self.skip)),
        ]);
        if self.suite == Suite::Etcd {
            command.arg("-bin-dir").arg(dirs.work.join("bin"));
        }
        let name = self.name.replace(['/', '*'], "-");
        let path = dirs
            .work
            .join(format!("logs/{}-{name}.log", self.suite.name()));
        let log = File::create(&path)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let exit = self.wait(child, &path)?;
        judge(self.failure, exit, &read_log(&path)?)
            .with_context(|| format!("{} ({})", self.name, path.display()))
    }

    /// Waits for the test, and kills it if it hangs as expected.
    fn wait(&self, mut child: Child, log: &Path) -> Result<Exit> {
        if let Some(failure) = self.failure.filter(|failure| failure.hangs) {
            let mut printed = None;
            while child.try_wait()?.is_none() {
                if printed.is_none() && read_log(log)?.contains(&failure.output) {
                    printed = Some(Instant::now());
                }
                if printed.is_some_and(|time| time.elapsed() > HANG_TIME) {
                    child.kill()?;
                    child.wait()?;
                    return Ok(Exit::Hung);
                }
                std::thread::sleep(Duration::from_millis(250));
            }
        }
        Ok(if child.wait()?.success() {
            Exit::Success
        } else {
            Exit::Failure
        })
    }
}

fn read_log(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// Returns a command that runs its further arguments in new namespaces, for at most `seconds`.
/// They also end when this process does.
pub(super) fn sandbox(dirs: &Dirs, seconds: u32) -> Result<Command> {
    let mut command = Command::new("setpriv");
    command.args([
        "--pdeathsig=KILL",
        "unshare",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
    ]);
    if fs::metadata("/proc/self")?.uid() != 0 {
        command.arg("--map-root-user");
    }
    command.arg("sh").arg(dirs.config.join("sandbox.sh"));
    command.arg(&dirs.sources).arg(seconds.to_string());
    let bin = dirs.work.join("bin");
    command.stdin(Stdio::null()).env_clear();
    command.env(
        "PATH",
        format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", bin.display()),
    );
    command.envs(["HOME", "TMPDIR"].map(|name| (name, dirs.work.join("tmp"))));
    // Stating the default disables early elections, which a busy debug build could cause.
    command.env("HSTORE_HEARTBEAT", "100ms");
    // Copies the output of every process to the log.
    command.env("EXPECT_DEBUG", "1");
    // The check looks only at the test program, and misreads Debian's import paths.
    command.env("ETCD_TEST_NO_LEAK_DETECTION", "1");
    Ok(command)
}

/// Returns Go's pattern for exactly these tests.
fn pattern(names: &[&str]) -> String {
    let quote = |name: &&str| {
        let name = name.replace('/', r"\E$/^\Q").replace('*', r"\E.*\Q");
        format!(r"^\Q{name}\E$")
    };
    names.iter().map(quote).collect::<Vec<_>>().join("|")
}

fn judge<'a>(failure: Option<&'a Failure>, exit: Exit, output: &str) -> Result<Outcome<'a>> {
    let success = exit == Exit::Success;
    let Some(failure) = failure else {
        ensure!(
            success,
            "failed, and is not in expected.toml\n{}",
            excerpt(output)
        );
        return passed_or_skipped(output);
    };
    ensure!(!success, "no longer fails; remove it from expected.toml");
    ensure!(
        output.contains(&failure.output) && failure.hangs == (exit == Exit::Hung),
        "should print `{}` and {}, but failed differently. The listed reason: {}\n{}",
        failure.output,
        if failure.hangs { "hang" } else { "exit" },
        failure.reason,
        excerpt(output)
    );
    let category = &failure.category;
    Ok(Outcome::Failed { category })
}

/// Unlike Go, treats a test as skipped if all of its subtests are.
fn passed_or_skipped(output: &str) -> Result<Outcome<'static>> {
    let names = |marker: &str| -> Vec<&str> {
        let results = output.split(marker).skip(1);
        results.filter_map(|rest| rest.split(' ').next()).collect()
    };
    let passed = names("--- PASS: ");
    let skipped = names("--- SKIP: ");
    let is_leaf = |name: &&str| {
        let prefix = format!("{name}/");
        !passed
            .iter()
            .chain(&skipped)
            .any(|other| other.starts_with(&prefix))
    };
    if passed.iter().any(is_leaf) {
        Ok(Outcome::Passed)
    } else if skipped.is_empty() {
        bail!("reported no result")
    } else {
        Ok(Outcome::Skipped)
    }
}

/// Returns the last lines before any stack dump, without progress messages.
fn excerpt(output: &str) -> String {
    let lines = output
        .lines()
        .take_while(|line| !line.contains("[running]:"));
    let noise = [
        "logger.go:",
        r#""level":"info""#,
        " is ignored: ",
        " test cluster...",
    ];
    let lines = lines.filter(|line| !noise.iter().any(|text| line.contains(text)));
    let lines: Vec<_> = lines.map(|line| format!("    {line:.300}")).collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_result_is_accepted() {
        use Exit::{Failure, Hung, Success};
        let entry = "category = 'v2'\nreason = 'r'\ntests = []\noutput = 'no v2'\nhangs = ";
        let [exits, hangs] =
            [false, true].map(|hangs| toml::from_str(&format!("{entry}{hangs}")).unwrap());
        let passed = Some(Outcome::Passed);
        let skipped = Some(Outcome::Skipped);
        let failed = Some(Outcome::Failed { category: "v2" });
        let table = [
            (None, Success, "--- PASS: A (1s)", passed),
            (None, Success, "--- SKIP: A (1s)", skipped),
            (None, Success, "--- PASS: A \n--- SKIP: A/x ", skipped),
            (None, Success, "--- SKIP: A/xy \n--- PASS: A/x ", passed),
            (None, Success, "no tests to run\nPASS", None),
            (None, Failure, "--- PASS: A (1s)", None),
            (Some(&exits), Failure, "error: no v2", failed),
            (Some(&exits), Success, "error: no v2", None),
            (Some(&exits), Failure, "panic: test timed out", None),
            (Some(&hangs), Hung, "error: no v2", failed),
            (Some(&hangs), Failure, "error: no v2", None),
        ];
        for (failure, exit, output, outcome) in table {
            assert_eq!(judge(failure, exit, output).ok(), outcome, "{output}");
        }
    }
}
