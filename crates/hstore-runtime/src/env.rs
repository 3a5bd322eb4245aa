//! Assembles the interfaces through which a node uses its host.

use std::path::Path;
use std::sync::Arc;

use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_core::id::ClusterId;
use hstore_node::{Env, ReplayTarget};
use hstore_storage::disk::Disk;
use hstore_storage::engine::directory::DirectorySource;
use hstore_storage::os::OsDisk;

use crate::clock::SystemClock;
use crate::executors::ThreadExecutors;
use crate::peer::PeerTransport;
use crate::platform::mount_id;
use crate::random::random_nonzero;

/// Returns the environment of the node in the data directory `data`.
pub fn node_env(
    data: &Path,
    disk: Arc<dyn Disk>,
    transport: PeerTransport,
    threads: Arc<ThreadExecutors>,
) -> Result<Env, CodedError> {
    let engine = open_engines(data, disk.as_ref())?;
    Ok(Env {
        transport: Arc::new(transport),
        disk,
        executors: threads,
        clock: Arc::new(SystemClock),
        engine: Arc::new(engine),
        seed: random_nonzero(),
        gate: None,
    })
}

/// Returns the target for a replay that creates the cluster `cluster_id` in the directory `data`.
pub fn replay_target(data: &Path, cluster_id: ClusterId) -> Result<ReplayTarget, CodedError> {
    let disk = OsDisk::new();
    let snapshots = data.join("snapshots");
    disk.create_dir_all(&snapshots)
        .io_context(snapshots.display())?;
    Ok(ReplayTarget {
        disk: Arc::new(disk),
        engines: Arc::new(open_engines(data, &disk)?),
        data_dir: data.to_owned(),
        cluster_id,
        salt: random_nonzero() as u32,
    })
}

fn open_engines(data: &Path, disk: &dyn Disk) -> Result<DirectorySource, CodedError> {
    let root = data.join("store");
    disk.create_dir_all(&root).io_context(root.display())?;
    let dir = root.clone();
    DirectorySource::open(&root, move || mount_id(&dir))
        .map_err(|error| CodedError::new(error.code(), format!("{}: {error}", root.display())))
}
