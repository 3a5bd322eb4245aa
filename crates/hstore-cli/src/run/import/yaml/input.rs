//! Feeds characters to the YAML parser, and bounds what the parser can hold.
//!
//! The parser knows no read errors: it sees the end of the input, and may complete a truncated
//! value. `check` must therefore be called before each event is used.

use std::collections::VecDeque;

use hstore_term::yaml::Relaxer;

use crate::run::import::lines::Lines;
use crate::run::import::sink::Sink;
use crate::run::import::source::{RECORD_BYTES_MAX, Source, Stop, too_long};

/// Maximum number of indicators between two events. The parser may queue all tokens of a collection
/// in brackets, which takes up to 400 bytes for each indicator.
pub(in crate::run) const INDICATORS_MAX: usize = 250_000;

/// More lines than fit in the parser's lookahead.
const RECENT_LINES_MAX: usize = 16;

/// Returns whether a character can separate the tokens of a collection in brackets.
pub(in crate::run) fn is_indicator(c: char) -> bool {
    matches!(
        c,
        ',' | '[' | ']' | '{' | '}' | ':' | '?' | '"' | '\'' | '&' | '*' | '!' | '#' | '\n'
    )
}

pub(super) struct Input<'r, 'a, 'b> {
    pub(super) source: &'r mut Source<'a>,
    pub(super) sink: &'r mut Sink<'b>,
    pub(super) lines: Lines,
    /// The number of bytes that the parser has read.
    pub(super) position: usize,
    /// The position at the end of the previous top-level entry.
    pub(super) entry_start: usize,
    /// The newest lines that are indented with a tab.
    tab_lines: VecDeque<u64>,
    relaxer: Relaxer,
    /// The newest lines that the relaxer indented, with the number of added spaces.
    padded_lines: VecDeque<(u64, usize)>,
    indicators: usize,
    /// The current line, of which `text[offset..]` is unread.
    text: String,
    offset: usize,
    is_finished: bool,
    error: Option<Stop>,
}

impl<'r, 'a, 'b> Input<'r, 'a, 'b> {
    pub(super) fn new(source: &'r mut Source<'a>, sink: &'r mut Sink<'b>) -> Self {
        Input {
            source,
            sink,
            lines: Lines::default(),
            position: 0,
            entry_start: 0,
            tab_lines: VecDeque::new(),
            relaxer: Relaxer::default(),
            padded_lines: VecDeque::new(),
            indicators: 0,
            text: String::new(),
            offset: 0,
            is_finished: false,
            error: None,
        }
    }

    pub(super) fn next_char(&mut self) -> Option<char> {
        if self.error.is_some() {
            return None;
        }
        self.read().unwrap_or_else(|error| {
            self.error = Some(error);
            None
        })
    }

    /// Returns the error that ended the input early, if any.
    pub(super) fn check(&mut self) -> Result<(), Stop> {
        self.indicators = 0;
        self.error.take().map_or(Ok(()), Err)
    }

    /// Returns the first line after `line` that is indented with a tab.
    pub(super) fn tab_after(&self, line: u64) -> Option<u64> {
        self.tab_lines.iter().copied().rfind(|tab| *tab > line)
    }

    /// Converts the parser's offset in a line to a column of the file.
    pub(super) fn column(&self, line: u64, offset: usize) -> usize {
        let padded = self.padded_lines.iter().find(|padded| padded.0 == line);
        offset.saturating_sub(padded.map_or(0, |padded| padded.1)) + 1
    }

    fn read(&mut self) -> Result<Option<char>, Stop> {
        if self.offset == self.text.len() && !self.is_finished {
            let line = self.lines.next(self.source, self.sink)?;
            self.is_finished = line.is_none();
            // Without a final comment, the parser reads an empty block scalar there as a newline.
            let mut line = line.unwrap_or_else(|| "#".to_owned());
            if let spaces @ 1.. = self.relaxer.relax(&mut line) {
                self.padded_lines.truncate(RECENT_LINES_MAX - 1);
                self.padded_lines.push_front((self.lines.number, spaces));
            }
            self.text = line + "\n";
            self.offset = 0;
            if self.text.trim_start_matches(' ').starts_with('\t') && !self.text.trim().is_empty() {
                self.tab_lines.truncate(RECENT_LINES_MAX - 1);
                self.tab_lines.push_front(self.lines.number);
            }
        }
        let Some(c) = self.text[self.offset..].chars().next() else {
            return Ok(None);
        };
        let length = c.len_utf8();
        self.offset += length;
        self.position += length;
        self.indicators += usize::from(is_indicator(c));
        let reason = if self.position - self.entry_start > RECORD_BYTES_MAX {
            too_long("top-level entry", RECORD_BYTES_MAX)
        } else if self.indicators > INDICATORS_MAX {
            format!("the value has more than {INDICATORS_MAX} punctuation marks and lines")
        } else {
            return Ok(Some(c));
        };
        Err(Stop::at(
            self.lines.number,
            reason + "; split it, or use JSON",
        ))
    }
}
