//! Node settings, merged per key from flags, `HSTORE_*` variables, the settings file, the
//! previous start and defaults, in that order of precedence.
//!
//! The only I/O is to settings files and the kernel's memory information.
//!
//! Invariants:
//! - Validation reports all problems, not only the first.
//! - A `Settings` value is always valid.

mod endpoint;
mod error;
mod file;
mod kept;
mod keys;
mod layers;
mod parse;
mod security;
mod sources;
#[cfg(test)]
pub(crate) mod tests;
mod timing;
mod urls;

pub(crate) use endpoint::Endpoint;
pub(crate) use kept::Reuse;
pub(crate) use keys::{KEYS, Kind};
pub(crate) use layers::{Layer, Origin};
pub(crate) use parse::Settings;
pub(crate) use sources::Sources;
pub(crate) use timing::Timing;
pub(crate) use urls::{ListenUrl, any_tls};
