//! The hstore server: its configuration, the lifecycle of a server process, and the commands that
//! manage local and remote nodes.
//!
//! This crate assembles `hstore-runtime` and `hstore-api` around a node. It must not contain store
//! logic. Imports lead only from `commands` to `args`, the daemon in `serve`, and `reach`.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod arenas;
mod args;
mod commands;
mod discovery;
mod ports;
mod reach;
mod render;
mod route;
mod serve;
mod settings;

use std::process::ExitCode;

use hstore_core::error::ErrorCode;
use hstore_term::{CommandError, Exit, arguments, command_error, output, sink};

use args::{Cli, CliCommand};
use commands::etcd_mode;

// Injected bugs may only be compiled into the simulator.
const _: () = assert!(!hstore_core::injected_bugs::BUILT_IN);

/// Parses the command line, runs the command and returns its exit code.
pub fn main() -> ExitCode {
    hstore_runtime::scratch::finish_interrupted();
    if let Err(error) = arguments::hide_secrets() {
        error.print(false);
        return error.exit.into();
    }
    hstore_runtime::survive_file_size_limit();
    let exit = run();
    sink::flush();
    exit
}

fn run() -> ExitCode {
    let arguments = arguments::original();
    if etcd_mode::is_requested(&arguments) {
        arenas::share_early(None);
        let result = etcd_mode::run(&arguments).inspect_err(|err| err.print(false));
        return ExitCode::from(result.unwrap_or_else(|err| err.exit) as u8);
    }
    let cli = match Cli::parse_args(&arguments) {
        Ok(cli) => cli,
        Err(error) => return ExitCode::from(report_parse_error(&error) as u8),
    };
    let launch = match &cli.command {
        CliCommand::Start(launch) => Some(launch),
        CliCommand::Join(join) => Some(&join.launch),
        _ => None,
    };
    if let Some(launch) = launch {
        arenas::share_early(Some(&launch.flags.0));
    }
    // A node writes before its log starts, and a restarted one may inherit a full pipe.
    if launch.is_some_and(|it| !it.detach && !it.background && !it.shell) {
        let _reported_when_the_log_starts = sink::queue_streams(None);
    }
    let checked = etcd_mode::check_variables(&cli.command);
    let json = cli.output.is_json();
    // A background process reports errors through its pipe, and its stderr is the log file.
    let print_errors = !launch.is_some_and(|it| it.background);
    // The result of a start is the node, whatever became of its banner.
    let needs_output = launch.is_none() && !matches!(cli.command, CliCommand::Local(_));
    let result = checked.and_then(|()| execute(commands::run(cli)));
    let result = result.and_then(|exit| match sink::stdout_error() {
        Some(error) if needs_output && exit == Exit::Ok => {
            let lost = command_error!(FileUnusable, "cannot write to standard output: {error}");
            Err(lost.hint("the command itself has run, but its output is lost"))
        }
        _ => Ok(exit),
    });
    let exit = match result {
        Ok(exit) => exit,
        Err(err) => {
            if print_errors {
                err.print(json);
            } else {
                tracing::error!(code = %err.code, "{err}");
            }
            err.exit
        }
    };
    ExitCode::from(exit as u8)
}

fn execute<T>(command: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(1)
        .thread_name("hstore")
        .build();
    match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(command);
            // Do not wait for remaining tasks: one may be a prompt blocked on stdin.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(command_error!(
            Internal,
            "cannot start the async runtime: {error}"
        )),
    }
}

/// Prints a usage error, or the requested help or version text.
fn report_parse_error(error: &clap::Error) -> Exit {
    if !error.use_stderr() {
        // A closed pipe is not an error.
        let _closed = error.print();
        return Exit::Ok;
    }
    let arguments: Vec<String> = std::env::args().collect();
    let flags = ["--json", "--output=json", "-ojson", "-o=json"];
    let json = arguments
        .iter()
        .any(|argument| flags.contains(&&**argument))
        || arguments
            .windows(2)
            .any(|pair| pair == ["--output", "json"] || pair == ["-o", "json"]);
    if json {
        let text = error.render().to_string();
        let first = text.lines().next().unwrap_or_default();
        let message = first.strip_prefix("error: ").unwrap_or(first);
        CommandError::new(ErrorCode::InvalidArgument, message).print(true);
    } else {
        let text = error.render().to_string();
        let text = match text.strip_prefix("error: ") {
            Some(rest) => format!("error[{}]: {rest}", ErrorCode::InvalidArgument),
            None => text,
        };
        output::eprint_line(text.trim_end());
    }
    Exit::Usage
}
