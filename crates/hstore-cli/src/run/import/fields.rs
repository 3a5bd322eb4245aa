//! Finds the key and the value among the named fields of a JSON record or a CSV row.

use bytes::Bytes;

use super::sink::{Sink, excerpt};
use crate::args::Import;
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

/// Warns that a field with a non-empty value is not stored.
pub(super) fn ignore(sink: &mut Sink<'_>, line: u64, name: &str, value: &[u8]) {
    match normalize(name).as_str() {
        "ttl" | "lease" | "flags" | "lockindex" if value == b"0" => {}
        "revision" | "createrevision" | "modrevision" | "createindex" | "modifyindex" => {
            sink.warn(
                line,
                "revisions are not imported; the cluster assigns new ones",
            );
        }
        normalized => {
            let is_expiry = matches!(normalized, "ttl" | "lease" | "session")
                || normalized.starts_with("expir");
            let effect = if is_expiry {
                ", so the key will not expire"
            } else {
                ""
            };
            let name = excerpt(name);
            sink.warn_about(line, &name, || {
                format!("the field {name} is not imported{effect}")
            });
        }
    }
}
