//! The snapshot files of a replica. `apply` builds them, `replication` sends them, and `follower`
//! receives them.

mod files;
mod install;

pub(super) use files::file_snapshot;
pub(crate) use files::{SentSnapshot, Snapshot, SnapshotData, SnapshotFiles, meta, snapshot_code};
