//! Snapshots: built from the store, sent by the leader, and installed by a follower.
//! `snapshot_inbox` receives them.

mod build;
mod files;
mod install;
mod send;

pub(crate) use build::Builder;
pub(crate) use files::{SentSnapshot, Snapshot, SnapshotData, SnapshotFiles, meta, snapshot_code};
pub(crate) use send::send_snapshot;
