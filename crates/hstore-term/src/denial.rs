//! The explanation of a denied request, which the CLI and the HTTP API share.

use hstore_core::key::KeyRange;

use crate::escape;

/// Maximum number of characters in the list of permissions.
const NEEDS_LEN_MAX: usize = 400;

/// Describes the permission for a key or a prefix. `access` is `read`, `write` or both.
pub fn permission(access: &str, key: &[u8], is_prefix: bool) -> String {
    match key {
        [] | [0] if is_prefix => format!("{access} permission on all keys"),
        _ if is_prefix => format!("{access} permission on the prefix {}", escape::bytes(key)),
        _ => format!("{access} permission on the key {}", escape::bytes(key)),
    }
}

/// Describes the permission for any range.
pub fn range_permission(access: &str, keys: &KeyRange) -> String {
    let start = keys.start();
    if keys.is_one() || *keys == KeyRange::prefix(start) || *keys == KeyRange::all() {
        return permission(access, start, !keys.is_one());
    }
    let start = escape::bytes(start);
    format!("{access} permission on a range of keys that starts at {start}")
}

/// Returns the cause and the remedy of a request that `needs` a permission or a role.
pub fn explain(needs: &str) -> String {
    let needs = escape::excerpt(needs, NEEDS_LEN_MAX);
    format!(
        "this needs {needs}. Ask a root user to grant it; `user show NAME` and `role show ROLE` \
         list what you have"
    )
}
