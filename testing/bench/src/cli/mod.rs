//! The command line: a row of the table of benchmarks, and the common options.

#[cfg(test)]
pub(crate) mod tests;

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::builder::TypedValueParser as _;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches as _, value_parser};

use crate::document;
use crate::operation::{Dataset, POOL_BYTES};
use crate::runner::{Runner, Setup};
use crate::security::Security;
use crate::system::System;

/// A setting that several benchmarks have, with its default. Its value is in the [`Runner`].
#[derive(Clone, Copy)]
pub(crate) enum Common {
    /// The benchmark always measures both etcd and hstore.
    Etcd,
    /// The benchmark measures etcd and hstore, unless `--only` selects one.
    Stores,
    /// Like `Stores`, but `--only` takes any name, which the runner checks.
    NamedStores,
    /// The clusters use mutual TLS and a restricted user, unless `--plaintext` is given.
    Authenticated,
    /// The benchmark runs this further program of the workspace.
    Tool(&'static str),
    /// The result has no section in the documents.
    Unpublished,
    Rounds(&'static str),
    Seconds(&'static str),
    /// `--seconds` as an integer with a maximum.
    WholeSeconds(&'static str, u32),
    Keys(&'static str),
    ValueBytes(&'static str),
}

impl Common {
    fn arg(self) -> Option<Arg> {
        let option = |name, help| Arg::new(name).long(name).value_name("N").help(help);
        let seconds = option("seconds", "Duration of each run or phase, in seconds");
        let only = option("only", "Measure only these stores, and update no document")
            .value_name("NAME")
            .value_delimiter(',')
            .action(ArgAction::Append);
        Some(match self {
            Common::Etcd | Common::Tool(_) | Common::Unpublished => return None,
            Common::Stores => only.value_parser(["etcd", "hstore"]),
            Common::NamedStores => only,
            Common::Authenticated => Arg::new("plaintext")
                .long("plaintext")
                .help("Run without TLS and authentication, and update no document")
                .action(ArgAction::SetTrue),
            Common::Rounds(default) => option("rounds", "Number of rounds")
                .default_value(default)
                .value_parser(value_parser!(u32).range(1..)),
            Common::Seconds(default) => seconds
                .default_value(default)
                .value_parser(|text: &str| anyhow::Ok(Duration::try_from_secs_f64(text.parse()?)?)),
            Common::WholeSeconds(default, max) => {
                let range = value_parser!(u64).range(1..=max.into());
                let parser = range.map(Duration::from_secs);
                seconds.default_value(default).value_parser(parser)
            }
            Common::Keys(default) => option("keys", "Number of keys")
                .default_value(default)
                .value_parser(value_parser!(u64).range(1..)),
            Common::ValueBytes(default) => option("value-bytes", "Value size, in bytes")
                .default_value(default)
                .value_parser(value_parser!(u32).range(..=POOL_BYTES as i64)),
        })
    }
}

type Configure = dyn Fn(&ArgMatches, &mut Runner) -> Result<()>;
type Start = dyn FnOnce(&ArgMatches, Runner) -> Result<()>;

/// A row of the table of benchmarks.
pub(crate) struct Benchmark {
    name: &'static str,
    /// The summary, and the options that affect the result.
    command: Command,
    /// The settings before the options apply. Without systems, the benchmark starts no server.
    runner: Runner,
    configure: Box<Configure>,
    start: Box<Start>,
}

impl Benchmark {
    /// Describes a benchmark of hstore. `measure` receives its own options, and returns Markdown.
    pub(crate) fn new<Options: Args>(
        name: &'static str,
        measure: impl AsyncFnOnce(&Runner, &Options) -> Result<String> + 'static,
    ) -> Benchmark {
        let start = |matches: &ArgMatches, runner: Runner| {
            let options = Options::from_arg_matches(matches)?;
            let setup = Setup::from_arg_matches(matches)?;
            runner.run(&setup, async |runner| measure(runner, &options).await)
        };
        let mut benchmark = Benchmark::without_server(name, |_: &Options| Ok(()));
        benchmark.runner.systems = vec![System::Hstore];
        benchmark.runner.section = Some((document::PATH, name));
        benchmark.start = Box::new(start);
        benchmark
    }

    /// Describes a benchmark that builds its own program and reports its own result.
    pub(crate) fn without_server<Options: Args>(
        name: &'static str,
        run: impl FnOnce(&Options) -> Result<()> + 'static,
    ) -> Benchmark {
        Benchmark {
            name,
            command: Options::augment_args(Command::new(name)),
            runner: Runner::default(),
            configure: Box::new(|_, _| Ok(())),
            start: Box::new(|matches, _| run(&Options::from_arg_matches(matches)?)),
        }
    }

    pub(crate) fn about(mut self, summary: &'static str) -> Benchmark {
        self.command = self.command.about(summary);
        self
    }

    pub(crate) fn with(mut self, settings: &[Common]) -> Benchmark {
        for setting in settings {
            match setting {
                Common::Etcd | Common::Stores | Common::NamedStores => {
                    self.runner.systems = System::ALL.to_vec();
                }
                Common::Authenticated => self.runner.security = Security::Authenticated,
                Common::Tool(tool) => self.runner.tool = Some(tool),
                Common::Unpublished => self.runner.section = None,
                _ => {}
            }
            self.command = self.command.args(setting.arg());
        }
        self
    }

    /// Lets `configure` reject options or adjust the runner, before the build takes its time.
    pub(crate) fn configured_by<Options: Args + 'static>(
        mut self,
        configure: fn(&mut Runner, &Options) -> Result<()>,
    ) -> Benchmark {
        self.configure =
            Box::new(move |it, runner| configure(runner, &Options::from_arg_matches(it)?));
        self
    }

    fn subcommand(&self) -> Command {
        if self.runner.systems.is_empty() {
            return self.command.clone();
        }
        let summary = self.command.get_about().cloned().unwrap_or_default();
        Setup::augment_args(self.command.clone()).about(summary)
    }

    /// Returns the command that repeats a run, with its defaults and without local directories.
    fn command_line(&self, matches: &ArgMatches) -> String {
        let source = |arg: &Arg| matches.value_source(arg.get_id().as_str());
        let is_given = |arg| source(arg) == Some(ValueSource::CommandLine);
        let mut words = vec![format!("cargo xtask bench {}", self.name)];
        for arg in self.command.get_arguments() {
            let Some(flag) = arg.get_long() else { continue };
            let conflicts = self.command.get_arg_conflicts_with(arg);
            if !arg.get_action().takes_values() {
                words.extend(is_given(arg).then(|| format!("--{flag}")));
            } else if !conflicts.into_iter().any(is_given) {
                let occurrences = matches.get_raw_occurrences(arg.get_id().as_str());
                for values in occurrences.into_iter().flatten() {
                    let values: Vec<_> = values.map(|it| it.to_string_lossy()).collect();
                    words.push(format!("--{flag} {}", display_value(&values.join(","))));
                }
            }
        }
        words.join(" ")
    }
}

/// Quotes a value with spaces, and omits the directory of `NAME=PATH`.
fn display_value(value: &str) -> String {
    let named_path = value.split_once('=');
    match named_path.and_then(|(name, path)| Some((name, Path::new(path).file_name()?))) {
        Some((name, file)) => format!("{name}={}", file.display()),
        None if value.contains(' ') => format!("'{value}'"),
        None => value.to_owned(),
    }
}

/// A benchmark with valid options.
pub(crate) struct Invocation {
    start: Box<Start>,
    pub(crate) matches: ArgMatches,
    pub(crate) runner: Runner,
}

impl Invocation {
    pub(crate) fn start(self) -> Result<()> {
        (self.start)(&self.matches, self.runner)
    }
}

/// Parses the words after `cargo xtask`. A usage error or a request for help is a `clap::Error`.
pub(crate) fn parse(benchmarks: Vec<Benchmark>, mut words: Vec<OsString>) -> Result<Invocation> {
    if words.first().is_some_and(|word| word == "help") {
        words.remove(0);
        words.push("--help".into());
    }
    let bench = Command::new("bench")
        .about("Run a benchmark")
        .subcommands(benchmarks.iter().map(Benchmark::subcommand));
    let xtask = Command::new("xtask").bin_name("cargo xtask");
    let xtask = xtask.no_binary_name(true).subcommand(bench);
    let all = xtask.try_get_matches_from(words)?;
    let selected = all.subcommand().and_then(|(_, bench)| bench.subcommand());
    let (name, matches) = selected.context("`cargo xtask bench --help` lists the benchmarks")?;
    let benchmark = benchmarks.into_iter().find(|it| it.name == name);
    let benchmark = benchmark.expect("each subcommand is a row");
    let value_bytes = value::<u32>(matches, "value-bytes") as usize;
    let mut runner = Runner {
        rounds: value(matches, "rounds"),
        duration: value(matches, "seconds"),
        dataset: Dataset::new(value(matches, "keys"), value_bytes),
        command: benchmark.command_line(matches),
        ..benchmark.runner
    };
    if value(matches, "plaintext") {
        runner.security = Security::Plaintext;
        runner.section = None;
    }
    (benchmark.configure)(matches, &mut runner)?;
    if let Ok(Some(only)) = matches.try_get_many::<String>("only") {
        runner.select(&only.map(String::as_str).collect::<Vec<_>>())?;
    }
    Ok(Invocation {
        start: benchmark.start,
        matches: matches.clone(),
        runner,
    })
}

/// Returns the value of a common option, or zero if the benchmark lacks it.
fn value<T: Copy + Default + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    let value = matches.try_get_one(name).ok().flatten();
    value.copied().unwrap_or_default()
}
