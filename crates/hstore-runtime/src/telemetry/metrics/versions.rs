//! Counts requests by the etcd API version that the client reports.
//!
//! Invariant: clients cannot create arbitrary series. Unrecognized versions share one label.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

use super::Counter;

/// etcd clients set this header to a value such as `3.5`.
static VERSION_HEADER: HeaderName = HeaderName::from_static("client-api-version");

/// One counter per version from 3.0, then one for other values and one for a missing header.
const VERSIONS: usize = 18;
const OTHER: usize = VERSIONS - 2;
const UNKNOWN: usize = VERSIONS - 1;

/// Unary and streaming calls by version.
static CLIENTS: [[Counter; VERSIONS]; 2] = [const { [const { Counter::new() }; VERSIONS] }; 2];

/// Counts a request under the API version in its headers.
pub fn record(is_stream: bool, headers: &HeaderMap) {
    let version = headers.get(&VERSION_HEADER).map(HeaderValue::as_bytes);
    CLIENTS[usize::from(is_stream)][version_index(version)].add_one();
}

/// Returns `(RPC type, version, count)` for each nonzero counter.
pub fn client_versions() -> impl Iterator<Item = (&'static str, String, u64)> {
    let kinds = ["unary", "stream"].into_iter().zip(&CLIENTS);
    let all = kinds.flat_map(|(kind, counters)| {
        let each = counters.iter().enumerate();
        each.map(move |(index, calls)| (kind, label(index), calls.get()))
    });
    all.filter(|(_, _, calls)| *calls > 0)
}

fn version_index(version: Option<&[u8]>) -> usize {
    let Some(version) = version else {
        return UNKNOWN;
    };
    let minor = version
        .strip_prefix(b"3.")
        .and_then(|minor| std::str::from_utf8(minor).ok());
    let is_plain =
        |minor: &&str| minor.len() <= 2 && minor.bytes().all(|byte| byte.is_ascii_digit());
    let minor = minor.filter(is_plain).and_then(|minor| minor.parse().ok());
    minor.filter(|minor| *minor < OTHER).unwrap_or(OTHER)
}

fn label(index: usize) -> String {
    match index {
        UNKNOWN => "unknown".to_owned(),
        OTHER => "other".to_owned(),
        minor => format!("3.{minor}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrecognized_versions_share_one_label() {
        for (header, expected) in [
            (Some("3.5"), "3.5"),
            (Some("3.0"), "3.0"),
            (Some("3.15"), "3.15"),
            (Some("3.16"), "other"),
            (Some("3.005"), "other"),
            (Some("3.+5"), "other"),
            (Some("3."), "other"),
            (Some("2.3"), "other"),
            (Some(""), "other"),
            (None, "unknown"),
        ] {
            assert_eq!(
                label(version_index(header.map(str::as_bytes))),
                expected,
                "{header:?}"
            );
        }
    }
}
