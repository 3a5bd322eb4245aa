//! The files of this node's former member IDs, in `replaced-<id>/`.
//!
//! Invariant: they are deleted only if the history lists them as redundant. A majority has then
//! added the successor without them, and nothing suggests that it lacks any of their writes.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hstore_core::id::NodeId;
use hstore_storage::disk::Disk;

use crate::damage::History;
use crate::metadata_files::MetadataFiles;

const PREFIX: &str = "replaced-";

/// The subdirectories with the durable state. Each may be a mount point.
const DURABLE_DIRS: [&str; 2] = ["wal", "snapshots"];

/// The number of former IDs whose redundant files are kept while there is room.
pub(crate) const KEPT_IDS: usize = 2;

pub(super) fn path(dir: &Path, node: NodeId) -> PathBuf {
    dir.join(format!("{PREFIX}{node}"))
}

/// Moves the log and the snapshots of `node` out of the way. It can be repeated after a crash.
pub(super) fn set_aside(disk: &dyn Disk, dir: &Path, node: NodeId) -> io::Result<()> {
    for name in DURABLE_DIRS {
        let from = dir.join(name);
        let to = path(dir, node).join(name);
        if !disk.exists(&from)? {
            continue;
        }
        match disk.rename(&from, &to) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                empty_volume(disk, &from, node)?;
            }
            moved => moved.and_then(|()| disk.sync_dir(&to))?,
        }
    }
    Ok(())
}

/// A mount point cannot be renamed, so its contents move to a subdirectory.
fn empty_volume(disk: &dyn Disk, volume: &Path, node: NodeId) -> io::Result<()> {
    let aside = path(volume, node);
    disk.create_dir_all(&aside)?;
    for name in disk.list(volume)? {
        if !name.starts_with(PREFIX) && name != "lost+found" {
            disk.rename(&volume.join(&name), &aside.join(&name))?;
        }
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(volume)
}

/// Deletes the redundant files, except those of the newest `kept` IDs.
pub(crate) async fn remove(files: &MetadataFiles, kept: usize) {
    let disk = files.env.disk.clone();
    let dir = files.dir.clone();
    let history = files.history.lock().clone();
    let remove = move || remove_blocking(&*disk, &dir, &history, kept);
    let _stopping = files.executor.run(remove).await;
}

pub(super) fn remove_blocking(disk: &dyn Disk, dir: &Path, history: &History, kept: usize) {
    for &id in history.redundant_ids.iter().rev().skip(kept) {
        let parents = DURABLE_DIRS
            .map(|name| dir.join(name))
            .into_iter()
            .chain([dir.to_owned()]);
        let paths = parents.map(|parent| path(&parent, NodeId(id)));
        for path in paths.filter(|it| disk.exists(it).unwrap_or(false)) {
            match disk.remove_dir_all(&path) {
                Ok(()) => {
                    tracing::warn!(path = %path.display(), "deleted the files of a former member ID");
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to delete the files of a former member ID");
                }
            }
        }
    }
}
