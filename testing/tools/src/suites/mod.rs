//! `cargo xtask suites`: runs etcd's end-to-end tests and Kubernetes' storage tests.
//!
//! Invariants:
//! - The tests execute the server itself, under the name `etcd`, with the flags that they choose.
//! - No test is retried.
//! - A complete run against hstore has exactly the results that the documentation states.

mod build;
mod case;
mod counts;
mod expected;

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use hstore_harness::{parallel, shell, tools};
use serde::de::DeserializeOwned;

pub(crate) use build::build_go_program;
use case::Outcome;
use expected::Expected;

/// Options of `suites`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only tests whose name, such as `etcd/TestCtlV3Put`, contains one of these strings.
    filters: Vec<String>,
    /// Test this hstore or etcd binary instead of the debug build.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Compile the suites, but neither build the server nor run a test.
    #[arg(long)]
    build_only: bool,
    /// Run only the tests that assert latencies, one at a time. They need an idle machine.
    #[arg(long)]
    latency: bool,
    /// The number of tests to run at once. Most of them wait more than they compute.
    #[arg(long, default_value_t = 6, conflicts_with = "latency")]
    jobs: usize,
    /// Write the counts to docs/etcd-compatibility.md instead of checking them.
    #[arg(long, conflicts_with_all = ["filters", "latency", "build_only"])]
    update: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suite {
    Etcd,
    Kubernetes,
}

impl Suite {
    const ALL: [Self; 2] = [Self::Etcd, Self::Kubernetes];

    fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Kubernetes => "kubernetes",
        }
    }
}

struct Dirs {
    /// The files in this repository.
    config: PathBuf,
    /// Debian's packages.
    sources: PathBuf,
    /// Everything that the task writes.
    work: PathBuf,
}

impl Dirs {
    fn create() -> Result<Dirs> {
        tools::find("suites", "go")?;
        let target = shell::target()?;
        let dirs = Dirs {
            config: shell::root().join("testing/interop/suites"),
            sources: target.join("tools/suites").canonicalize()?,
            work: target.join("suites"),
        };
        fs::create_dir_all(&dirs.work)?;
        Ok(dirs)
    }

    fn program(&self, suite: Suite) -> PathBuf {
        self.work.join(format!("{}.test", suite.name()))
    }

    fn read_config<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        let path = self.config.join(name);
        let read = || anyhow::Ok(toml::from_str(&fs::read_to_string(&path)?)?);
        read().with_context(|| format!("cannot read {}", path.display()))
    }
}

/// Builds the suites and runs the selected tests.
pub(crate) fn run(options: &Options) -> Result<()> {
    let dirs = Dirs::create()?;
    // A run waits for another, such as a `--build-only` in the background.
    let lock = File::create(dirs.work.join("lock"))?;
    lock.lock()?;
    let versions = fs::read_to_string(dirs.sources.join("versions"))?;
    let versions = versions.trim().replace('\n', ", ");
    build::build(&dirs, &versions)?;
    if options.build_only {
        return Ok(());
    }
    let mut expected: Expected = dirs.read_config("expected.toml")?;
    let result = test(options, &dirs, &mut expected);
    if result.is_err() && versions != expected.versions {
        eprintln!(
            "note: the tests may have changed: expected.toml was written for {}, but these are {versions}",
            expected.versions
        );
    }
    result
}

fn test(options: &Options, dirs: &Dirs, expected: &mut Expected) -> Result<()> {
    prepare(
        dirs,
        &shell::server_or_debug_build(options.server.as_deref())?,
    )?;
    let version = shell::read(Command::new(dirs.work.join("bin/etcd")).arg("--version"))?;
    let is_hstore = version.contains("hstore");
    if !is_hstore {
        expected.use_control();
    }
    let expected = &*expected;
    let tests = select(options, dirs, expected)?;
    let jobs = if options.latency { 1 } else { options.jobs };
    let tests: Vec<_> = tests.iter().collect();
    let results = parallel::map(jobs, &tests, |&(suite, test)| {
        if !options.latency && expected.latency.contains(test) {
            return Ok((*suite, Outcome::NotRun));
        }
        anyhow::Ok((*suite, run_test(dirs, expected, *suite, test)?))
    });
    let outcomes: Vec<_> = results.iter().flatten().copied().collect();
    let table = counts::table(&outcomes, &expected.categories);
    println!("\n{table}\n");
    let mut unexpected = Vec::new();
    for ((suite, test), result) in tests.iter().zip(&results) {
        if let Err(error) = result {
            println!("{error:#}\n");
            unexpected.push(format!("{}/{test}", suite.name()));
        }
    }
    ensure!(
        unexpected.is_empty(),
        "these tests contradict testing/interop/suites/expected.toml: {}",
        unexpected.join(" ")
    );
    if is_hstore && options.filters.is_empty() && !options.latency {
        let page = shell::root().join("docs/etcd-compatibility.md");
        counts::publish(&page, &table, options.update)?;
    }
    Ok(())
}

/// Clears the previous run, links the programs under test, and tries the sandbox.
fn prepare(dirs: &Dirs, server: &Path) -> Result<()> {
    let server = server
        .canonicalize()
        .with_context(|| format!("cannot find the server {}", server.display()))?;
    for dir in ["bin", "logs", "tmp"].map(|name| dirs.work.join(name)) {
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(dir)?;
    }
    let bin = dirs.work.join("bin");
    symlink(server, bin.join("etcd"))?;
    for program in ["etcdctl", "etcdutl"] {
        symlink(tools::find("etcd", program)?, bin.join(program))?;
    }
    shell::read(case::sandbox(dirs, 60)?.args(["curl", "--version"]))
        .context("the tests need curl, iproute2, util-linux, and root or user namespaces")?;
    Ok(())
}

fn select(options: &Options, dirs: &Dirs, expected: &Expected) -> Result<Vec<(Suite, String)>> {
    let mut tests = Vec::new();
    for suite in Suite::ALL {
        let list = shell::read(Command::new(dirs.program(suite)).arg("-test.list=^Test"))?;
        let names: Vec<_> = list.lines().map(str::to_owned).collect();
        if suite == Suite::Etcd {
            expected
                .validate(&names)
                .context("testing/interop/suites/expected.toml is invalid")?;
        }
        tests.extend(names.into_iter().map(|name| (suite, name)));
    }
    tests.retain(|(suite, test)| {
        let name = format!("{}/{test}", suite.name());
        let matches = options.filters.iter().any(|filter| name.contains(filter));
        (matches || options.filters.is_empty())
            && (!options.latency || expected.latency.contains(test))
    });
    ensure!(
        !tests.is_empty(),
        "no test matches; names look like etcd/TestCtlV3Put or kubernetes/TestCreate"
    );
    Ok(tests)
}

/// Runs and reports the cases of a test, until one has an unexpected result.
fn run_test<'a>(
    dirs: &Dirs,
    expected: &'a Expected,
    suite: Suite,
    test: &'a str,
) -> Result<Outcome<'a>> {
    let mut combined = Outcome::NotRun;
    for case in expected.cases(suite, test) {
        let start = Instant::now();
        let result = case.run(dirs);
        let name = case.name;
        let line = match &result {
            Ok(Outcome::Passed) => format!("{name}: passed"),
            Ok(Outcome::Skipped | Outcome::NotRun) => format!("{name}: skipped"),
            Ok(Outcome::Failed { category }) => format!("{name}: failed as expected ({category})"),
            Err(_) => format!("{name}: FAILED"),
        };
        println!(
            "{:5.1} s  {}/{line}",
            start.elapsed().as_secs_f64(),
            suite.name()
        );
        combined = combined.max(result?);
    }
    Ok(combined)
}
