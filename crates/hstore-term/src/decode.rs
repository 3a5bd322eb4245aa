//! Converts text to UTF-8 from the encoding that its byte order mark or the user names.
//!
//! Invariant: no character is ever replaced, and no encoding is guessed.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

pub use encoding_rs::Encoding;
use encoding_rs::{DecoderResult, UTF_8};

const BUFFER_BYTES: usize = 64 * 1024;

/// Text that is not valid in its encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    line: u64,
    /// The name of the encoding, or `None` for a zero byte, which no text file contains.
    encoding: Option<&'static str>,
}

impl DecodeError {
    /// Returns the line of the first invalid byte, counted from 1.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// Returns the cause and the remedy, without the line.
    pub fn reason(&self) -> String {
        match self.encoding {
            Some(name) => format!("the text is not valid {name}; save it as UTF-8"),
            None => "the text has a zero byte, as in UTF-16 without a byte order mark; save it as \
                     UTF-8"
                .to_owned(),
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason())
    }
}

impl std::error::Error for DecodeError {}

/// A reader that converts its input to UTF-8, and strips a byte order mark.
///
/// Invalid input fails with `InvalidData` and a [`DecodeError`], after the text that precedes it.
pub struct Decoder<R> {
    source: BufReader<R>,
    state: State,
    /// Converted text, of which `consumed` bytes have been read.
    text: Vec<u8>,
    consumed: usize,
    /// The line at the end of `text`.
    line: u64,
}

enum State {
    Converting(encoding_rs::Decoder),
    Finished,
    Failed(DecodeError),
}

impl<R: Read> Decoder<R> {
    /// Creates a reader that expects UTF-8, unless there is a byte order mark.
    pub fn new(source: R) -> Decoder<R> {
        Decoder::with_encoding(source, None)
    }

    /// Creates a reader that expects `encoding`, if given, unless there is a byte order mark.
    pub fn with_encoding(source: R, encoding: Option<&'static Encoding>) -> Decoder<R> {
        Decoder {
            source: BufReader::with_capacity(BUFFER_BYTES, source),
            state: State::Converting(encoding.unwrap_or(UTF_8).new_decoder()),
            text: Vec::new(),
            consumed: 0,
            line: 1,
        }
    }
}

impl<R: Read> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            let decoder = match &mut self.state {
                State::Converting(decoder) => decoder,
                State::Finished => break,
                State::Failed(error) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error.clone()));
                }
            };
            let input = self.source.fill_buf()?;
            let is_last = input.is_empty();
            // The decoder needs room for at least one character.
            self.text.resize(input.len() + 16, 0);
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, &mut self.text, is_last);
            self.source.consume(read);
            let zero = memchr::memchr(0, &self.text[..written]);
            self.text.truncate(zero.unwrap_or(written));
            self.consumed = 0;
            self.line += count_newlines(&self.text);
            if zero.is_some() || matches!(result, DecoderResult::Malformed(..)) {
                self.state = State::Failed(DecodeError {
                    line: self.line,
                    encoding: zero.is_none().then(|| decoder.encoding().name()),
                });
            } else if is_last {
                self.state = State::Finished;
            }
        }
        Ok(&self.text[self.consumed..])
    }

    fn consume(&mut self, amount: usize) {
        self.consumed = (self.consumed + amount).min(self.text.len());
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Converts a whole text like [`Decoder`]. Plain UTF-8 is not copied.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.starts_with('\u{feff}') && !text.contains('\0') => Ok(text.into()),
        _ => io::read_to_string(Decoder::new(bytes))
            .map(Cow::Owned)
            .map_err(|error| error.downcast().expect("a slice is readable")),
    }
}

fn count_newlines(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë 🦀\"\r\nnext\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Returns one byte per read, and fails where a pipe would block.
    struct Pipe<'a>(&'a [u8]);

    impl Read for Pipe<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read_exact(&mut buffer[..1]).map(|()| 1)
        }
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        let [little, big] = [u16::to_le_bytes, u16::to_be_bytes].map(|it| utf16(&marked, it));
        for bytes in [TEXT.into(), marked.into(), little, big] {
            assert_eq!(to_utf8(&bytes).unwrap(), TEXT);
            let lines = Decoder::new(Pipe(&bytes)).lines().take(2);
            assert!(lines.map(Result::unwrap).eq(TEXT.lines()));
        }
        let long = TEXT.repeat(10_000);
        let bytes = utf16(&format!("\u{feff}{long}"), u16::to_le_bytes);
        assert_eq!(to_utf8(&bytes).unwrap(), long);
        assert_eq!(to_utf8(b"").unwrap(), "");
    }

    #[test]
    fn a_short_line_is_returned_without_further_input() {
        let line = Decoder::new(Pipe(b"q\n")).lines().next().unwrap();
        assert_eq!(line.unwrap(), "q");
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for (bytes, expected) in [
            (&b"a\nb\xe9\n"[..], "line 2: the text is not valid UTF-8"),
            (
                b"\xff\xfe\n\0\0\xd8a\0",
                "line 2: the text is not valid UTF-16LE",
            ),
            (b"\xfe\xff\0a\0", "line 1: the text is not valid UTF-16BE"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1: the text has a zero byte"),
            (b"a\0b\0", "line 1: the text has a zero byte"),
        ] {
            let error = to_utf8(bytes).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
