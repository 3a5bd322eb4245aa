//! Reads and writes etcd's snapshot files: a bbolt database followed by its SHA-256.
//!
//! [`EtcdSnapshot`] converts such a file to hstore's format, and [`Export`] converts back. Both
//! stream. [`EtcdDirectory`] turns the data directory of a stopped member into an [`EtcdSnapshot`].
//! This crate is synchronous, and reads and writes files only through `hstore-storage`. See
//! `docs/formats.md` for the mapping, and ADR 0010 for why it does not use a bbolt library.

mod auth;
mod bbolt;
mod directory;
mod error;
mod export;
mod import;
pub mod password;
mod pipeline;
mod schema;
#[cfg(test)]
mod tests;

pub use directory::{Checksums, Fingerprint, RecentWrites};
pub use directory::{EtcdDirectory, Member, PendingChange, Summary, is_etcd_directory};
pub use error::Error;
pub use export::{EtcdStream, Export};
pub use import::{Contents, EtcdSnapshot, Progress, is_etcd_file};

/// The number of names that a warning quotes.
const LISTED_MAX: usize = 20;

/// Formats names for a warning, or returns `None` if there are none.
fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut names = names.into_iter();
    let quoted = names.by_ref().take(LISTED_MAX);
    let quoted: Vec<String> = quoted.map(|name| name.escape_debug().to_string()).collect();
    match names.count() {
        _ if quoted.is_empty() => None,
        0 => Some(quoted.join(", ")),
        more => Some(format!("{} and {more} more", quoted.join(", "))),
    }
}
