//! The shell, which runs commands interactively or from a script.
//!
//! Invariant: a failed command never exits an interactive shell.

mod commands;
mod editor;
mod grammar;
mod helper;
mod history;
mod keys;
mod monitor;
mod nodes;
mod notices;
mod script;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::error::ErrorKind;
use hstore_client::Client;
use hstore_term::Exit;
use hstore_term::output::eprint_line;
use rustix::process::Signal;
use rustyline::error::ReadlineError;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

use self::editor::{Editor, Printer};
use self::grammar::Grammar;
use self::helper::Helper;
use self::keys::KeyCompleter;
use self::monitor::ClusterMonitor;
use self::notices::ConnectionState;
use crate::app::App;
use crate::args::{Command, Global, ShellLine, missing_subcommand, print_help, usage};
use crate::failure::Failure;
use crate::input::PROMPTS;
use crate::run::signals;
use crate::shell::Server;
use crate::words;

/// Delay before a slow command triggers a note about the cluster's health.
const SLOW_COMMAND_DELAY: Duration = Duration::from_secs(2);

/// Runs the interactive shell on a terminal, and otherwise executes stdin as a script.
pub(crate) async fn run(app: &App, keep_going: bool) -> Exit {
    let is_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    match app.connect().await {
        Ok((client, _context)) if is_terminal => interactive(app, client).await,
        Ok((client, _context)) => script::run(app, client, keep_going).await,
        Err(failure) => app.report(&failure),
    }
}

/// The action that a shell line requests.
enum ParsedLine<'a> {
    /// A blank line or a comment.
    Empty,
    /// Help text, which clap returns as an error.
    Help(clap::Error),
    Clear,
    /// A command of the server, with its arguments.
    Node(&'a Server, Vec<OsString>),
    /// `exit` or `quit`.
    Exit,
    /// A command with the global options given on its line.
    Command(Box<(Global, Command)>),
}

/// Tokenizes and parses a line.
fn parse<'a>(line: &str, server: Option<&'a Server>) -> Result<ParsedLine<'a>, Failure> {
    let words = words::split(line).map_err(|error| Failure::Usage(error.to_string()))?;
    if words.is_empty() {
        return Ok(ParsedLine::Empty);
    } else if let Some((server, words)) = server.zip(nodes::parse(&words)) {
        return Ok(ParsedLine::Node(server, words));
    }
    match ShellLine::parse_args(&words) {
        Ok(ShellLine {
            mut global,
            command,
        }) => {
            global.notes.extend(words::notes(line));
            Ok(match command {
                Command::Clear => ParsedLine::Clear,
                Command::Exit => ParsedLine::Exit,
                command => ParsedLine::Command(Box::new((global, command))),
            })
        }
        Err(error) if !error.use_stderr() => Ok(ParsedLine::Help(error)),
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let message = missing_subcommand(&ShellLine::grammar(), &words);
            Err(Failure::Usage(format!("{message}; see `help`")))
        }
        Err(error) => Err(Failure::Usage(match words::advice(line) {
            Some(advice) => format!("{}\n  hint: {advice}", usage(&error)),
            None => usage(&error),
        })),
    }
}

/// Runs the interactive shell until the user exits.
async fn interactive(app: &App, client: Client) -> Exit {
    // Dropping the set stops the background tasks.
    let mut tasks = JoinSet::new();
    let cluster = ClusterMonitor::start(client.clone(), &mut tasks).await;
    // Reconnecting cannot fix the TLS settings.
    if let Some(failure) = cluster.tls_failure() {
        return app.report(&failure);
    }
    let helper = Helper {
        grammar: Grammar::new(),
        keys: KeyCompleter::new(client.clone(), Handle::current()),
        cluster: cluster.clone(),
        color: app.stderr_color(),
        is_continuation: false,
    };
    let (mut editor, printer) = match Editor::start(helper, history::file().as_deref()) {
        Ok(editor) => editor,
        Err(failure) => return app.report(&failure),
    };
    eprint_line(format_args!(
        "hstore {}. Type `help` for commands, Ctrl-D to exit.",
        env!("CARGO_PKG_VERSION")
    ));
    if !cluster.connected() {
        let tried: Vec<String> = client.addresses().iter().map(ToString::to_string).collect();
        eprint_line(format_args!(
            "note: no response yet from {}; retrying",
            tried.join(", ")
        ));
    }
    tasks.spawn(print_changes(cluster.clone(), printer));
    let mut was_interrupted = false;
    loop {
        let discard = std::mem::take(&mut was_interrupted);
        match editor.read_command(cluster.prompt(), discard).await {
            Ok(line) => match parse(&line, app.server.as_ref()) {
                Ok(ParsedLine::Empty) => {}
                Ok(ParsedLine::Clear) => hstore_term::output::print_raw(b"\x1b[H\x1b[2J"),
                Ok(ParsedLine::Exit) => return Exit::Ok,
                Ok(ParsedLine::Help(help)) => {
                    print_help(&help);
                    if app.server.is_some() && line.trim().eq_ignore_ascii_case("help") {
                        hstore_term::output::print_raw(nodes::HELP.as_bytes());
                    }
                }
                Ok(ParsedLine::Node(server, words)) => {
                    match nodes::run(server, &words, false).await {
                        Ok(()) | Err(Failure::ChildFailed { .. }) => {}
                        Err(failure) => _ = app.report(&failure),
                    }
                }
                Ok(ParsedLine::Command(command)) => {
                    let (global, command) = *command;
                    let line_app = app.with_overrides(&global);
                    global.notes.iter().for_each(|note| line_app.note(note));
                    let waiting = spawn_slow_notice(&command, cluster.clone());
                    let result = app.run_line(&client, &global, &command, false).await;
                    waiting.abort();
                    if let Err(failure) = result {
                        was_interrupted = line_app.report(&failure) == Exit::Interrupted;
                    }
                    if signals::take_pending().is_some_and(|signal| signal != Signal::INT) {
                        return Exit::Interrupted;
                    }
                }
                Err(failure) => {
                    app.report(&failure);
                }
            },
            // Ctrl-C discarded the line.
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => {
                eprint_line("");
                return Exit::Ok;
            }
            Err(error) => {
                return app.report(&Failure::io("terminal", std::io::Error::other(error)));
            }
        }
    }
}

/// Prints connection and health changes above the prompt.
async fn print_changes(mut cluster: ClusterMonitor, mut print: Printer) {
    let mut before = ConnectionState::new(cluster.connected(), cluster.description().as_ref());
    let mut reported_tls = false;
    while cluster.changed().await {
        reported_tls &= !cluster.connected();
        if let Some(failure) = cluster.tls_failure().filter(|_| !reported_tls) {
            print(format!("note: {failure}\n"));
            reported_tls = true;
        }
        let now = ConnectionState::new(cluster.connected(), cluster.description().as_ref());
        if let Some(note) = before.notice(&now) {
            print(format!("note: {note}\n"));
        }
        before = now;
    }
}

/// Spawns a task that prints the cluster's health if a normally fast command is slow.
fn spawn_slow_notice(command: &Command, cluster: ClusterMonitor) -> JoinHandle<()> {
    let is_long = matches!(
        command,
        Command::Import(_)
            | Command::Export(_)
            | Command::Bench(_)
            | Command::Delete(_)
            | Command::Watch(_)
            | Command::Doctor(_)
            | Command::Top(_)
            | Command::Lock(_)
            | Command::Register(_)
            | Command::Exec(_)
            | Command::Revert(_)
            | Command::Diff(_)
            | Command::Edit { .. }
            | Command::Elect(_)
    );
    let is_slow = is_slow();
    tokio::spawn(async move {
        if is_long || !is_slow.await {
            return;
        }
        let state = match cluster.description() {
            Some(description) if cluster.connected() => monitor::summary(&description),
            _ => "no node is reachable".to_owned(),
        };
        eprint_line(format_args!("note: still waiting ({state})"));
    })
}

/// Waits until a command that starts now is slow. Returns false if it has prompted the user.
fn is_slow() -> impl Future<Output = bool> {
    let prompts = PROMPTS.load(Ordering::Relaxed);
    async move {
        tokio::time::sleep(SLOW_COMMAND_DELAY).await;
        PROMPTS.load(Ordering::Relaxed) == prompts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn command_that_prompts_is_not_slow() {
        assert!(is_slow().await);
        let is_slow = is_slow();
        drop(futures::FutureExt::now_or_never(
            crate::input::wait_for_line(),
        ));
        assert!(!is_slow.await);
    }

    #[test]
    fn parses_commands_comments_help_and_exit() {
        let parse = |line| parse(line, None);
        assert!(matches!(parse("  # x"), Ok(ParsedLine::Empty)));
        assert!(matches!(parse("exit"), Ok(ParsedLine::Exit)));
        assert!(matches!(parse("QUIT"), Ok(ParsedLine::Exit)));
        let hint = parse("set color #0af").err().unwrap().to_string();
        assert!(hint.contains("write '#0af'"), "{hint}");
        assert!(matches!(parse("help"), Ok(ParsedLine::Help(_))));
        assert!(matches!(parse("set --help"), Ok(ParsedLine::Help(_))));
        for line in ["nodes", "list nodes", "list"] {
            let Ok(ParsedLine::Command(command)) = parse(line) else {
                panic!("{line}")
            };
            assert!(
                matches!(command.1, Command::Nodes | Command::List { .. }),
                "{line}"
            );
        }
        for line in ["set 'a", "nonsense", "get", "set a b c", "set a \\q"] {
            let Err(failure) = parse(line) else {
                panic!("{line}")
            };
            assert_eq!(failure.exit(), Exit::Usage, "{line}");
        }
    }
}
