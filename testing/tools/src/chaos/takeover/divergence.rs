//! Makes one member diverge by changing a value in its database, which etcd does not notice.
//!
//! The history includes the write of that value, so the checkers fail if the change spreads.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

/// The start of a value that is written before the first step and never overwritten.
pub(super) const VALUE: &str = "the value of the marker";

/// Flips one bit of the value in a stopped member's directory. A second call restores it.
pub(super) fn toggle(data: &Path) -> Result<()> {
    let path = data.join("member/snap/db");
    let mut bytes = fs::read(&path)?;
    let mut is_changed = false;
    // Free pages hold further copies.
    for offset in 0..bytes.len() {
        if bytes[offset + 1..].starts_with(&VALUE.as_bytes()[1..]) {
            bytes[offset] ^= 1;
            is_changed = true;
        }
    }
    ensure!(is_changed, "{} lacks the marker", path.display());
    Ok(fs::write(path, bytes)?)
}
