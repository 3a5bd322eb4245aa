//! Archives snapshots and the log, and restores a point in time.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod archiver;
pub mod catalog;
pub mod format;
mod lineage;
mod reason;
pub mod restore;
mod target;

pub use archiver::archive;
pub use target::{Target, TargetError};
