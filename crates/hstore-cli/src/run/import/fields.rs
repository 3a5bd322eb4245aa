//! Finds the key and the value among the named fields of a JSON record or a CSV row.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::concurrency::is_contender;
use hstore_core::limits::LEASE_TTL_MAX_S;
use hstore_plan::records::{TEXT_FIELD, TTL_FIELD};

use super::sink::{Expiry, Sink, excerpt, utf8};
use crate::args::{Import, Risk};
use crate::text::from_base64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Key,
    Value,
}

/// How closely a field's name matches. Only the closest match is used, so a field such as `Value`
/// or `name` beside `key` and `value` does not change the pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    Exact,
    Respelled,
    Synonym,
}

/// The meaning of a field's name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Role {
    pub(super) part: Part,
    pub(super) rank: Match,
    pub(super) is_base64: bool,
}

impl Role {
    pub(super) fn of(name: &str, args: &Import) -> Option<Role> {
        let role = |part, rank, is_base64| Role {
            part,
            rank,
            is_base64,
        };
        let chosen = [
            (Part::Key, &args.key_column),
            (Part::Value, &args.value_column),
        ];
        for (part, column) in chosen {
            let lowercase = |name: &str| name.trim().to_lowercase();
            if column
                .as_ref()
                .is_some_and(|column| lowercase(column) == lowercase(name))
            {
                return Some(role(part, Match::Exact, false));
            }
        }
        let found = match name {
            "key" | "key_b64" => role(Part::Key, Match::Exact, name != "key"),
            "value" | "value_b64" => role(Part::Value, Match::Exact, name != "value"),
            _ => match normalize(name).as_str() {
                "key" => role(Part::Key, Match::Respelled, false),
                "keyb64" | "keybase64" => role(Part::Key, Match::Respelled, true),
                "value" => role(Part::Value, Match::Respelled, false),
                "valueb64" | "valuebase64" => role(Part::Value, Match::Respelled, true),
                "keys" | "name" | "variable" | "setting" | "parameter" | "property" => {
                    role(Part::Key, Match::Synonym, false)
                }
                "values" | "val" => role(Part::Value, Match::Synonym, false),
                _ => return None,
            },
        };
        chosen[found.part as usize].1.is_none().then_some(found)
    }

    /// Converts the text of a field to the bytes to store.
    pub(super) fn decode(self, name: &str, text: String) -> Result<Bytes, String> {
        if !self.is_base64 {
            return Ok(text.into());
        }
        let bytes = from_base64(text.as_bytes()).map(Bytes::from);
        bytes.ok_or_else(|| format!("{} is not valid base64", excerpt(name)))
    }
}

/// Returns the letters and digits of a name in lowercase, or nothing for a very long name.
pub(super) fn normalize(name: &str) -> String {
    let name = if name.len() > 256 { "" } else { name };
    let letters = name.chars().filter(|c| c.is_alphanumeric());
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// Handles a field of the record of `key` that is neither its key nor its value, and is not empty.
pub(super) fn other(sink: &mut Sink<'_>, line: u64, key: &[u8], name: &str, value: &[u8]) {
    let number = || utf8(value).trim_matches('"').parse::<i64>().ok();
    let normalized = normalize(name);
    let is_expiry =
        matches!(&*normalized, "ttl" | "lease" | "session") || normalized.starts_with("expir");
    match &*normalized {
        _ if name == TEXT_FIELD => {}
        "ttl" | "lease" | "flags" | "lockindex" if number() == Some(0) => {}
        _ if sink.args.skip_leased && (is_expiry || name == TTL_FIELD) => sink.expiry = Expiry::Skipped,
        _ if name == TTL_FIELD => match number().filter(|it| (1..=LEASE_TTL_MAX_S).contains(it)) {
            Some(seconds) => sink.expiry = Expiry::After(Duration::from_secs(seconds.unsigned_abs())),
            None => sink.stop(line, || format!("`{TTL_FIELD}` must be a positive number of seconds")),
        },
        "lease" if number().is_some_and(|lease| is_contender(key, lease)) => {
            sink.warn(line, "skipped the key of a lock, which a copy would block forever");
            sink.expiry = Expiry::Skipped;
        }
        "revision" | "createrevision" | "modrevision" | "createindex" | "modifyindex" => {
            sink.warn(
                line,
                "revisions are not imported; the cluster assigns new ones",
            );
        }
        _ if is_expiry => sink.refuse(line, Risk::NoExpiry, || {
            format!(
                "{} has the field {}, but would never expire; leave out such keys with --skip-leased",
                excerpt(key),
                excerpt(name)
            )
        }),
        // The user has chosen the fields.
        _ if sink.args.key_column.is_some() && sink.args.value_column.is_some() => {}
        _ => sink.refuse(line, Risk::ExtraFields, || {
            format!("the field {} would not be imported; remove it", excerpt(name))
        }),
    }
}
