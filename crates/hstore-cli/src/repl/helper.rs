//! The rustyline helper: tab completion and inline hints.

use std::borrow::Cow;

use hstore_client::change::BUILT_IN_NAMES;
use hstore_client::v1::Member;
use rustyline::Context;
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hinter, HistoryHinter};
use rustyline::validate::Validator;

use super::grammar::{Completion, Grammar};
use super::keys::{HINT_TIMEOUT, KeyCompleter, TAB_TIMEOUT};
use super::monitor::ClusterMonitor;
use crate::text::{DIM, paint};
use crate::words;

pub(super) struct Helper {
    pub(super) grammar: Grammar,
    pub(super) keys: KeyCompleter,
    pub(super) cluster: ClusterMonitor,
    pub(super) color: bool,
    /// Whether the line continues a command, so that its first word is not a command name.
    pub(super) is_continuation: bool,
}

impl Helper {
    /// Returns the completions for the partial word `last`.
    fn candidates(&self, before: &[String], last: &[u8], for_tab: bool) -> Vec<Vec<u8>> {
        let typed = String::from_utf8_lossy(last);
        let all: Vec<Vec<u8>> = match self.grammar.complete(before, &typed) {
            Completion::OneOf(words) => words.into_iter().map(String::into_bytes).collect(),
            Completion::Key if self.cluster.connected() && (for_tab || !last.is_empty()) => {
                let timeout = if for_tab { TAB_TIMEOUT } else { HINT_TIMEOUT };
                let keys = self.keys.with_prefix(last, timeout);
                keys.into_iter().map(|key| key.to_vec()).collect()
            }
            Completion::Function { with_built_ins } => {
                let built_ins = BUILT_IN_NAMES.iter().filter(|_| with_built_ins);
                let mut names: Vec<String> = built_ins.map(|name| (*name).to_owned()).collect();
                if for_tab && self.cluster.connected() {
                    names.extend(self.keys.functions());
                }
                names.into_iter().map(String::into_bytes).collect()
            }
            Completion::Node => self.members().map(|it| it.name.into_bytes()).collect(),
            Completion::Host => self
                .members()
                .flat_map(|it| [it.name, it.client_address])
                .map(String::into_bytes)
                .collect(),
            Completion::Key | Completion::File | Completion::Free => Vec::new(),
        };
        all.into_iter()
            .filter(|word| word.starts_with(last))
            .collect()
    }

    fn members(&self) -> impl Iterator<Item = Member> {
        let members = self.cluster.description().unwrap_or_default().members;
        members.into_iter().filter_map(|status| status.member)
    }
}

impl Completer for Helper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        context: &Context<'_>,
    ) -> Result<(usize, Vec<Pair>), ReadlineError> {
        let (Ok((before, last)), false) = (words::split_last(&line[..pos]), self.is_continuation)
        else {
            return Ok((pos, Vec::new()));
        };
        let typed = String::from_utf8_lossy(&last.bytes);
        if self.grammar.complete(&before, &typed) == Completion::File {
            return FilenameCompleter::new().complete(line, pos, context);
        }
        let candidates = self.candidates(&before, &last.bytes, true);
        let suffix = if candidates.len() == 1 { " " } else { "" };
        let pairs = candidates.iter().map(|word| Pair {
            display: words::quote(word),
            replacement: words::quote(word) + suffix,
        });
        Ok((last.start, pairs.collect()))
    }
}

impl Hinter for Helper {
    type Hint = String;

    fn hint(&self, line: &str, pos: usize, context: &Context<'_>) -> Option<String> {
        if self.is_continuation || pos < line.len() || line.trim().is_empty() {
            return None;
        }
        if let Some(hint) = HistoryHinter::new().hint(line, pos, context) {
            return Some(hint);
        }
        let (before, last) = words::split_last(line).ok()?;
        if last.bytes.is_empty() {
            return self.grammar.missing(&before);
        }
        // Hint only if the candidate's quoting matches the text typed so far.
        let typed = &line[last.start..];
        let best = self
            .candidates(&before, &last.bytes, false)
            .into_iter()
            .map(|word| words::quote(&word))
            .find(|word| word.starts_with(typed) && word != typed)?;
        Some(best[typed.len()..].to_owned())
    }
}

impl Highlighter for Helper {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        paint(self.color, DIM, hint).into()
    }
}

impl Validator for Helper {}

impl rustyline::Helper for Helper {}
