//! Collects parsed pairs into batches, and reports errors and warnings in input order.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher as _;
use std::io;

use bytes::Bytes;
use hstore_term::decode;

use super::source::Stop;
use crate::args::Import;
use crate::text;

/// Well below the server's request limit of 1.5 MiB. A larger pair gets a batch of its own.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Estimated encoding overhead per pair, in bytes.
const PAIR_OVERHEAD: usize = 32;
/// Maximum number of distinct warnings. One more says that others were omitted.
const WARNINGS_MAX: usize = 32;
/// The number of keys remembered to detect duplicates. Their hashes take 4.5 MiB.
pub(super) const KEYS_MAX: usize = 400_000;
/// The number of repeated keys that are named. The others are counted.
const REPEATS_MAX: u64 = 10;
/// Maximum length of input quoted in a message.
const EXCERPT_BYTES_MAX: usize = 60;

/// A key-value pair with the line on which its record starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

impl Pair {
    pub(super) fn bytes(&self) -> (Bytes, Bytes) {
        (self.key.clone(), self.value.clone())
    }
}

/// A non-empty list of pairs with distinct keys, stored in one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) pairs: Vec<Pair>,
    /// The estimated size of the request.
    pub(super) bytes: usize,
    /// The number of input bytes that had been read at the end of the batch.
    pub(super) position: u64,
    /// No later pair starts before this line. In a JSON document, it may be the last pair's line.
    pub(super) next_line: u64,
}

impl Batch {
    pub(super) fn first_line(&self) -> u64 {
        self.pairs.first().map_or(1, |pair| pair.line)
    }
}

/// A message from the reader thread.
#[derive(Debug)]
pub(super) enum Item {
    /// The name of the input's format.
    Format(&'static str),
    Batch(Batch),
    Warning(String),
    /// A record is invalid, and can be skipped.
    Invalid {
        line: u64,
        reason: String,
    },
    /// The rest of the input cannot be parsed.
    Malformed {
        line: u64,
        reason: String,
    },
    /// The rest of the input is unreadable.
    ReadError {
        line: u64,
        error: io::Error,
    },
}

/// What the non-ASCII text so far says about an input without a declared encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Charset {
    Unknown,
    Utf8,
    Windows1252,
}

/// Invariant: nothing that starts before `--from-line` is emitted.
pub(super) struct Sink<'a> {
    pub(super) args: &'a Import,
    pub(super) charset: Charset,
    /// Returns false once the importer has stopped.
    emit: &'a mut dyn FnMut(Item) -> bool,
    position: &'a Cell<u64>,
    prefix: &'a [u8],
    has_records: bool,
    /// The line and the key of the first null, and the number of nulls.
    nulls: Option<(u64, String, u64)>,
    repeats: u64,
    batch: Batch,
    batch_keys: BTreeSet<Bytes>,
    /// The topics of the warnings so far, at most `WARNINGS_MAX + 1`.
    warned: BTreeSet<String>,
    /// The hashes of the first `KEYS_MAX` keys.
    hashes: HashSet<u64>,
    /// The previous key, as long as the keys ascend and therefore cannot repeat.
    ascending: Option<Bytes>,
}

impl<'a> Sink<'a> {
    pub(super) fn new(
        args: &'a Import,
        prefix: &'a [u8],
        position: &'a Cell<u64>,
        emit: &'a mut dyn FnMut(Item) -> bool,
    ) -> Sink<'a> {
        Sink {
            args,
            charset: Charset::Unknown,
            emit,
            position,
            prefix,
            has_records: false,
            nulls: None,
            repeats: 0,
            batch: Batch::default(),
            batch_keys: BTreeSet::new(),
            warned: BTreeSet::new(),
            hashes: HashSet::new(),
            ascending: Some(Bytes::new()),
        }
    }

    pub(super) fn format(&mut self, name: &'static str) {
        (self.emit)(Item::Format(name));
    }

    /// Adds the pair of a record, or reports why it has none.
    pub(super) fn record(
        &mut self,
        line: u64,
        parsed: Result<(Bytes, Bytes), String>,
    ) -> Result<(), Stop> {
        if line < self.args.from_line {
            return Ok(());
        }
        self.has_records = true;
        let reason = match parsed {
            Ok((key, value)) if !key.is_empty() => {
                let key = match self.prefix {
                    [] => key,
                    prefix => [prefix, &key].concat().into(),
                };
                return self.add(Pair { line, key, value });
            }
            Ok(_) => "the key is empty".to_owned(),
            Err(reason) => reason,
        };
        self.flush(line)?;
        self.send(Item::Invalid { line, reason })
    }

    /// Skips a key whose value is null. Storing an empty value could overwrite a real one.
    pub(super) fn null(&mut self, line: u64, key: &[u8]) {
        if line >= self.args.from_line {
            self.nulls.get_or_insert_with(|| (line, excerpt(key), 0)).2 += 1;
        }
    }

    pub(super) fn warn(&mut self, line: u64, message: &str) {
        self.warn_about(line, message, || message.to_owned());
    }

    /// Reports the first warning on each topic.
    pub(super) fn warn_about(&mut self, line: u64, topic: &str, message: impl FnOnce() -> String) {
        if line < self.args.from_line
            || self.warned.len() > WARNINGS_MAX
            || self.warned.contains(topic)
        {
            return;
        }
        let message = match self.warned.len() {
            WARNINGS_MAX => "further warnings are omitted".to_owned(),
            _ => message(),
        };
        self.warned.insert(topic.to_owned());
        (self.emit)(Item::Warning(format!("line {line}: {message}")));
    }

    /// Converts part of a record to text. Windows-1252 is assumed until UTF-8 has been seen.
    pub(super) fn text<'b>(&mut self, line: u64, bytes: &'b [u8]) -> Result<Cow<'b, str>, String> {
        if let Ok(text) = str::from_utf8(bytes) {
            if self.charset != Charset::Utf8 && !text.is_ascii() {
                if self.charset == Charset::Windows1252 {
                    let message = "this line is UTF-8, so earlier lines may be damaged rather than \
                                   Windows-1252";
                    self.warn(line, message);
                }
                self.charset = Charset::Utf8;
            }
            return Ok(text.into());
        }
        let text = decode::from_windows_1252(bytes).filter(|_| self.charset != Charset::Utf8);
        let text =
            text.ok_or("the text is not valid UTF-8; save it as UTF-8, or pass --encoding")?;
        self.charset = Charset::Windows1252;
        let message = "the text is not UTF-8, so it is read as Windows-1252; check the result with \
                       --dry-run, and if it is wrong, pass --encoding";
        self.warn(line, message);
        Ok(text)
    }

    /// Emits the last batch, and then the error that ended the input on `line`, if any.
    pub(super) fn finish(mut self, line: u64, result: Result<(), Stop>) {
        if matches!(result, Err(Stop::Closed)) {
            return;
        }
        if let Some((line, key, count)) = &self.nulls {
            let keys = text::count(*count, "key");
            let verb = if self.args.sync {
                "--sync deletes"
            } else {
                "skipped"
            };
            let warning = format!(
                "line {line}: {verb} {keys} with a null value, starting with {key}; write \"\" to \
                 store an empty value"
            );
            (self.emit)(Item::Warning(warning));
        }
        if self.repeats > REPEATS_MAX {
            let warning = format!("{} pairs in total repeat an earlier key", self.repeats);
            (self.emit)(Item::Warning(warning));
        }
        if result.is_ok() && !self.has_records {
            (self.emit)(Item::Warning("the input contains no pairs".to_owned()));
        }
        let next_line = if result.is_ok() { u64::MAX } else { line };
        let item = match self.flush(next_line).and(result) {
            Ok(()) | Err(Stop::Closed) => return,
            Err(Stop::Malformed { line, reason }) => Item::Malformed { line, reason },
            Err(Stop::Io(error)) => match error.downcast::<decode::DecodeError>() {
                Ok(error) => Item::Malformed {
                    line: error.line().max(line),
                    reason: error.reason(),
                },
                Err(error) => Item::ReadError { line, error },
            },
        };
        (self.emit)(item);
    }

    fn add(&mut self, pair: Pair) -> Result<(), Stop> {
        self.check_duplicate(&pair);
        let bytes = pair.key.len() + pair.value.len() + PAIR_OVERHEAD;
        if self.batch.pairs.len() >= self.args.batch.into()
            || self.batch.bytes + bytes > BATCH_BYTES_MAX
            || self.batch_keys.contains(&pair.key)
        {
            self.flush(pair.line)?;
        }
        self.batch.bytes += bytes;
        self.batch_keys.insert(pair.key.clone());
        self.batch.pairs.push(pair);
        Ok(())
    }

    fn check_duplicate(&mut self, Pair { line, key, .. }: &Pair) {
        let previous = self.ascending.take();
        self.ascending = previous
            .filter(|previous| previous < key)
            .map(|_| key.clone());
        let hash = self.hashes.hasher().hash_one(key);
        if self.hashes.contains(&hash) {
            self.repeats += 1;
            if self.repeats <= REPEATS_MAX {
                let key = excerpt(key);
                self.warn(
                    *line,
                    &format!("the key {key} is repeated; the last value of a key wins"),
                );
            }
        } else if self.hashes.len() < KEYS_MAX {
            self.hashes.insert(hash);
        } else if self.ascending.is_none() {
            self.warn_about(*line, "unsorted", || {
                format!(
                    "the keys are unsorted, so only repeats of the first {KEYS_MAX} are reported; \
                     the last value of a key wins"
                )
            });
        }
    }

    /// Emits the batch unless it is empty. The next record starts on `next_line`.
    fn flush(&mut self, next_line: u64) -> Result<(), Stop> {
        let mut batch = std::mem::take(&mut self.batch);
        self.batch_keys.clear();
        let Some(last) = batch.pairs.last() else {
            return Ok(());
        };
        batch.next_line = next_line.min(last.line + 1);
        batch.position = self.position.get();
        self.send(Item::Batch(batch))
    }

    fn send(&mut self, item: Item) -> Result<(), Stop> {
        (self.emit)(item).then_some(()).ok_or(Stop::Closed)
    }
}

/// Quotes the start of a key or a field name. A message never quotes a value or unparsed input, which
/// may be a secret.
pub(super) fn excerpt(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    if bytes.len() <= EXCERPT_BYTES_MAX {
        return format!("`{}`", text::escape(bytes));
    }
    // Cutting at a continuation byte would split a character.
    let end = (0..=EXCERPT_BYTES_MAX).rfind(|index| bytes[*index] & 0xc0 != 0x80);
    format!("`{}...`", text::escape(&bytes[..end.unwrap_or(0)]))
}
