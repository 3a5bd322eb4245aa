//! Parses the `traceparent` and `tracestate` headers (W3C Trace Context, level 1).

use hyper::HeaderMap;

/// The header that identifies the caller's trace and span.
pub const TRACEPARENT: &str = "traceparent";

/// The header with vendor-specific trace data.
pub const TRACESTATE: &str = "tracestate";

/// Entries of `tracestate` that do not fit into this size are dropped.
const STATE_BYTES_MAX: usize = 512;

/// A parsed `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TraceParent {
    pub(super) trace: u128,
    /// The caller's span ID.
    pub(super) span: u64,
    pub(super) is_sampled: bool,
}

impl TraceParent {
    /// Returns `None` if the header is missing, repeated or invalid. The call then starts a new
    /// trace.
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<TraceParent> {
        let mut values = headers.get_all(TRACEPARENT).iter();
        let first = values.next()?;
        let second = values.next();
        if second.is_some() {
            return None;
        }
        TraceParent::parse(first.to_str().ok()?)
    }

    fn parse(text: &str) -> Option<TraceParent> {
        let mut parts = text.split('-');
        let version = parse_hex(parts.next()?, 2)?;
        let trace = parse_hex(parts.next()?, 32)?;
        let span = parse_hex(parts.next()?, 16)?;
        let flags = parse_hex(parts.next()?, 2)?;
        // Later versions may append fields.
        let has_extra = parts.next().is_some();
        let is_valid = version != 0xff && trace != 0 && span != 0 && !(version == 0 && has_extra);
        is_valid.then_some(TraceParent {
            trace,
            span: span as u64,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Joins the `key=value` entries of all `tracestate` headers.
pub(super) fn trace_state(headers: &HeaderMap) -> String {
    let values = headers.get_all(TRACESTATE).iter();
    let entries = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(hstore_term::text::split_list);
    let mut state = String::new();
    for entry in entries {
        if entry.contains('=') && state.len() + entry.len() <= STATE_BYTES_MAX {
            state.extend([entry, ","]);
        }
    }
    state.pop();
    state
}

/// Parses exactly `digits` hex digits, which the standard requires to be lowercase.
fn parse_hex(text: &str, digits: usize) -> Option<u128> {
    let lower = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if text.len() != digits || !text.bytes().all(lower) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn trace_state_joins_headers_and_drops_oversized_entries() {
        let mut headers = HeaderMap::new();
        for value in ["a=1, b=2", &format!("c={}", "x".repeat(510)), "junk,d=4"] {
            headers.append(TRACESTATE, value.parse().unwrap());
        }
        assert_eq!(trace_state(&headers), "a=1,b=2,d=4");
    }

    #[test]
    fn parses_only_valid_traceparent() {
        let sampled = TraceParent {
            trace: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
            span: 0x00f0_67aa_0ba9_02b7,
            is_sampled: true,
        };
        let not_sampled = TraceParent {
            is_sampled: false,
            ..sampled
        };
        for (text, expected) in [
            (format!("00-{TRACE}-00f067aa0ba902b7-01"), Some(sampled)),
            (format!("00-{TRACE}-00f067aa0ba902b7-00"), Some(not_sampled)),
            (
                format!("01-{TRACE}-00f067aa0ba902b7-01-more"),
                Some(sampled),
            ),
            (format!("00-{TRACE}-00f067aa0ba902b7-01-more"), None),
            (format!("ff-{TRACE}-00f067aa0ba902b7-01"), None),
            (format!("00-{TRACE}-0000000000000000-01"), None),
            (format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)), None),
            (
                format!("00-{}-00f067aa0ba902b7-01", TRACE.to_uppercase()),
                None,
            ),
            (format!("00-{TRACE}-00f067aa0ba902b7"), None),
            (format!("00-{TRACE}-+0f067aa0ba902b7-01"), None),
            (String::new(), None),
        ] {
            assert_eq!(TraceParent::parse(&text), expected, "{text}");
        }
    }
}
