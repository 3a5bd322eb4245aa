//! The two forms of a member's peer address.
//!
//! - `host:port` is advertised by the member, which may change it. Each node dials it with the
//!   scheme of its own peer port.
//! - A URL was assigned by an operator, and only an operator changes it.

/// Returns whether the scheme of `address` is `https`, or `None` if it has no scheme.
pub fn uses_tls(address: &str) -> Option<bool> {
    split(address).0
}

/// Returns whether `address` has a scheme.
pub fn is_url(address: &str) -> bool {
    uses_tls(address).is_some()
}

/// Returns `address` without its scheme.
pub fn host_port(address: &str) -> &str {
    split(address).1
}

/// Returns the URL with the host and port of `address`, and the given scheme.
pub fn with_scheme(address: &str, uses_tls: bool) -> String {
    let scheme = if uses_tls { "https" } else { "http" };
    format!("{scheme}://{}", host_port(address))
}

fn split(address: &str) -> (Option<bool>, &str) {
    match address.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (Some(scheme == "https"), rest),
        _ => (None, address),
    }
}
