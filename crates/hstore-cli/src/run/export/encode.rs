//! Encodes pairs in the formats of `export`.
//!
//! Invariants:
//! - `import` reads the same pairs back, without options. A pair for which it would not is an error.
//!   Only `.env` renames a key, as `exec` does.
//! - A spreadsheet finds no formula in the CSV, and a shell that reads the `.env` runs no command.
//! - Every write but the last ends within a record, so `import` rejects the output of a failed export.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::time::Duration;

use hstore_plan::records;
use hstore_term::escape::is_unprintable;

use crate::args::ExportFormat;
use crate::run::import::{
    self, CSV_HEADER, ENV_HEADER, INDICATORS_MAX, RECORD_BYTES_MAX, YAML_HEADER,
};
use crate::run::variables;
use crate::text::{self, to_base64};

/// Leaves room for the lookahead of the readers.
const ENCODED_BYTES_MAX: usize = RECORD_BYTES_MAX - 512 * 1024;

/// YAML needs a `?` before a key of more than 1024 characters.
const SIMPLE_KEY_BYTES_MAX: usize = 1000;
/// The memory for the names of the variables, each with `ENTRY_BYTES` of overhead.
const NAMES_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 100;

pub(in crate::run) struct Encoder {
    format: ExportFormat,
    is_empty: bool,
    /// The first variable that dotenv libraries read differently from a shell, and their number.
    unportable: Option<(String, u64)>,
    /// The variables so far.
    names: BTreeSet<String>,
    names_bytes: usize,
    /// The output that the caller has not taken yet.
    buffer: Vec<u8>,
    /// For each record, the lengths at which `buffer` is invalid input.
    cuts: Vec<RangeInclusive<usize>>,
}

impl Encoder {
    pub(in crate::run) fn new(format: ExportFormat) -> Encoder {
        let start = match format {
            ExportFormat::Jsonl => String::new(),
            ExportFormat::Json => "[".to_owned(),
            ExportFormat::Yaml => format!("{YAML_HEADER}\n"),
            ExportFormat::Csv => format!("{CSV_HEADER}\n"),
            ExportFormat::Env => format!("{ENV_HEADER}\n"),
        };
        Encoder {
            format,
            is_empty: true,
            unportable: None,
            names: BTreeSet::new(),
            names_bytes: 0,
            buffer: start.into(),
            cuts: Vec::new(),
        }
    }

    /// Returns whether [`Encoder::push`] writes a TTL.
    pub(in crate::run) fn holds_ttl(&self) -> bool {
        matches!(self.format, ExportFormat::Jsonl | ExportFormat::Json)
    }

    /// Appends a pair, or returns why the format cannot hold it.
    pub(in crate::run) fn push(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<(), &'static str> {
        let start = self.buffer.len();
        let record = match self.format {
            _ if key.is_empty() => {
                return Err("it is empty without the prefix; omit --strip-prefix");
            }
            ExportFormat::Jsonl => {
                records::write(&mut self.buffer, key, value, ttl);
                if std::mem::take(&mut self.is_empty) {
                    mark_as_text(&mut self.buffer, false);
                }
                self.cuts.push(start + 1..=self.buffer.len() - 2);
                return Ok(());
            }
            ExportFormat::Json => json(key, value, ttl, self.is_empty),
            ExportFormat::Yaml => yaml(key, value).into(),
            ExportFormat::Csv => csv(key, value).into(),
            ExportFormat::Env => {
                let name = self.variable(key)?;
                let (line, is_portable) = env(&name, value)?;
                if !is_portable {
                    self.unportable.get_or_insert((name, 0)).1 += 1;
                }
                line.into()
            }
        };
        if record.len() > ENCODED_BYTES_MAX {
            return Err("it is too large to be imported from this format; use --format jsonl");
        }
        self.buffer.extend_from_slice(&record);
        if self.format == ExportFormat::Json {
            self.cuts.push(start + 1..=self.buffer.len());
        } else if let Some(open) = memchr::memchr2(b'"', b'\'', &record) {
            let len = memchr::memchr(record[open], &record[open + 1..]).unwrap_or(0);
            self.cuts.push(start + open + 1..=start + open + 1 + len);
        } else {
            // Two cells of base64, of which a single character is invalid.
            self.cuts.push(start + 3..=start + 3);
        }
        self.is_empty = false;
        Ok(())
    }

    /// Returns the variable for a key, unless an earlier key has it.
    fn variable(&mut self, key: &[u8]) -> Result<String, &'static str> {
        let name = variables::name(key)?;
        self.names_bytes += name.len() + ENTRY_BYTES;
        if name.as_bytes() != key && variables::is_controlling(&name) {
            Err("its variable could decide which code a program runs; rename the key")
        } else if self.names_bytes > NAMES_BYTES_MAX {
            Err("there are too many variables for one file; use a longer prefix")
        } else if self.names.insert(name.clone()) {
            Ok(name)
        } else {
            Err(
                "an earlier key becomes the same variable, in uppercase and with `_` for punctuation; rename one",
            )
        }
    }

    /// Returns whether the format can hold a key that ends with a slash, such as a folder of Consul.
    pub(in crate::run) fn holds_folder(&self, key: &[u8]) -> bool {
        !key.is_empty() && self.format != ExportFormat::Env
    }

    /// Passes the output to `write`, except for the end of the last record.
    pub(in crate::run) fn drain<E>(
        &mut self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut written = 0;
        let mut end = 0;
        for cut in self.cuts.drain(..) {
            while end < *cut.end() {
                let limit = written + crate::platform::ATOMIC_WRITE_BYTES_MAX;
                if end > written && (end >= limit || *cut.start() > limit) {
                    write(&self.buffer[written..end])?;
                    written = end;
                } else {
                    end = limit.clamp(*cut.start(), *cut.end());
                }
            }
        }
        if end > written {
            write(&self.buffer[written..end])?;
        }
        self.buffer.drain(..end);
        Ok(())
    }

    /// Returns a warning if other programs may misread the output.
    pub(in crate::run) fn warning(&self) -> Option<String> {
        let (name, count) = self.unportable.as_ref()?;
        Some(format!(
            "dotenv libraries may misread {}, starting with that of {name}; load the file with a \
             shell, or use --format json",
            text::count(*count, "value")
        ))
    }

    /// Removes and returns all output so far.
    pub(in crate::run) fn take(&mut self) -> Vec<u8> {
        self.cuts.clear();
        std::mem::take(&mut self.buffer)
    }

    /// Returns the rest of the output.
    pub(in crate::run) fn finish(mut self) -> Vec<u8> {
        match self.format {
            ExportFormat::Json => self.buffer.extend(b"\n]\n"),
            ExportFormat::Yaml if self.is_empty => self.buffer.extend(b"{}\n"),
            _ => {}
        }
        self.buffer
    }
}

/// The first record decides whether `import` takes the file for the output of etcd or Consul.
fn mark_as_text(line: &mut Vec<u8>, is_in_array: bool) {
    if import::looks_encoded(line, is_in_array) {
        records::mark_as_text(line);
    }
}

fn json(key: &[u8], value: &[u8], ttl: Option<Duration>, is_first: bool) -> Vec<u8> {
    let mut record = Vec::new();
    records::write(&mut record, key, value, ttl);
    if is_first {
        mark_as_text(&mut record, true);
    }
    let separator = if is_first { "\n  " } else { ",\n  " };
    [separator.as_bytes(), record.trim_ascii_end()].concat()
}

fn yaml(key: &[u8], value: &[u8]) -> String {
    let [key, value] = [key, value].map(yaml_scalar);
    if key.len() > SIMPLE_KEY_BYTES_MAX {
        return format!("? {key}\n: {value}\n");
    }
    format!("{key}: {value}\n")
}

/// Quotes all text, so that no reader takes `no` or `1.10` for another type.
fn yaml_scalar(bytes: &[u8]) -> String {
    let is_readable = |text: &&str| text.matches(import::is_indicator).count() < INDICATORS_MAX / 3;
    let Some(text) = str::from_utf8(bytes).ok().filter(is_readable) else {
        return format!("!!binary \"{}\"", to_base64(bytes));
    };
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(c.escape_default()),
            _ if is_unprintable(c) || matches!(c, '\u{a0}' | '\u{fffe}' | '\u{ffff}') => {
                write!(quoted, "\\u{:04x}", u32::from(c)).expect("a string can grow");
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

fn csv(key: &[u8], value: &[u8]) -> String {
    let [(key, key_b64), (value, value_b64)] =
        [key, value].map(|bytes| match str::from_utf8(bytes) {
            Ok(text) if is_safe_cell(text) => {
                (format!("\"{}\"", text.replace('"', "\"\"")), String::new())
            }
            _ => match to_base64(bytes) {
                encoded if encoded.starts_with('+') => (String::new(), format!("'{encoded}")),
                encoded => (String::new(), encoded),
            },
        });
    format!("{key},{value},{key_b64},{value_b64}\n")
}

fn is_safe_cell(text: &str) -> bool {
    let is_formula = |part: &str| {
        let part = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        part.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    };
    // A spreadsheet that expects another separator ignores the quotes, and splits the cell.
    let has_formula =
        text.split([';', '\t', '\n']).any(is_formula) && !text.parse().is_ok_and(f64::is_finite);
    // A row of blank cells is skipped.
    let is_blank = !text.is_empty() && text.trim().is_empty();
    !(has_formula || is_blank || text.contains(|c| is_unprintable(c) && c != '\n' && c != '\t'))
}

/// Returns a line for a shell, and whether the dotenv libraries of Python and Node read the same value.
fn env(name: &str, value: &[u8]) -> Result<(String, bool), &'static str> {
    let text = str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains(['\0', '\r']));
    let text =
        text.ok_or(".env cannot hold binary data or carriage returns; use another format")?;
    if variables::is_evaluated(name) || (name == "ENV" && text.contains(['$', '`'])) {
        return Err("a shell could run the value of this variable; use another format");
    }
    let quote = if text.contains('\'') { '"' } else { '\'' };
    let mut escaped = String::new();
    for (index, c) in text.char_indices() {
        let is_special = matches!(c, '"' | '\\' | '`')
            || (c == '$' && !matches!(value.get(index + 1), None | Some(b' ')));
        escaped.extend((is_special && quote == '"').then_some('\\'));
        escaped.push(c);
    }
    let line = format!("{name}={quote}{escaped}{quote}");
    if text.ends_with('\\') {
        // python-dotenv reads on to the next quote. With one in a comment, it rejects only this entry.
        return Ok((format!("{line} # ends with {quote}\\{quote}.\n"), false));
    }
    let is_portable = escaped == text && !text.contains("\\\\") && !text.contains("${");
    Ok((line + "\n", is_portable))
}
