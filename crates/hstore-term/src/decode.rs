//! Converts text to UTF-8 from the encodings in which editors and spreadsheets save it.
//!
//! Invariant: no character is ever replaced. Input that cannot be converted is an error.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

pub use encoding_rs::Encoding;
use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

const BUFFER_BYTES: usize = 64 * 1024;
/// The number of bytes that are examined to recognize UTF-16 without a byte order mark.
const SAMPLE_BYTES: usize = 512;

/// Text that is not valid in its encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    line: u64,
    /// The name of the encoding, or `None` for UTF-32, which is not supported.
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
            None => "the text is binary or UTF-32; save it as UTF-8".to_owned(),
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason())
    }
}

impl std::error::Error for DecodeError {}

/// A reader that strips a byte order mark and converts UTF-16 to UTF-8.
///
/// Other input passes through without validation, so a script may contain arbitrary bytes. Invalid
/// UTF-16 fails with `InvalidData` and a [`DecodeError`], after the text that precedes it. Only the
/// first line is needed to detect the encoding, so an interactive pipe does not stall.
pub struct Decoder<R> {
    source: BufReader<io::Chain<io::Cursor<Vec<u8>>, R>>,
    /// The encoding to assume without a byte order mark; `None` to detect it.
    declared: Option<&'static Encoding>,
    state: State,
    /// Converted text, of which `consumed` bytes have been read.
    text: Vec<u8>,
    consumed: usize,
    /// The line at the end of `text`.
    line: u64,
}

enum State {
    Detecting,
    Unchanged,
    Converting(encoding_rs::Decoder),
    Finished,
    Failed(DecodeError),
}

impl<R: Read> Decoder<R> {
    /// Creates a reader that detects the encoding on the first read.
    pub fn new(source: R) -> Decoder<R> {
        Decoder::with_encoding(source, None)
    }

    /// Creates a reader that assumes `encoding`, if given, unless there is a byte order mark.
    pub fn with_encoding(source: R, encoding: Option<&'static Encoding>) -> Decoder<R> {
        Decoder {
            source: BufReader::with_capacity(BUFFER_BYTES, io::Cursor::default().chain(source)),
            declared: encoding,
            state: State::Detecting,
            text: Vec::new(),
            consumed: 0,
            line: 1,
        }
    }

    fn detect(&mut self) -> io::Result<State> {
        let (head, source) = self.source.get_mut().get_mut();
        let head = head.get_mut();
        let mut chunk = [0; SAMPLE_BYTES];
        while head.len() < 4 && !matches!(head[..], [1..0x80, .., b'\n']) {
            match source.read(&mut chunk)? {
                0 => break,
                length => head.extend_from_slice(&chunk[..length]),
            }
        }
        if let [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] = head[..] {
            let line = 1;
            let encoding = None;
            return Ok(State::Failed(DecodeError { line, encoding }));
        }
        let (encoding, mark_bytes) = Encoding::for_bom(head)
            .unwrap_or_else(|| (self.declared.unwrap_or_else(|| guess(head)), 0));
        head.drain(..mark_bytes);
        Ok(if encoding == UTF_8 {
            State::Unchanged
        } else {
            State::Converting(encoding.new_decoder_without_bom_handling())
        })
    }
}

impl<R: Read> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            match &mut self.state {
                State::Detecting => self.state = self.detect()?,
                State::Unchanged => return self.source.fill_buf(),
                State::Finished => break,
                State::Failed(error) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error.clone()));
                }
                State::Converting(decoder) => {
                    let input = self.source.fill_buf()?;
                    let is_last = input.is_empty();
                    let encoding = Some(decoder.encoding().name());
                    self.text = vec![0; BUFFER_BYTES];
                    let (result, read, written) =
                        decoder.decode_to_utf8_without_replacement(input, &mut self.text, is_last);
                    self.source.consume(read);
                    self.text.truncate(written);
                    self.consumed = 0;
                    self.line += count_newlines(&self.text);
                    if let DecoderResult::Malformed(..) = result {
                        let line = self.line;
                        self.state = State::Failed(DecodeError { line, encoding });
                    } else if is_last {
                        self.state = State::Finished;
                    }
                }
            }
        }
        Ok(&self.text[self.consumed..])
    }

    fn consume(&mut self, amount: usize) {
        match self.state {
            State::Unchanged => self.source.consume(amount),
            _ => self.consumed = (self.consumed + amount).min(self.text.len()),
        }
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Converts a whole text like [`Decoder`], and checks that the result is UTF-8.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let unmarked = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if guess(unmarked) == UTF_8
        && let Ok(text) = str::from_utf8(unmarked)
    {
        return Ok(text.into());
    }
    let mut text = Vec::new();
    Decoder::new(bytes)
        .read_to_end(&mut text)
        .map_err(|error| {
            error
                .downcast::<DecodeError>()
                .expect("a slice is readable")
        })?;
    String::from_utf8(text).map(Cow::Owned).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        DecodeError {
            line: 1 + count_newlines(valid),
            encoding: Some(UTF_8.name()),
        }
    })
}

/// Converts text that is not UTF-8 from Windows-1252, the default of Excel and older Windows tools
/// in Western locales. Returns `None` if it looks like damaged UTF-8 or like binary data. The result
/// is a guess, which the caller should report.
pub fn from_windows_1252(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _) = WINDOWS_1252.decode_without_bom_handling(bytes);
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    (!has_utf8(bytes) && !text.contains(is_binary)).then_some(text)
}

/// Returns whether `bytes` contains a multibyte UTF-8 character.
pub fn has_utf8(bytes: &[u8]) -> bool {
    bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii())
}

/// Recognizes UTF-16 by its ASCII characters, which have a zero byte on one side.
fn guess(head: &[u8]) -> &'static Encoding {
    let (units, _) = head[..head.len().min(SAMPLE_BYTES)].as_chunks::<2>();
    let zeros = |side: usize| units.iter().filter(|unit| unit[side] == 0).count();
    let dominates =
        |side: usize| zeros(side) * 4 > units.len() && zeros(side) > zeros(1 - side) * 4;
    if dominates(1) {
        UTF_16LE
    } else if dominates(0) {
        UTF_16BE
    } else {
        UTF_8
    }
}

fn count_newlines(text: &[u8]) -> u64 {
    text.iter().map(|byte| u64::from(*byte == b'\n')).sum()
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
        for text in [TEXT, &format!("\u{feff}{TEXT}")] {
            let little = utf16(text, u16::to_le_bytes);
            for bytes in [text.into(), little, utf16(text, u16::to_be_bytes)] {
                assert_eq!(to_utf8(&bytes).unwrap(), TEXT);
                let lines = Decoder::new(Pipe(&bytes)).lines().take(2);
                assert!(lines.map(Result::unwrap).eq(TEXT.lines()));
            }
        }
        let long = TEXT.repeat(10_000);
        assert_eq!(to_utf8(&utf16(&long, u16::to_le_bytes)).unwrap(), long);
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
            (
                b"\xff\xfe\0\0a\0\0\0",
                "line 1: the text is binary or UTF-32",
            ),
        ] {
            let error = to_utf8(bytes).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn the_reader_passes_other_bytes_through() {
        let input = b"set key \xff\0";
        let mut bytes = Vec::new();
        Decoder::new(&input[..]).read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes, input);
    }

    #[test]
    fn windows_1252_is_not_assumed_for_damaged_utf8_or_binary_data() {
        assert_eq!(from_windows_1252(b"caf\xe9 \x80").unwrap(), "café €");
        assert_eq!(from_windows_1252(b"caf\xc3\xa9 \xe9"), None);
        assert_eq!(from_windows_1252(b"\x1f\x8b\x08"), None);
    }
}
