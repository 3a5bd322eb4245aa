//! Tests of the `hstore-cli` binary.
#![allow(clippy::unwrap_used, reason = "tests")]

mod connections;
mod import;
mod process;
