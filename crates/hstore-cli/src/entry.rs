//! The entry points: parse the arguments, then run one command or the shell.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use futures::future::LocalBoxFuture;
use hstore_term::Exit;
use hstore_term::output::eprint_line;
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;

use crate::app::App;
use crate::args::{Cli, Command, first_paragraph, missing_subcommand, print_help, usage};
use crate::failure::Failure;
use crate::repl;
use crate::run::signals;
use crate::shell::Server;

/// Parses and runs `arguments`, which starts with the program name.
///
/// The future is boxed so that it is compiled here, and not again in each crate that awaits it.
pub(crate) fn start(arguments: Vec<OsString>) -> LocalBoxFuture<'static, ExitCode> {
    Box::pin(main(arguments))
}

async fn main(arguments: Vec<OsString>) -> ExitCode {
    let cli = match Cli::parse_args(&arguments) {
        Ok(cli) => cli,
        Err(error) if !error.use_stderr() => {
            print_help(&error);
            return Exit::Ok.into();
        }
        Err(error) => return usage_error(&error, &arguments).into(),
    };
    let app = App {
        global: cli.global,
        server: None,
    };
    app.global.notes.iter().for_each(|note| app.note(note));
    match cli.command {
        Some(Command::Shell { keep_going }) => {
            repl::run(&app, keep_going || cli.keep_going).await.into()
        }
        Some(command) => match app.run_once(&command).await {
            Ok(()) => Exit::Ok.into(),
            // The child process has already reported its own error.
            Err(Failure::ChildFailed { exit }) => {
                if signals::take_pending() == Some(Signal::INT) {
                    // bash continues a script after Ctrl-C, unless the command has died of it.
                    let _best_effort = emulate_default_handler(Signal::INT.as_raw());
                }
                ExitCode::from(exit)
            }
            Err(failure) => {
                let exit = app.report(&failure);
                failure.child_exit_code().unwrap_or(exit as u8).into()
            }
        },
        None => repl::run(&app, cli.keep_going).await.into(),
    }
}

/// Runs the shell against `hosts` with default options.
pub(crate) async fn shell(hosts: Vec<String>, server: Option<Server>) -> Exit {
    let mut app = App {
        server,
        ..App::default()
    };
    app.global.host = hosts;
    app.global.is_embedded = true;
    repl::run(&app, false).await
}

fn usage_error(error: &clap::Error, arguments: &[OsString]) -> Exit {
    if wants_json(arguments) {
        let text = if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            missing_subcommand(&Cli::grammar(), arguments)
        } else {
            usage(error)
        };
        eprint_line(Failure::Usage(first_paragraph(&text)).json());
    } else if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        print_help(error);
    } else {
        App::default().report(&Failure::Usage(usage(error)));
    }
    Exit::Usage
}

/// Returns whether JSON output was requested, as a best effort on arguments that failed to parse.
fn wants_json(arguments: &[OsString]) -> bool {
    let texts: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let is_pair =
        |pair: &[&str]| matches!(pair, ["--output" | "-o" | "--write-out" | "-w", "json"]);
    let flags = [
        "--json",
        "--output=json",
        "-ojson",
        "-o=json",
        "--write-out=json",
        "-wjson",
        "-w=json",
    ];
    texts.windows(2).any(is_pair) || flags.iter().any(|flag| texts.contains(flag))
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_flag_is_detected_in_invalid_arguments() {
        for (line, expected) in [
            ("x --output json", true),
            ("x -o json", true),
            ("x --json", true),
            ("x --output=json", true),
            ("x --output table json", false),
            ("x json", false),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(wants_json(&arguments), expected, "{line}");
        }
    }
}
