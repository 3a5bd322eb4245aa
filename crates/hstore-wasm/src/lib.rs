//! Runs change functions written in WebAssembly.
//!
//! A [`Module`] exports `change` and optionally `query`, and exchanges data through the functions
//! that it imports from `hstore`. docs/reference/change-functions.md describes this interface.
//!
//! Invariants:
//! - A call's result depends only on the module, the value, the argument and the [`Context`]. This
//!   crate does no I/O and has no clock or random source.
//! - Every call runs in a new instance, so no state survives it.
//! - The time and memory of a call are bounded, including initialization and host functions.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

mod abi;
mod call;
mod limits;
mod module;
#[cfg(test)]
mod tests;
mod wasi;

pub use call::Context;
pub use limits::MODULE_BYTES_MAX;
pub use module::{LoadError, Module};
