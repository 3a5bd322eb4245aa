//! Collects parsed pairs into batches, and reports errors and warnings in input order.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use hstore_term::decode;

use super::source::Stop;
use crate::args::{Import, Risk};
use crate::text;

/// Well below the server's request limit of 1.5 MiB. A larger pair gets a batch of its own.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Estimated encoding overhead per pair, in bytes.
const PAIR_OVERHEAD: usize = 32;
/// Maximum number of distinct warnings. One more says that others were omitted.
const WARNINGS_MAX: usize = 32;
/// The number of keys remembered to detect duplicates. Their hashes take 8.5 MiB.
pub(super) const KEYS_MAX: usize = 400_000;
/// Maximum length of input quoted in a message.
const EXCERPT_BYTES_MAX: usize = 60;

/// A key-value pair with the line on which its record starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The TTL of the key, if the import creates it.
    pub(super) ttl: Option<Duration>,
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
    /// The input would be valid even if it were cut off between two records.
    Unterminated,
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

/// The prefixes of `--prefix` and `--strip-prefix`.
#[derive(Default)]
pub(super) struct Prefixes {
    pub(super) added: Bytes,
    pub(super) stripped: Bytes,
}

/// The lifetime of a key, according to the other fields of its record.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Never,
    After(Duration),
    /// The record is left out.
    Skipped,
}

/// Invariants:
/// - Nothing that starts before `--from-line` is emitted.
/// - No pair is added after a refusal.
pub(super) struct Sink<'a> {
    pub(super) args: &'a Import,
    /// Whether the format defines that the last value of a key wins.
    pub(super) allows_repeats: bool,
    /// The lifetime of the pairs of the current record.
    pub(super) expiry: Expiry,
    /// Returns false once the importer has stopped.
    emit: &'a mut dyn FnMut(Item) -> bool,
    position: &'a Cell<u64>,
    prefixes: &'a Prefixes,
    has_records: bool,
    has_values: bool,
    /// The line of the first record of etcd that has no value.
    valueless: Option<u64>,
    /// The line and the key of the first null, and the number of nulls.
    nulls: Option<(u64, String, u64)>,
    /// The line and the reason of the first refusal.
    refusal: Option<(u64, String)>,
    batch: Batch,
    /// The hashes of the keys in `batch`. A collision only ends it early.
    batch_keys: HashSet<u64>,
    /// The topics of the warnings so far, at most `WARNINGS_MAX + 1`.
    warned: BTreeSet<String>,
    /// The hashes of the first `KEYS_MAX` keys, with those of their values.
    hashes: HashMap<u64, u64>,
    /// The previous key, as long as the keys ascend and therefore cannot repeat.
    ascending: Option<Bytes>,
}

impl<'a> Sink<'a> {
    pub(super) fn new(
        args: &'a Import,
        prefixes: &'a Prefixes,
        position: &'a Cell<u64>,
        emit: &'a mut dyn FnMut(Item) -> bool,
    ) -> Sink<'a> {
        Sink {
            args,
            allows_repeats: false,
            expiry: Expiry::Never,
            emit,
            position,
            prefixes,
            has_records: false,
            has_values: false,
            valueless: None,
            nulls: None,
            refusal: None,
            batch: Batch::default(),
            batch_keys: HashSet::new(),
            warned: BTreeSet::new(),
            hashes: HashMap::new(),
            ascending: Some(Bytes::new()),
        }
    }

    pub(super) fn format(&mut self, name: &'static str) {
        (self.emit)(Item::Format(name));
    }

    pub(super) fn unterminated(&mut self) {
        (self.emit)(Item::Unterminated);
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
        self.check_refusal()?;
        let ttl = match self.expiry {
            Expiry::Never => None,
            Expiry::After(ttl) => Some(ttl),
            Expiry::Skipped => return Ok(()),
        };
        let Prefixes { added, stripped } = self.prefixes;
        let reason = match parsed {
            Ok((key, _)) if !key.starts_with(stripped) => {
                format!(
                    "the key {} lacks the prefix of --strip-prefix",
                    excerpt(key)
                )
            }
            Ok((key, value)) if key.len() > stripped.len() => {
                let key = match &added[..] {
                    [] => key.slice(stripped.len()..),
                    added => [added, &key[stripped.len()..]].concat().into(),
                };
                return self.add(Pair {
                    line,
                    key,
                    value,
                    ttl,
                });
            }
            // The folder of the prefix itself, as in Consul.
            Ok((key, value)) if key.ends_with(b"/") && value.is_empty() => return Ok(()),
            Ok(_) => "the key is empty".to_owned(),
            Err(reason) => reason,
        };
        self.flush(line)?;
        self.send(Item::Invalid { line, reason })
    }

    /// Ends the input before the current record, unless the user has accepted the risk. `reason`
    /// gives the cause, and a remedy after a semicolon.
    pub(super) fn refuse(&mut self, line: u64, risk: Risk, reason: impl FnOnce() -> String) {
        if !self.args.accept.contains(&risk) {
            self.stop(line, || format!("{}, or pass {}", reason(), risk.option()));
        }
    }

    /// Ends the input before the current record.
    pub(super) fn stop(&mut self, line: u64, reason: impl FnOnce() -> String) {
        if line >= self.args.from_line {
            self.refusal.get_or_insert_with(|| (line, reason()));
        }
    }

    /// Notes a record of etcd without a value. etcd omits an empty value too, so only a first batch
    /// without any value shows that the keys alone were read.
    pub(super) fn valueless(&mut self, line: u64) {
        if line >= self.args.from_line {
            self.valueless.get_or_insert(line);
        }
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
        let result = self.check_refusal().and(result);
        let line = self.refusal.as_ref().map_or(line, |it| it.0.min(line));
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
                    reason: error.reason() + ", or pass --encoding",
                },
                Err(error) => Item::ReadError { line, error },
            },
        };
        (self.emit)(item);
    }

    fn check_refusal(&self) -> Result<(), Stop> {
        let refusal = self.refusal.as_ref();
        refusal.map_or(Ok(()), |(line, reason)| Err(Stop::at(*line, reason)))
    }

    fn add(&mut self, pair: Pair) -> Result<(), Stop> {
        let hash = self.hashes.hasher().hash_one(&pair.key);
        self.check_duplicate(&pair, hash);
        self.check_refusal()?;
        self.has_values |= !pair.value.is_empty();
        let bytes = pair.key.len() + pair.value.len() + PAIR_OVERHEAD;
        if self.batch.pairs.len() >= self.args.batch.into()
            || self.batch.bytes + bytes > BATCH_BYTES_MAX
            || self.batch_keys.contains(&hash)
        {
            self.flush(pair.line)?;
        }
        self.batch.bytes += bytes;
        self.batch_keys.insert(hash);
        self.batch.pairs.push(pair);
        Ok(())
    }

    fn check_duplicate(
        &mut self,
        Pair {
            line, key, value, ..
        }: &Pair,
        hash: u64,
    ) {
        let previous = self.ascending.take();
        self.ascending = previous
            .filter(|previous| previous < key)
            .map(|_| key.clone());
        let value = self.hashes.hasher().hash_one(value);
        if let Some(earlier) = self.hashes.get_mut(&hash) {
            if std::mem::replace(earlier, value) == value {
                return;
            }
            let cause = format!("the key {} is repeated with another value", excerpt(key));
            if self.allows_repeats {
                self.warn_about(*line, "repeat", || cause + "; the last one wins");
            } else {
                self.refuse(*line, Risk::RepeatedKeys, || cause + "; remove one");
            }
        } else if self.hashes.len() < KEYS_MAX {
            self.hashes.insert(hash, value);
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
        if let Some(line) = self.valueless.filter(|_| !self.has_values)
            && !self.args.accept.contains(&Risk::EmptyValues)
        {
            let reason = format!(
                "the records have no values, so their keys would be emptied; read them without \
                 --keys-only, or pass {}",
                Risk::EmptyValues.option()
            );
            return Err(Stop::at(line, reason));
        }
        batch.next_line = next_line.min(last.line + 1);
        batch.position = self.position.get();
        self.send(Item::Batch(batch))
    }

    fn send(&mut self, item: Item) -> Result<(), Stop> {
        (self.emit)(item).then_some(()).ok_or(Stop::Closed)
    }
}

/// Returns part of the input as text. The parsers split it only at ASCII characters.
pub(super) fn utf8(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("the decoder has produced UTF-8")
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
