//! Reads lines of text in the encodings and with the line ends that editors write.
//!
//! Invariant: at most `INPUT_BYTES_MAX` bytes of one line are held in memory.

use std::io::{self, BufRead as _, Read};

use hstore_term::decode::Decoder;

use crate::input::INPUT_BYTES_MAX;
use crate::words::{self, SplitError};

/// A reader of lines that end in LF, CRLF or CR. It never waits for input beyond a line end.
pub(crate) struct Lines<R> {
    source: Decoder<R>,
    /// Whether the previous line ended in a CR, to which an LF may belong.
    is_after_cr: bool,
    /// Whether a lone CR has ended a line. Until then, a CR inside quotes is data.
    uses_cr: bool,
}

impl<R: Read> Lines<R> {
    pub(crate) fn new(source: R) -> Lines<R> {
        Lines {
            source: Decoder::new(source),
            is_after_cr: false,
            uses_cr: false,
        }
    }

    /// Returns the next line without its end, or `None` at the end of the input.
    pub(crate) fn next(&mut self) -> io::Result<Option<String>> {
        if std::mem::take(&mut self.is_after_cr) {
            match self.source.fill_buf()?.first() {
                Some(b'\n') => self.source.consume(1),
                _ => self.uses_cr = true,
            }
        }
        let mut line = Vec::new();
        let end = self.read_until(b'\r', &mut line)?;
        if end == Some(b'\r') && !self.uses_cr && has_open_quote(&line) {
            line.push(b'\r');
            self.read_until(b'\n', &mut line)?;
            line.pop_if(|byte| *byte == b'\r');
        } else {
            self.is_after_cr = end == Some(b'\r');
        }
        let text = String::from_utf8(line).expect("the decoder has produced UTF-8");
        // Concatenated files leave byte order marks.
        Ok((end.is_some() || !text.is_empty())
            .then(|| text.trim_start_matches('\u{feff}').to_owned()))
    }

    /// Appends the bytes before the next LF or `end`, and returns which one it found.
    fn read_until(&mut self, end: u8, line: &mut Vec<u8>) -> io::Result<Option<u8>> {
        loop {
            let buffer = self.source.fill_buf()?;
            let position = memchr::memchr2(b'\n', end, buffer);
            let length = position.unwrap_or(buffer.len());
            let found = position.map(|at| buffer[at]);
            if (line.len() + length) as u64 > INPUT_BYTES_MAX {
                return Err(io::Error::other("the line exceeds the 64 MiB limit"));
            }
            line.extend_from_slice(&buffer[..length]);
            self.source.consume(length + usize::from(found.is_some()));
            if found.is_some() || length == 0 {
                return Ok(found);
            }
        }
    }
}

fn has_open_quote(line: &[u8]) -> bool {
    str::from_utf8(line).is_ok_and(|line| words::split(line) == Err(SplitError::Unfinished))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(input: &[u8]) -> Vec<String> {
        let mut lines = Lines::new(input);
        std::iter::from_fn(|| lines.next().unwrap()).collect()
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_lines() {
        let expected = ["set café 'a b' # it's", "", "get café"];
        for (end, last) in [("\n", "\n"), ("\r\n", ""), ("\r", "\r"), ("\r", "\n")] {
            for mark in ["", "\u{feff}"] {
                let text = format!("{mark}{}{last}", expected.join(end));
                let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
                let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
                for bytes in [text.as_bytes(), &little, &big]
                    .into_iter()
                    .take(1 + mark.len())
                {
                    assert_eq!(read_all(bytes), expected, "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn quoted_cr_is_data_unless_cr_ends_the_lines() {
        assert_eq!(read_all(b"set a 'x\ry'\r\nb"), ["set a 'x\ry'", "b"]);
        assert_eq!(read_all(b"it's\r\nit's\r\n"), ["it's", "it's"]);
        assert_eq!(read_all(b"a\rit's\rit's\r"), ["a", "it's", "it's"]);
    }

    #[test]
    fn endless_line_is_an_error() {
        let error = Lines::new(io::repeat(b'x')).next().unwrap_err();
        assert!(error.to_string().contains("64 MiB"), "{error}");
    }
}
