//! The lines of a configuration file as text, whatever its encoding and line ends.

use super::sink::{Sink, utf8};
use super::source::{RECORD_BYTES_MAX, Source, Stop, is_fence, too_long};
use crate::args::Risk;

#[derive(Default)]
pub(super) struct Lines {
    /// The number of the last line that was returned.
    pub(super) number: u64,
    /// Whether the file starts with the fence of a Markdown code block.
    is_fenced: bool,
}

impl Lines {
    /// Returns the next line without its end, or `None` at the end of the input.
    pub(super) fn next(
        &mut self,
        source: &mut Source<'_>,
        sink: &mut Sink<'_>,
    ) -> Result<Option<String>, Stop> {
        let line = self.number + 1;
        let lengths = source.look(RECORD_BYTES_MAX, lengths)?;
        let (length, end) =
            lengths.ok_or_else(|| Stop::at(line, too_long("line", RECORD_BYTES_MAX)))?;
        if length + end == 0 {
            return Ok(None);
        }
        self.number = line;
        let bytes = &source.take(length + end)[..length];
        if (line == 1 || self.is_fenced) && is_fence(bytes) {
            self.is_fenced = line == 1;
            return Ok(Some(String::new()));
        }
        let text = utf8(bytes);
        if !text.is_ascii() && has_no_break_space(text) {
            sink.refuse(line, Risk::Ambiguous, || {
                "a no-break space becomes part of a name or a value; retype it".to_owned()
            });
        }
        // Concatenated files leave byte order marks.
        Ok(Some(text.trim_start_matches('\u{feff}').to_owned()))
    }
}

/// Text that was copied from a web page looks right, but has another structure.
fn has_no_break_space(line: &str) -> bool {
    let line = line.trim_ascii_start();
    let (name, value) = line.split_once([':', '=']).unwrap_or_default();
    let is_beside = name.ends_with('\u{a0}') || value.starts_with('\u{a0}');
    line.starts_with('\u{a0}') || is_beside && !line.starts_with(['#', ';', '!'])
}

/// Returns the lengths of the first line and of its end. CR CR LF is CRLF that was converted twice.
fn lengths(bytes: &[u8], is_complete: bool) -> Option<(usize, usize)> {
    let length = memchr::memchr2(b'\r', b'\n', bytes).unwrap_or(bytes.len());
    let end = match &bytes[length..] {
        b"" | b"\r" | b"\r\r" if !is_complete => return None,
        [] => 0,
        [b'\r', b'\r', b'\n', ..] => 3,
        [b'\r', b'\n', ..] => 2,
        _ => 1,
    };
    Some((length, end))
}
