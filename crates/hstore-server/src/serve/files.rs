//! The entries of a data directory that several phases use, and durable changes to them.

use std::path::Path;
use std::{fs, io};

use hstore_core::error::IoContext as _;
use hstore_runtime::StartRecord;
use hstore_storage::os::replace_file;
use hstore_storage::store::InitialSegments;
use hstore_term::CommandError;

/// The subdirectory in which etcd keeps its data.
pub(super) const MEMBER: &str = "member";

/// The subdirectory in which each member converts the data.
pub(super) const SEGMENTS: &str = InitialSegments::DIR;

/// The subdirectory in which the founder assembles its node.
pub(super) const STAGING: &str = "convert.tmp";

/// The peer addresses of the other members before the last recovery, one per line.
pub(super) const FORMER_PEERS: &str = "former-peers";

/// The entries of a data directory that belong to a node's cluster.
pub(super) const NODE_ENTRIES: [&str; 9] = [
    "identity",
    StartRecord::COPY,
    StartRecord::FILE,
    "snapshots",
    "store",
    "wal",
    "last-scrub",
    "repair-history",
    "replacement",
];

pub(super) fn write(path: &Path, text: &str) -> Result<(), CommandError> {
    Ok(replace_file(path, text.as_bytes()).io_context(path.display())?)
}

/// Durably removes an entry of `dir`, if it exists.
pub(super) fn remove(dir: &Path, name: &str) -> Result<(), CommandError> {
    let path = dir.join(name);
    match if [SEGMENTS, STAGING].contains(&name) {
        fs::remove_dir_all(&path)
    } else {
        fs::remove_file(&path)
    } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => Ok(removed
            .and_then(|()| fs::File::open(dir)?.sync_all())
            .io_context(path.display())?),
    }
}

/// Durably moves those of `names` that exist to the directory `to`, in order.
pub(super) fn move_entries(from: &Path, to: &Path, names: &[&str]) -> Result<(), CommandError> {
    let sync = |dir| fs::File::open(dir)?.sync_all();
    let move_all = || -> io::Result<()> {
        fs::create_dir_all(to)?;
        for name in names.iter().filter(|name| from.join(name).exists()) {
            fs::rename(from.join(name), to.join(name))?;
            sync(to)?;
            sync(from)?;
        }
        Ok(())
    };
    Ok(move_all().io_context(format!(
        "cannot move files from {} to {}",
        from.display(),
        to.display()
    ))?)
}
