//! Streams YAML documents, each a mapping of pairs or a list of records. Apart from the start of
//! the input, only one top-level entry is in memory at a time.

mod compose;
mod input;

use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::BuildHasher as _;

use bytes::Bytes;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::Marker;

use self::compose::{Composer, Entry, Events};
use self::input::Input;
use super::json;
use super::sink::{Expiry, KEYS_MAX, Sink};
use super::source::{Source, Stop};
use super::tree::{self, Node};
use crate::args::Risk;

pub(in crate::run) use self::input::{INDICATORS_MAX, is_indicator};

/// A smaller input is parsed as a whole, so that a syntax error is found before anything is stored.
const HEAD_BYTES_MAX: usize = 1024 * 1024;

/// A document that the parser reads first. Until it has seen a `{`, it rejects `[a: {b: 1, c: 2}]`.
const PRELUDE: &str = "{}\n...\n";
const PRELUDE_LINES: u64 = 2;

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    sink.format("YAML");
    let input = &RefCell::new(Input::new(source, sink));
    let mut chars = PRELUDE
        .chars()
        .chain(std::iter::from_fn(|| input.borrow_mut().next_char()));
    let mut events = Stream {
        parser: Parser::new(&mut chars),
        input,
    };
    let mut reader = Reader {
        composer: Composer::new(&mut events),
        input,
        pending: Vec::new(),
        line: 1,
    };
    let result = reader.documents();
    // The import resumes from here, and not from where the parser stopped.
    input.borrow_mut().source.line = reader.line;
    result
}

struct Stream<'i, 'r, 'a, 'b> {
    parser: Parser<&'i mut dyn Iterator<Item = char>>,
    input: &'i RefCell<Input<'r, 'a, 'b>>,
}

impl Events for Stream<'_, '_, '_, '_> {
    fn next(&mut self) -> Result<(Event, u64), Stop> {
        let result = self.parser.next_token();
        let mut input = self.input.borrow_mut();
        input.check()?;
        let last = input.lines.number;
        let line_of = |marker: &Marker| (marker.line() as u64).saturating_sub(PRELUDE_LINES);
        let (event, marker) = result.map_err(|error| {
            let line = line_of(error.marker());
            // The parser reports these at the start of the preceding value.
            if error.info().ends_with(" a tab")
                && let Some(line) = input.tab_after(line)
            {
                return Stop::at(
                    line,
                    "invalid YAML: the line is indented with a tab; use spaces",
                );
            }
            let place = if line > last {
                "the end".to_owned()
            } else {
                format!("column {}", input.column(line, error.marker().col()))
            };
            Stop::at(
                line.min(last),
                format!("invalid YAML at {place}: {}", error.info()),
            )
        })?;
        Ok((event, last.min(line_of(&marker))))
    }

    fn position(&self) -> usize {
        self.input.borrow().position
    }

    fn refuse_tag(&mut self, line: u64) {
        self.input.borrow_mut().sink.refuse(line, Risk::Tags, || {
            "the value would be stored without its tag; quote a value that starts with `!`"
                .to_owned()
        });
    }
}

struct Reader<'i, 'r, 'a, 'b> {
    composer: Composer<'i>,
    input: &'i RefCell<Input<'r, 'a, 'b>>,
    /// The entries that are not stored yet. A record has no name.
    pending: Vec<(Option<Bytes>, Node)>,
    /// The line of the last stored pair.
    line: u64,
}

impl Reader<'_, '_, '_, '_> {
    fn documents(&mut self) -> Result<(), Stop> {
        // Skip the prelude.
        while self.composer.events.next()?.0 != Event::DocumentEnd {}
        let mut is_first = true;
        loop {
            let (event, line) = self.composer.events.next()?;
            self.composer.properties(&event, line)?;
            match event {
                Event::StreamEnd => return self.flush(),
                Event::DocumentStart | Event::DocumentEnd => continue,
                Event::Scalar(text, ..) if text.is_empty() => continue,
                Event::MappingStart(..) => self.mapping()?,
                Event::SequenceStart(..) => {
                    while let Some(record) = self.composer.node(1)? {
                        self.push(None, record)?;
                    }
                }
                _ => {
                    return Err(Stop::at(
                        line,
                        "expected `name: value`, with a space after the colon",
                    ));
                }
            }
            if !std::mem::take(&mut is_first) {
                let message =
                    "another YAML document starts; the pairs of all documents are imported";
                self.input.borrow_mut().sink.warn(line, message);
            }
        }
    }

    fn mapping(&mut self) -> Result<(), Stop> {
        // The hashes of the first `KEYS_MAX` names.
        let mut names = HashSet::<u64>::new();
        let hasher = names.hasher().clone();
        let mut merged = None;
        while let Some(entry) = self.composer.entry(1)? {
            match entry {
                Entry::Field(field)
                    if names.len() < KEYS_MAX && !names.insert(hasher.hash_one(&field.0)) =>
                {
                    return Err(compose::repeated(field.1.line, &field.0));
                }
                Entry::Field((name, node)) => self.push(Some(name), node)?,
                Entry::Merged(line, _) if merged.is_some() => {
                    return Err(compose::repeated(line, b"<<"));
                }
                Entry::Merged(line, fields) => merged = Some((line, fields)),
            }
        }
        let Some((line, fields)) = merged else {
            return Ok(());
        };
        if names.len() == KEYS_MAX {
            let reason =
                format!("a mapping with `<<` must have fewer than {KEYS_MAX} keys; split it");
            return Err(Stop::at(line, reason));
        }
        for (name, Node { value, .. }) in fields {
            if names.insert(hasher.hash_one(&name)) {
                self.push(Some(name), Node { line, value })?;
            }
        }
        Ok(())
    }

    fn push(&mut self, name: Option<Bytes>, node: Node) -> Result<(), Stop> {
        self.pending.push((name, node));
        self.composer.tree_bytes = 0;
        let position = self.composer.events.position();
        self.input.borrow_mut().entry_start = position;
        if position > HEAD_BYTES_MAX {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<(), Stop> {
        let mut input = self.input.borrow_mut();
        for (name, node) in std::mem::take(&mut self.pending) {
            self.line = self.line.max(node.line);
            input.sink.expiry = Expiry::Never;
            match name {
                Some(name) => tree::store(input.sink, vec![(name, node)], &mut self.line)?,
                None => json::store_record(input.sink, self.line, node.json())?,
            }
        }
        Ok(())
    }
}
