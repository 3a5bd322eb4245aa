//! Parses and evaluates the headers of conditional requests (RFC 9110, section 13).
//!
//! A key's entity tag is its quoted modification revision. Unquoted tags are also accepted, because
//! they are easier to type.

use std::time::UNIX_EPOCH;

use hstore_core::error::ErrorCode;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::problem::Problem;

/// A precondition that the store can check as it applies a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// The key was last modified at this revision.
    At(i64),
    Present,
    Absent,
}

/// Formats a revision as an entity tag.
pub(super) fn tag(revision: i64) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{revision}\""))
        .unwrap_or_else(|_invalid| HeaderValue::from_static("\"\""))
}

/// The conditional headers of a request. Dates are in milliseconds since the Unix epoch.
#[derive(Debug)]
pub(super) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
    /// Absent beside `If-Match`, which takes precedence.
    unmodified_since_ms: Option<u64>,
    /// Absent beside `If-None-Match`, which takes precedence.
    modified_since_ms: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Tags {
    Any,
    /// The revisions among the listed tags.
    Listed(Vec<i64>),
}

impl Tags {
    fn matches(&self, revision: Option<i64>) -> bool {
        revision.is_some_and(|revision| match self {
            Tags::Any => true,
            Tags::Listed(revisions) => revisions.contains(&revision),
        })
    }
}

impl Preconditions {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Preconditions, Problem> {
        let if_match = parse_tags(headers, &header::IF_MATCH)?;
        let if_none_match = parse_tags(headers, &header::IF_NONE_MATCH)?;
        let date = |name, tags: &Option<Tags>| parse_date(headers, name).filter(|_| tags.is_none());
        let unmodified_since_ms = date(&header::IF_UNMODIFIED_SINCE, &if_match);
        // The RFC ignores an invalid date, but that would make the request unconditional.
        let is_ignored = unmodified_since_ms.is_none() && if_match.is_none();
        if is_ignored && headers.contains_key(header::IF_UNMODIFIED_SINCE) {
            return Err(Problem::invalid(
                "if-unmodified-since must be one date, such as Fri, 17 May 2030 14:30:00 GMT",
            ));
        }
        Ok(Preconditions {
            unmodified_since_ms,
            modified_since_ms: date(&header::IF_MODIFIED_SINCE, &if_none_match),
            if_match,
            if_none_match,
        })
    }

    pub(super) fn has_date(&self) -> bool {
        self.unmodified_since_ms
            .or(self.modified_since_ms)
            .is_some()
    }

    /// Returns the equivalent condition, unless it takes a read of the current state.
    pub(super) fn as_condition(&self) -> Option<Condition> {
        let condition = match (&self.if_match, &self.if_none_match) {
            (None, None) => Condition::Always,
            (Some(Tags::Any), None) => Condition::Present,
            (Some(Tags::Listed(revisions)), None) if revisions.len() == 1 => {
                Condition::At(revisions[0])
            }
            (None, Some(Tags::Any)) => Condition::Absent,
            _ => return None,
        };
        (!self.has_date()).then_some(condition)
    }

    /// Returns whether the client has the resource at `revision`, which is `None` if it is absent.
    /// Fails with 412 if it has changed although it must not have.
    pub(super) fn is_current(
        &self,
        revision: Option<i64>,
        was_made_before: impl Fn(u64) -> bool,
    ) -> Result<bool, Problem> {
        if self
            .if_match
            .as_ref()
            .is_some_and(|it| !it.matches(revision))
        {
            return Err(mismatch(revision));
        }
        if let Some(revision) = revision
            && self
                .unmodified_since_ms
                .is_some_and(|it| !was_made_before(it))
        {
            return Err(precondition_failed(format!(
                "the key may have changed since that date, and is at revision {revision}"
            )));
        }
        let is_listed = self
            .if_none_match
            .as_ref()
            .is_some_and(|it| it.matches(revision));
        Ok(is_listed || self.modified_since_ms.is_some_and(was_made_before))
    }

    /// Like [`Preconditions::is_current`], for a resource without a date.
    pub(super) fn is_current_version(&self, version: i64) -> Result<bool, Problem> {
        let is_current = self.is_current(Some(version), |_date| true)?;
        Ok(is_current && self.modified_since_ms.is_none())
    }
}

/// Returns the error for a key that has another revision than required, or is absent.
pub(super) fn mismatch(revision: Option<i64>) -> Problem {
    precondition_failed(match revision {
        Some(revision) => format!("the key is at revision {revision}"),
        None => "the key does not exist".to_owned(),
    })
}

fn precondition_failed(message: String) -> Problem {
    Problem::new(ErrorCode::Conflict, message).status(StatusCode::PRECONDITION_FAILED)
}

fn parse_date(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().filter(|_| values.next().is_none())?;
    let date = httpdate::parse_http_date(value.to_str().ok()?).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}

/// Parses all lines of a header. A weak tag matches only in `If-None-Match`.
fn parse_tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, Problem> {
    let lines: Vec<_> = headers.get_all(name).iter().collect();
    match lines[..] {
        [] => return Ok(None),
        [line] if line.as_bytes().trim_ascii() == b"*" => return Ok(Some(Tags::Any)),
        _ => {}
    }
    let invalid = || Problem::invalid(format!("{name} must be * or quoted tags, such as \"7\""));
    let mut revisions = Vec::new();
    let mut is_empty = true;
    for line in lines {
        let line = String::from_utf8_lossy(line.as_bytes());
        let mut rest = line.trim_start_matches(SEPARATORS);
        while !rest.is_empty() {
            let is_weak = rest.starts_with("W/\"");
            let (tag, after) =
                split_tag(&rest[if is_weak { 2 } else { 0 }..]).ok_or_else(invalid)?;
            if !is_weak || name == header::IF_NONE_MATCH {
                revisions.extend(parse_revision(tag));
            }
            rest = after.trim_start_matches(SEPARATORS);
            is_empty = false;
        }
    }
    if is_empty {
        return Err(invalid());
    }
    Ok(Some(Tags::Listed(revisions)))
}

const SEPARATORS: [char; 3] = [',', ' ', '\t'];

/// Splits off a quoted tag, which may contain commas, or an unquoted revision.
fn split_tag(text: &str) -> Option<(&str, &str)> {
    if let Some(quoted) = text.strip_prefix('"') {
        return quoted.split_once('"');
    }
    let (digits, rest) = text.split_once(SEPARATORS).unwrap_or((text, ""));
    parse_revision(digits).map(|_| (digits, rest))
}

fn parse_revision(tag: &str) -> Option<i64> {
    let is_canonical = |revision: &i64| *revision >= 0 && revision.to_string() == tag;
    tag.parse().ok().filter(is_canonical)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let parse = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.parse().unwrap(), value.parse().unwrap())
        };
        lines.split_terminator('|').map(parse).collect()
    }

    #[test]
    fn common_conditions_of_a_write_need_no_read() {
        for (lines, condition) in [
            ("", Some(Condition::Always)),
            ("if-match: \"7\"", Some(Condition::At(7))),
            ("if-match: 7", Some(Condition::At(7))),
            ("if-match: *", Some(Condition::Present)),
            ("if-none-match: *", Some(Condition::Absent)),
            (
                "if-match: 7|if-unmodified-since: never",
                Some(Condition::At(7)),
            ),
            ("if-unmodified-since: Thu, 01 Jan 1970 00:00:10 GMT", None),
            ("if-none-match: \"7\"", None),
            ("if-match: *|if-none-match: *", None),
            ("if-match: \"7\"|if-match: \"8\"", None),
            ("if-match: W/\"7\"", None),
        ] {
            let conditions = Preconditions::parse(&headers(lines)).unwrap();
            assert_eq!(conditions.as_condition(), condition, "{lines}");
        }
    }

    #[test]
    fn malformed_conditions_of_a_write_are_refused() {
        for lines in [
            "if-match: +7",
            "if-match: -7",
            "if-match: ",
            "if-match: ,",
            "if-match: \"",
            "if-match: W/7",
            "if-match: 99999999999999999999",
            "if-none-match: *|if-none-match: *",
            "if-unmodified-since: Fri, 17 May 2030 14:30:00 +0000",
        ] {
            assert!(Preconditions::parse(&headers(lines)).is_err(), "{lines}");
        }
    }

    #[test]
    fn read_follows_the_order_and_the_comparisons_of_the_rfc() {
        // The key has revision 7, which was made at 10.5 s.
        for (lines, status) in [
            ("", 200),
            ("if-none-match: \"7\"", 304),
            ("if-none-match: *", 304),
            ("if-none-match: W/\"7\"", 304),
            ("if-none-match: \"a,b\" , W/\"7\",", 304),
            ("if-none-match: \"8\"|if-none-match: \"7\"", 304),
            ("if-none-match: \"8\", \"7-gzip\", \"07\"", 200),
            ("if-match: \"6\", \"7\"", 200),
            ("if-match: W/\"7\"", 412),
            ("if-match: \"8\"|if-none-match: \"7\"", 412),
            ("if-modified-since: Thu, 01 Jan 1970 00:00:10 GMT", 200),
            ("if-modified-since: Thu, 01 Jan 1970 00:00:11 GMT", 304),
            ("if-modified-since: Thursday, 01-Jan-70 00:00:11 GMT", 304),
            ("if-modified-since: Thu Jan  1 00:00:11 1970", 304),
            ("if-modified-since: yesterday", 200),
            (
                "if-modified-since: Thu, 01 Jan 1970 00:00:11 GMT|if-none-match: \"8\"",
                200,
            ),
            ("if-unmodified-since: Thu, 01 Jan 1970 00:00:10 GMT", 412),
            ("if-unmodified-since: Thu, 01 Jan 1970 00:00:11 GMT", 200),
            (
                "if-unmodified-since: Thu, 01 Jan 1970 00:00:10 GMT|if-match: \"7\"",
                200,
            ),
        ] {
            let conditions = Preconditions::parse(&headers(lines)).unwrap();
            let found = match conditions.is_current(Some(7), |date_ms| 10_500 < date_ms) {
                Ok(is_current) => serde_json::json!(if is_current { 304 } else { 200 }),
                Err(problem) => problem.json()["status"].clone(),
            };
            assert_eq!(found, status, "{lines}");
        }
    }
}
