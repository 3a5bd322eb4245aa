//! Snapshots: built from the store, sent by the leader, and received and installed by a follower.

mod build;
mod files;
mod install;
mod receive;
mod send;

pub(crate) use build::Builder;
pub(crate) use files::{Meta, SentSnapshot, Snapshot, SnapshotData, SnapshotFiles, snapshot_code};
pub(crate) use receive::SnapshotInbox;
pub(crate) use send::send_snapshot;
