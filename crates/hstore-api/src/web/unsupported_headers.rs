//! Refuses the headers that restrict a request, unless its route evaluates them. Ignoring one would
//! do what the client has ruled out.
//!
//! Invariant: a conditional header reaches a handler only if the route declares it, or if a complete
//! response satisfies it.

use hyper::header::{self, HeaderMap};

use super::params::{Location, Params};
use super::problem::Problem;
use super::route::{Route, Verb};
use super::service::DELETE;
use crate::methods::AccessLevel;

const CONDITIONS: [&str; 5] = [
    "If-Match",
    "If-None-Match",
    "If-Unmodified-Since",
    "If-Modified-Since",
    "If-Range",
];

/// Fails if the request has `Content-Range`, or a condition that `route` cannot evaluate.
pub(super) fn refuse(route: &Route, params: &Params, headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::invalid(
            "Content-Range is not supported; send the whole body without it",
        ));
    }
    // `GET /delete/{key}` is a write.
    let is_read = route.verb == Verb::Get && !route.calls.contains(&DELETE.path);
    // The declared conditions are those of a single key.
    let is_prefix = params.flag("prefix");
    for name in CONDITIONS {
        let mut declared = route.params().filter(|it| it.location == Location::Header);
        let is_evaluated = !is_prefix && declared.any(|it| it.name == name);
        let is_met = |value: &[u8]| is_read && only_saves_a_download(name, value);
        if is_evaluated || headers.get_all(name).iter().all(|it| is_met(it.as_bytes())) {
            continue;
        }
        let remedy = if is_read || route.access != AccessLevel::Keys {
            "remove the header"
        } else {
            "remove the header, or use a JSON Patch with a `test` operation or /v3/kv/txn"
        };
        let subject = if is_prefix { "a prefix" } else { route.path };
        return Err(Problem::invalid(format!(
            "{} of {subject} does not support {name}; {remedy}",
            route.verb.as_str()
        )));
    }
    Ok(())
}

/// Returns whether a cache sends the condition to avoid a download. A resource without a tag and a
/// date matches no cached copy, so the complete response is correct.
fn only_saves_a_download(name: &str, value: &[u8]) -> bool {
    match name {
        "If-None-Match" => value.trim_ascii() != b"*",
        "If-Modified-Since" | "If-Range" => true,
        _ => false,
    }
}
