//! Translates the flags, `ETCD_*` variables and configuration file of etcd 3.4 to 3.7 into hstore
//! settings.
//!
//! The only I/O is reading the configuration file or a pod manifest. The server validates the
//! resulting settings.
//!
//! Invariant: a security flag is honored, refused, or has a value that changes nothing in etcd.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod cluster;
mod config_file;
mod defaults;
mod discovery;
mod error;
mod go;
mod input;
mod pod;
mod security;
mod table;
#[cfg(test)]
mod tests;
mod translate;
mod url;
mod yaml;

pub use error::Error;
pub use input::{Invocation, Options, is_essential_variable, is_proxy_command, is_server_variable};
pub use table::help;
pub use translate::{Setting, Start, Translation};

/// Returns the output of `etcd --version`. Tools read the first line, so it has etcd's format and
/// the version of the API that hstore implements.
pub fn version() -> String {
    format!(
        "etcd Version: 3.6.0\nImplementation: hstore {}",
        env!("CARGO_PKG_VERSION")
    )
}
