//! Reads archives and snapshot files: lists, verifies and restores them.
//!
//! The functions block between their awaits, so they must not run on a runtime's worker thread.
//!
//! Invariants:
//! - The source is never modified.
//! - An error names the file or object that caused it.

mod chain;
mod conflict;
mod plan;
mod reader;
mod rehearsal;
mod replay;
#[cfg(test)]
pub(crate) mod tests;
pub mod timestamp;
mod verify;

pub use self::plan::{Plan, RestorePoint};
pub use self::reader::{Archive, SnapshotFile};
pub use self::replay::{Restored, Restorer};
pub use self::verify::verify;
