//! Reads archives and snapshot files: lists, verifies, exports, restores and prunes them.
//!
//! The functions block between their awaits, so they must not run on a runtime's worker thread.
//!
//! Invariants:
//! - Only `prune` modifies the source.
//! - An error names the file or object that caused it.

mod bump;
mod chain;
mod conflict;
mod keys;
mod latest;
mod plan;
mod point;
mod prune;
mod reader;
mod rehearsal;
mod replay;
#[cfg(test)]
pub(crate) mod tests;
mod time;
pub mod timestamp;
mod users;
mod verify;

pub use self::bump::{Newest, bump_error};
pub use self::keys::KeysAt;
pub use self::plan::{Plan, RestorePoint};
pub use self::reader::{Archive, SnapshotFile};
pub use self::replay::{Restored, Restorer};
pub use self::users::UserChoice;
pub use self::verify::verify;
