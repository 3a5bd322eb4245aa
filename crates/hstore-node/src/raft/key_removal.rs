//! Removes the keys that the cluster generated from the files of a removed member: those of the CA,
//! and those that sign login tokens. The result holds the same secrets as a backup.
//!
//! Invariants:
//! - Every log entry is kept, applied or not. If the cluster was recovered from a node with older
//!   data, this member may have the only copy of a write.
//! - A file is removed only after its replacement is durable, so each step can be repeated after a
//!   crash, and `recover` reads the same data at any point.
//! - Damaged files are not rewritten, because `recover` may still save a part of them.

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_storage::snapshot;
use hstore_storage::store::{
    LogRange, Store, StoreConfig, StoreError, StoreFault, StoreLimits, remove_secrets,
};
use hstore_storage::wal::{Salvage, Wal, WalOptions};

use super::codec;
use super::replay::{ReplayError, ReplayTarget};

/// Nothing is appended to the new log, so it needs little room beyond its entries.
const SEGMENT_BYTES: u32 = 64 << 10;

/// Rewrites the data directory of `target`, which no node may be using.
pub fn remove_keys(target: ReplayTarget) -> Result<(), ReplayError> {
    let wal_dir = target.data_dir.join("wal");
    let cluster_id = Store::cluster_of(&*target.engines);
    let setup = StoreConfig {
        limits: StoreLimits::default(),
        cluster_id: cluster_id.unwrap_or(target.cluster_id),
        engines: target.engines,
        disk: target.disk,
        snapshots: target.data_dir.join("snapshots"),
        log: LogRange::default(),
    };
    let disk = &setup.disk;

    // A follower applies entries before it has synced them, so the store may be ahead of the log.
    // An interrupted run may have removed a part of the store, but only after this checkpoint.
    match Store::checkpoint_engine(setup.clone(), |_membership| true) {
        Err(error) if error.code() != ErrorCode::DataCorrupt => return Err(error.into()),
        _written_or_unusable => {}
    }
    let newest = snapshot::newest_valid(&**disk, &setup.snapshots).map_err(StoreError::from)?;
    let covered = newest.snapshot.as_ref().map(|(_, it)| it.last.index);
    let log = Salvage::read(&**disk, &wal_dir)?;
    let state = log.state().ok_or(ReplayError::Incomplete)?;
    let end = covered.max(state.last.map(|id| id.index));
    if !newest.damaged.is_empty()
        || covered < state.purged.map(|id| id.index)
        || end < Store::watermark(&setup)
    {
        return Err(ReplayError::Incomplete);
    }

    let options = WalOptions {
        segment_bytes: SEGMENT_BYTES,
        salt: target.salt,
        ..WalOptions::default()
    };
    if !log.rewrite(&**disk, options, state.purged, without_keys)? {
        return Err(ReplayError::Incomplete);
    }
    // Opening the log removes the old segments, except those that it keeps for reuse.
    let (mut wal, _state) = Wal::open(disk.clone(), &wal_dir, options)?;
    wal.shrink()?.remove()?;
    wal.close()?;

    // The engine goes first, or the checkpoint of a repeated run would bring the keys back.
    for number in setup.engines.list().map_err(StoreFault::from)? {
        setup.engines.remove(number).map_err(StoreFault::from)?;
    }
    if let Some((path, _header)) = &newest.snapshot {
        remove_secrets(disk, &setup.snapshots, path)?;
    }
    Ok(())
}

fn without_keys(payload: Bytes) -> Bytes {
    codec::without_signing_keys(codec::without_trust(payload).0)
}
