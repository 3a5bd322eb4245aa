//! JSON input: one record per line, or documents of any size.

mod comments;
mod document;
mod record;
mod syntax;
mod value;

use self::record::{Dialect, is_positional, is_record};
use super::sink::Sink;
use super::source::{Source, Stop, is_comment, trim};
use crate::args::Import;

pub(super) use self::comments::Comments;
pub(super) use self::document::read as read_documents;

/// Maximum length of a line. `export` writes this format, and a cluster can allow such pairs.
const LINE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The number of records that are checked for base64 in place of text.
const GUESSES_MAX: usize = 100;
/// An object with more members is not a record, unless it is seen to end on its line.
const FIELDS_MAX: usize = 100;

/// Returns whether a trimmed line is one whole record.
pub(super) fn is_record_line(line: &[u8], args: &Import) -> bool {
    (is_record(line, args) || is_positional(line)) && syntax::validate(line, b'\n').is_ok()
}

/// Returns whether a trimmed line opens a document that continues beyond it.
pub(super) fn opens_document(line: &[u8], args: &Import) -> bool {
    let is_truncated = syntax::validate(line, b'\n').is_err_and(|error| error.is_truncated);
    line.starts_with(b"[") && is_truncated
        || line.starts_with(b"{") && is_truncated && !is_record(line, args)
}

/// Returns whether the start of a line that is longer than the sample belongs to a record.
pub(super) fn starts_long_record(line: &[u8], args: &Import) -> bool {
    let is_open = syntax::value_length(line).is_none();
    is_open && is_record(line, args) && syntax::members(line).count() <= FIELDS_MAX
}

/// Returns whether `text` starts with a JSON object or array, which may be truncated.
pub(super) fn starts_document(text: &[u8]) -> bool {
    let value = &text[..syntax::value_length(text).unwrap_or(text.len())];
    matches!(value, [b'{' | b'[', ..])
        && syntax::validate(value, b'\n')
            .err()
            .is_none_or(|error| error.is_truncated)
}

/// Returns whether a record's `key` or `value` would be taken for base64.
pub(in crate::run) fn looks_encoded(record: &[u8], is_in_array: bool) -> bool {
    Dialect::guess(record) != Dialect::Text || is_in_array && record::may_have_encoded_value(record)
}

/// Stores a record that was converted to JSON from another format.
pub(super) fn store_record(
    sink: &mut Sink<'_>,
    line: u64,
    json: Result<Vec<u8>, String>,
) -> Result<(), Stop> {
    let pair = json.and_then(|json| record::pair(sink, line, &json, Dialect::Text));
    value::store(sink, line, pair)
}

/// Reads one record from each line, so an invalid line never affects another.
pub(super) fn read_lines(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let chosen = Dialect::chosen(sink.args);
    let dialect = chosen.unwrap_or(Dialect::Text);
    sink.format(dialect.name().unwrap_or("JSON Lines"));
    let mut guesses = if chosen.is_some() { 0 } else { GUESSES_MAX };
    loop {
        let line = source.line;
        let Some(text) = source.take_line(LINE_BYTES_MAX)?.map(trim) else {
            return Ok(());
        };
        if line < sink.args.from_line || is_comment(text) {
            continue;
        }
        let valid = syntax::validate(text, b'\n').map_err(|error| error.reason);
        if valid.is_ok() && guesses > 0 {
            check_base64(sink, line, text, guesses == GUESSES_MAX);
            guesses -= 1;
        }
        let pair = valid.and_then(|()| record::pair(sink, line, text, dialect));
        value::store(sink, line, pair)?;
    }
}

/// `key` and `value` are text in this format. Only the first record can refute that.
fn check_base64(sink: &mut Sink<'_>, line: u64, record: &[u8], is_first: bool) {
    let (subject, format) = match Dialect::guess(record) {
        Dialect::Text => return,
        Dialect::Etcd | Dialect::V0 => ("keys and values", "etcd"),
        Dialect::Consul => ("values", "consul"),
    };
    let message = || {
        format!(
            "the {subject} look like base64; pass --format {format} to decode them, or --format \
             jsonl to store them as written"
        )
    };
    if is_first {
        sink.stop(line, message);
    } else {
        sink.warn_about(line, "base64", message);
    }
}
