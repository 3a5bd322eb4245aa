//! The lines of a configuration file as text, whatever its encoding and line ends.

use super::sink::Sink;
use super::source::{RECORD_BYTES_MAX, Source, Stop, is_fence, too_long};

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
        // The YAML parser would take it for the end of the input.
        if memchr::memchr(0, bytes).is_some() {
            return Err(Stop::at(
                line,
                "the text has a zero byte; remove it, or pass --encoding",
            ));
        }
        let text = sink
            .text(line, bytes)
            .map_err(|reason| Stop::at(line, reason))?;
        // Text copied from a web page looks right, but has another structure.
        if !text.is_ascii()
            && (text.trim_ascii_start().starts_with('\u{a0}')
                || [":\u{a0}", "=\u{a0}", "\u{a0}="]
                    .iter()
                    .any(|pair| text.contains(pair)))
        {
            sink.warn(
                line,
                "the line has a no-break space; retype it if a plain space is meant",
            );
        }
        // Concatenated files leave byte order marks.
        Ok(Some(text.trim_start_matches('\u{feff}').to_owned()))
    }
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
