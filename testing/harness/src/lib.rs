//! Launches and controls local clusters for the end-to-end tests and the tools in `testing/`.
//!
//! A test has a [`world::World`], and a tool has a [`fleet::Fleet`]. Both start their processes
//! through [`launch`] and [`process`].
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs real processes on the real clock"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a failing test may panic"))]
#![allow(
    missing_docs,
    reason = "internal to the workspace; self-explanatory items have no comment"
)]

pub mod apiserver;
pub mod clock;
pub mod disk;
pub mod fleet;
pub mod flood;
pub mod http;
pub mod interrupt;
pub mod launch;
pub mod parallel;
pub mod process;
pub mod tools;
pub mod undecided;
pub mod wait;
pub mod world;

use anyhow::Result;
pub use xtask::{baseline, shell};

/// Builds a runtime with two workers, the core count of the smallest machine it shares with nodes.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    Ok(builder.worker_threads(2).enable_all().build()?)
}
