//! Runs the blocking line editor on a dedicated thread.
//!
//! A bracketed paste arrives as one input of several lines. For any other paste, rustyline's
//! `buffer-redux` feature keeps the bytes that it has read beyond the first line.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use hstore_term::output::{eprint_line, eprint_text};
use rustyline::config::Configurer;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{ColorMode, CompletionType, Config, Editor as Readline, ExternalPrinter};
use tokio::sync::mpsc;

use super::commands::Commands;
use super::helper::Helper;
use super::history::SavedHistory;
use crate::failure::Failure;

const HISTORY_LINES_MAX: usize = 10_000;

const CONTINUATION_PROMPT: &str = "... ";

/// The prompt, plain and styled.
type Prompt = (String, String);

/// A handle to the editor thread.
pub(super) struct Editor {
    prompts: SyncSender<(Prompt, bool)>,
    events: mpsc::Receiver<rustyline::Result<String>>,
}

/// Prints lines above the prompt without disturbing the input, falling back to stderr.
pub(super) type Printer = Box<dyn FnMut(String) + Send>;

impl Editor {
    /// Starts the editor thread. History is persisted to `file`, if given.
    pub(super) fn start(helper: Helper, file: Option<&Path>) -> Result<(Editor, Printer), Failure> {
        let failure = |error: ReadlineError| Failure::io("terminal", std::io::Error::other(error));
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .color_mode(if helper.color {
                ColorMode::Enabled
            } else {
                ColorMode::Disabled
            })
            .history_ignore_dups(true)
            .map_err(failure)?
            .max_history_size(HISTORY_LINES_MAX)
            .map_err(failure)?
            .history_ignore_space(true)
            .auto_add_history(false)
            .build();
        let saved = file.map(|path| SavedHistory::open(path.into(), &config));
        let mut readline: Readline<Helper, FileHistory> =
            Readline::with_config(config).map_err(failure)?;
        readline.set_helper(Some(helper));
        readline.set_completion_show_all_if_ambiguous(false);
        if let Some(file) = file {
            // The shell works without its earlier history.
            let _load_failed = readline.load_history(file).is_err();
        }
        let printer: Printer = match readline.create_external_printer() {
            Ok(mut printer) => Box::new(move |line| {
                let _ignored = printer.print(line).is_err();
            }),
            Err(_) => Box::new(eprint_text),
        };
        let (prompts, prompt_rx) = sync_channel(1);
        let (event_tx, events) = mpsc::channel(1);
        std::thread::Builder::new()
            .name("line-editor".to_owned())
            .spawn(move || serve(&mut readline, saved, &prompt_rx, &event_tx))
            .map_err(|error| Failure::io("line editor thread", error))?;
        Ok((Editor { prompts, events }, printer))
    }

    /// Returns the next pasted command, or prompts for one. `discard` drops the rest of a paste.
    pub(super) async fn read_command(
        &mut self,
        prompt: Prompt,
        discard: bool,
    ) -> rustyline::Result<String> {
        if self.prompts.send((prompt, discard)).is_err() {
            return Err(ReadlineError::Eof);
        }
        self.events.recv().await.unwrap_or(Err(ReadlineError::Eof))
    }
}

fn serve(
    readline: &mut Readline<Helper, FileHistory>,
    mut saved: Option<SavedHistory>,
    prompt_rx: &Receiver<(Prompt, bool)>,
    event_tx: &mpsc::Sender<rustyline::Result<String>>,
) {
    let mut commands = Commands::interactive();
    while let Ok((prompt, discard)) = prompt_rx.recv() {
        if discard && commands.discard() {
            eprint_line("note: the remaining pasted lines did not run");
        }
        let event = next_command(readline, &mut commands, &prompt);
        if let Ok(line) = &event {
            let _is_repeated = readline.add_history_entry(line.as_str());
            if let Some(saved) = &mut saved {
                saved.record(line);
            }
        }
        if event_tx.blocking_send(event).is_err() {
            return;
        }
    }
}

fn next_command(
    readline: &mut Readline<Helper, FileHistory>,
    commands: &mut Commands,
    prompt: &Prompt,
) -> rustyline::Result<String> {
    loop {
        if let Some((_, command)) = commands.next() {
            return Ok(command);
        }
        let is_continuation = !commands.pending().is_empty();
        if let Some(helper) = readline.helper_mut() {
            helper.is_continuation = is_continuation;
        }
        let input = if is_continuation {
            readline.readline(CONTINUATION_PROMPT)
        } else {
            readline.readline(prompt)
        };
        match input {
            Ok(lines) => commands.push(&lines),
            Err(ReadlineError::Interrupted | ReadlineError::Eof) if commands.discard() => {
                eprint_line("note: discarded the unfinished command");
                return Err(ReadlineError::Interrupted);
            }
            Err(error) => return Err(error),
        }
    }
}
