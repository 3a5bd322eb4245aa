//! Streams JSON documents: arrays of records, objects of pairs, and the range responses of etcd and
//! of the HTTP API. Only one element or member is in memory at a time.

use std::borrow::Cow;

use super::record::{self, Dialect, is_record};
use super::syntax::{self, children, members};
use super::value::{self, Value};
use super::{Comments, FIELDS_MAX, GUESSES_MAX};
use crate::args::{ImportFormat, Risk};
use crate::run::import::fields::{Match, Role};
use crate::run::import::sink::{Expiry, Sink, excerpt};
use crate::run::import::source::{RECORD_BYTES_MAX, Source, Stop, is_comment, too_long, trim};

/// The lookahead for the shape of a document. A smaller document is also validated as a whole, so
/// that a syntax error is found before anything is stored.
const HEAD_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Record,
    Array,
    /// Each member is a pair.
    Object,
    /// The member `kvs` is an array of records.
    EtcdRange,
    /// The member `entries` is an array of records.
    RestRange,
}

/// Reads a sequence of documents.
pub(in crate::run::import) fn read(
    source: &mut Source<'_>,
    sink: &mut Sink<'_>,
) -> Result<(), Stop> {
    let dialect = Dialect::chosen(sink.args);
    source.blank_comments();
    let mut reader = Reader {
        source,
        sink,
        dialect,
    };
    let mut is_first = true;
    while let Some(first) = reader
        .source
        .skip(|byte| byte.is_ascii_whitespace() || b",\x1a\xef\xbb\xbf".contains(byte))?
    {
        if matches!(first, b'#' | b'/' | b'`') {
            let line = reader.source.line;
            let text = trim(
                reader
                    .source
                    .take_line(RECORD_BYTES_MAX)?
                    .unwrap_or_default(),
            );
            if is_comment(text) {
                continue;
            }
            let reason = "expected JSON".to_owned();
            return Err(Stop::Malformed { line, reason });
        }
        reader.document(is_first)?;
        is_first = false;
    }
    if source.comments.is_some_and(Comments::is_unclosed) {
        return Err(source.malformed("invalid JSON: a comment that starts with /* has no end"));
    }
    Ok(())
}

struct Reader<'r, 'a, 'b> {
    source: &'r mut Source<'a>,
    sink: &'r mut Sink<'b>,
    /// The dialect of records outside a range response. By default, the first of them decides.
    dialect: Option<Dialect>,
}

impl Reader<'_, '_, '_> {
    fn document(&mut self, is_first: bool) -> Result<(), Stop> {
        let length = self
            .source
            .look(HEAD_BYTES_MAX, |bytes, _| syntax::value_length(bytes))?;
        let is_whole = length.is_some() || self.source.is_complete();
        let length = length.unwrap_or(self.source.ahead().len());
        if is_whole {
            self.validate(length)?;
        }
        let shape = self.shape(&self.source.ahead()[..length], is_whole)?;
        if shape == Shape::Array && self.dialect.is_none() {
            self.check_values(length)?;
        }
        let bare = self.dialect.and_then(Dialect::name).unwrap_or("JSON");
        self.sink.format(match shape {
            Shape::Record | Shape::Array => bare,
            Shape::Object => "JSON object",
            Shape::EtcdRange => "etcd JSON",
            Shape::RestRange => "hstore JSON",
        });
        match shape {
            Shape::Record => {
                self.sink.unterminated();
                self.record(None)
            }
            Shape::Array => self.each(b']', |reader| reader.record(None)),
            Shape::EtcdRange => self.range("kvs", Dialect::Etcd),
            Shape::RestRange => self.range("entries", Dialect::Text),
            Shape::Object if self.sink.args.format == Some(ImportFormat::Object) => {
                self.object(false)
            }
            Shape::Object => {
                // Several objects are probably records with other field names.
                let is_followed = self.source.look(HEAD_BYTES_MAX, |bytes, _| {
                    bytes[length..]
                        .trim_ascii_start()
                        .first()
                        .map(|byte| *byte == b'{')
                });
                if !is_first || (is_whole && is_followed? == Some(true)) {
                    return Err(self.source.malformed(
                        "there are several objects without `key` and `value`; name those fields \
                         with --key-column and --value-column, or pass --format object to store \
                         every field as a key",
                    ));
                }
                self.object(true)
            }
        }
    }

    /// Fails if an array that would be stored as written may be meant for `consul kv import`.
    fn check_values(&self, length: usize) -> Result<(), Stop> {
        let records = children(&self.source.ahead()[..length]).take(GUESSES_MAX);
        let first = records.clone().next();
        if first.is_some_and(|it| Dialect::guess(it) == Dialect::Text)
            && record::have_encoded_values(records)
        {
            return Err(self.source.malformed(
                "the values look like base64; pass --format consul to decode them, or --format \
                 json to store them as written",
            ));
        }
        Ok(())
    }

    /// Classifies a document by its start.
    fn shape(&self, head: &[u8], is_whole: bool) -> Result<Shape, Stop> {
        let args = self.sink.args;
        let member = |wanted: &str| {
            members(head)
                .find(|(name, _)| name == wanted)
                .map(|(_, value)| value)
        };
        let has_only = |names: &[&str]| members(head).all(|(name, _)| names.contains(&&*name));
        let has_all = |names: &[&str]| names.iter().all(|name| member(name).is_some());
        let has_records = |name| {
            member(name).is_some_and(|list| {
                list[0] == b'['
                    && children(list)
                        .next()
                        .is_none_or(|first| is_record(first, args))
            })
        };
        let is_etcd_header = |header| members(header).any(|(name, _)| name == "cluster_id");
        Ok(if args.format == Some(ImportFormat::Object) {
            if head[0] != b'{' {
                return Err(self.source.malformed("expected a JSON object"));
            }
            Shape::Object
        } else if head[0] == b'[' {
            Shape::Array
        } else if head[0] != b'{'
            || is_record(head, args) && (is_whole || members(head).count() <= FIELDS_MAX)
        {
            Shape::Record
        } else if member("header").is_some_and(is_etcd_header)
            || has_records("kvs") && has_only(&["header", "kvs", "count", "more"])
        {
            Shape::EtcdRange
        } else if has_records("entries") && has_only(&["entries", "revision", "count", "more"]) {
            Shape::RestRange
        } else if has_all(&["status", "code", "detail"]) || has_all(&["error", "code", "message"]) {
            return Err(self.source.malformed(
                "this is an HTTP error response; to import it anyway, pass --format object",
            ));
        } else {
            Shape::Object
        })
    }

    fn record(&mut self, dialect: Option<Dialect>) -> Result<(), Stop> {
        let line = self.source.line;
        let length = self.value()?;
        let dialect = match dialect.or(self.dialect) {
            Some(dialect) => dialect,
            None => self.guess(length)?,
        };
        let pair = record::pair(self.sink, line, self.source.take(length), dialect);
        value::store(self.sink, line, pair)
    }

    fn guess(&mut self, length: usize) -> Result<Dialect, Stop> {
        let dialect = Dialect::guess(&self.source.ahead()[..length]);
        if dialect == Dialect::Etcd {
            return Err(self.source.malformed(
                "the keys and values look like base64; pass --format etcd to decode them, or \
                 --format json to store them as written",
            ));
        }
        if let Some(name) = dialect.name() {
            self.sink.format(name);
            let (subject, writer) = match dialect {
                Dialect::V0 => ("keys and values", "/v0/kv"),
                _ => ("values", "Consul"),
            };
            let message = format!(
                "the {subject} are decoded from base64, as {writer} writes them; --format json \
                 stores them as written"
            );
            self.sink.warn(self.source.line, &message);
        }
        Ok(*self.dialect.insert(dialect))
    }

    fn range(&mut self, list: &str, dialect: Dialect) -> Result<(), Stop> {
        self.each(b'}', |reader| {
            let (line, name) = reader.name()?;
            if name == list && reader.source.ahead()[0] == b'[' {
                return reader.each(b']', |reader| reader.record(Some(dialect)));
            }
            let length = reader.value()?;
            match (name.as_str(), reader.source.take(length)) {
                ("more", b"true") => reader.sink.refuse(line, Risk::Partial, || {
                    "the response was cut off, so keys are missing from it; read them without a limit"
                        .to_owned()
                }),
                ("header" | "revision" | "count" | "more", _) | (_, b"null") => {}
                (name, _) => reader.sink.refuse(line, Risk::ExtraFields, || {
                    format!("the field {} would not be imported; remove it", excerpt(name))
                }),
            }
            Ok(())
        })
    }

    /// Stores each member as a pair. If `is_guess`, stops once the object proves to be a record.
    fn object(&mut self, is_guess: bool) -> Result<(), Stop> {
        let mut has_part = [false; 2];
        self.sink.expiry = Expiry::Never;
        self.each(b'}', |reader| {
            let (line, name) = reader.name()?;
            if let Some(role) =
                Role::of(&name, reader.sink.args).filter(|role| role.rank == Match::Exact)
            {
                has_part[role.part as usize] = true;
            }
            if is_guess && has_part == [true; 2] {
                return Err(reader.source.malformed(
                    "the object has both `key` and `value`; pass --format object to store every \
                     field as a key, or --format jsonl to store one pair",
                ));
            }
            let length = reader.value()?;
            let value = Value::of(reader.source.take(length));
            let value = value.map_err(|reason| format!("{}: {reason}", excerpt(&name)));
            value::store(reader.sink, line, value.map(|value| (name.into(), value)))
        })
    }

    /// Consumes a member's name and its colon. Returns the line and the name.
    fn name(&mut self) -> Result<(u64, String), Stop> {
        let line = self.source.line;
        let length = self.value()?;
        let name = syntax::string(self.source.take(length)).map(Cow::into_owned);
        let name = name.map_err(|reason| Stop::Malformed { line, reason })?;
        if self.peek()? != b':' {
            return Err(self.source.malformed("invalid JSON: expected `:`"));
        }
        self.source.take(1);
        self.peek()?;
        Ok((line, name))
    }

    /// Consumes the array or object at the current position, calling `read` at each of its items.
    fn each(
        &mut self,
        close: u8,
        mut read: impl FnMut(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.source.take(1);
        let mut next = self.peek()?;
        while next != close {
            read(self)?;
            next = self.peek()?;
            if next == b',' {
                self.source.take(1);
                if self.peek()? == close {
                    let reason = "invalid JSON: a comma precedes the closing bracket";
                    return Err(self.source.malformed(reason));
                }
            } else if next != close {
                let reason = format!("invalid JSON: expected `,` or `{}`", char::from(close));
                return Err(self.source.malformed(reason));
            }
        }
        self.source.take(1);
        Ok(())
    }

    /// Skips whitespace inside a document and returns the next byte.
    fn peek(&mut self) -> Result<u8, Stop> {
        let next = self.source.skip(u8::is_ascii_whitespace)?;
        next.ok_or_else(|| {
            self.source
                .malformed("invalid JSON: it ends before all brackets are closed")
        })
    }

    /// Reads the next value into the lookahead, validates it and returns its length.
    fn value(&mut self) -> Result<usize, Stop> {
        let length = self
            .source
            .look(RECORD_BYTES_MAX, |bytes, _| syntax::value_length(bytes))?;
        let available = length.unwrap_or(self.source.ahead().len());
        if length.is_none() && !self.source.is_complete() {
            // A missing quote or bracket is more useful to report than the size it leads to.
            let result = syntax::validate(self.source.ahead(), self.source.newline);
            if !result.is_err_and(|error| !error.is_truncated) {
                return Err(self
                    .source
                    .malformed(too_long("JSON value", RECORD_BYTES_MAX)));
            }
        }
        self.validate(available).map(|()| available)
    }

    fn validate(&self, length: usize) -> Result<(), Stop> {
        let value = &self.source.ahead()[..length];
        syntax::validate(value, self.source.newline).map_err(|error| Stop::Malformed {
            line: self.source.line + error.lines,
            reason: error.reason,
        })
    }
}
