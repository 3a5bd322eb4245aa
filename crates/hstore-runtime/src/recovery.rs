//! Replaces the contents of a data directory with those of a recovered cluster.
//!
//! The new files are built in `recover.tmp/`. Renaming that directory to `recover.ready/` commits
//! the recovery. Then the old files move to `before-recovery-<new cluster ID>/`, and the new ones
//! take their place.
//!
//! Invariants:
//! - Until the commit, the old node's files are unchanged and it can start.
//! - From the commit until all files are in place, no node starts, and [`install`] can be repeated.
//! - No file of the old node is deleted.
//! - The caller holds the lock of the data directory.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_core::id::{ClusterId, NodeId};
use hstore_storage::disk::Disk as _;
use hstore_storage::os::{MirroredFile, OsDisk};
use hstore_term::output;

use crate::data_dir::read_identity;
use crate::owner;
use crate::start_record::StartRecord;

const STAGING: &str = "recover.tmp";
const READY: &str = "recover.ready";
const IDENTITY: &str = "identity";
/// Lists the members that this node was before each recovery (docs/formats.md).
pub const PREDECESSORS: MirroredFile = MirroredFile {
    name: "predecessors",
    is_valid: |bytes| decode(&String::from_utf8_lossy(bytes)).is_some(),
};
const PREDECESSORS_VERSION: &str = "1";
/// The state of an unfinished member replacement, which has no meaning in the new cluster.
const REPLACEMENT: &str = "replacement";
/// The replaced entries. The identity is first, so that it never describes a mix of files as the
/// old node.
const ENTRIES: [&str; 8] = [
    IDENTITY,
    StartRecord::FILE,
    StartRecord::COPY,
    PREDECESSORS.name,
    "predecessors.copy",
    "wal",
    "snapshots",
    "store",
];

/// The member that a node was before a recovery.
pub type Predecessor = (ClusterId, NodeId);

/// The directory in which the new files are built. It is removed unless it is committed.
#[derive(Debug)]
pub struct Staging {
    data: PathBuf,
    path: PathBuf,
}

impl Staging {
    /// Creates an empty staging directory in the data directory `data`.
    pub fn create(data: &Path) -> Result<Staging, CodedError> {
        let path = data.join(STAGING);
        remove_staging(data)?;
        OsDisk::new()
            .create_dir_all(&path)
            .io_context(path.display())?;
        let data = data.to_owned();
        Ok(Staging { data, path })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records `predecessor` and commits the recovery. The other new files must be durable.
    pub fn commit(self, predecessor: Predecessor) -> Result<(), CodedError> {
        let mut all = predecessors(&self.data)?;
        all.push(predecessor);
        let commit = || {
            PREDECESSORS.write(&self.path, encode(&all).as_bytes())?;
            keep_owner(&self.data, &self.path);
            sync(&self.path)?;
            fs::rename(&self.path, self.data.join(READY))?;
            sync(&self.data)
        };
        commit().io_context(self.path.display())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next recovery or start removes whatever remains.
        let _removed = remove_staging(&self.data);
    }
}

/// After `sudo hstore-server recover`, gives `path` to the user who runs the node in `data`.
pub fn keep_owner(data: &Path, path: &Path) {
    let references = [IDENTITY, "wal", "snapshots", "store"].map(|name| data.join(name));
    if let Some(reference) = references.iter().find(|it| it.exists()) {
        owner::copy(reference, path);
    }
}

/// Returns whether a recovery was committed but its files are not all in place.
pub fn is_committed(data: &Path) -> bool {
    data.join(READY).exists()
}

/// Returns the directory that keeps the files from before the recovery that created `cluster`.
pub fn kept_dir(data: &Path, cluster: ClusterId) -> PathBuf {
    data.join(format!("before-recovery-{cluster}"))
}

/// Puts the files of a committed recovery in place.
pub fn install(data: &Path) -> Result<(), CodedError> {
    let ready = data.join(READY);
    let identity = match read_identity(&ready)? {
        Some(identity) => Some(identity),
        None => read_identity(data)?,
    };
    let missing = || coded_error!(DataCorrupt, "{} has no identity file", data.display());
    let cluster = identity.ok_or_else(missing)?.cluster;
    let kept = kept_dir(data, cluster);
    let install = || {
        OsDisk::new().create_dir_all(&kept)?;
        keep(data, &kept, REPLACEMENT)?;
        for name in ENTRIES {
            if fs::exists(ready.join(name))? {
                let new = ready.join(name);
                let place = data.join(name);
                match keep(data, &kept, name) {
                    Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                        fill_volume(&place, &new, cluster)?;
                        keep_owner(data, &place);
                        fs::rename(&new, new.with_extension("copied"))?;
                    }
                    kept => kept.and_then(|()| fs::rename(new, place))?,
                }
                sync(data)?;
                sync(&ready)?;
            }
        }
        keep_owner(data, &kept);
        fs::remove_dir_all(&ready)?;
        sync(data)
    };
    install().io_context(data.display())
}

/// Moves a subdirectory to `kept`. A file is copied instead, because a data directory that lacks
/// its identity or settings, however briefly, looks unused.
fn keep(data: &Path, kept: &Path, name: &str) -> io::Result<()> {
    let from = data.join(name);
    let to = kept.join(name);
    if from.is_dir() {
        fs::rename(&from, &to)?;
    } else if fs::exists(&from)? {
        fs::copy(&from, &to)?;
        sync(&to)?;
    }
    sync(kept)?;
    sync(data)
}

/// A mount point cannot be renamed, so its contents move to a subdirectory, and `new` is copied in.
fn fill_volume(volume: &Path, new: &Path, cluster: ClusterId) -> io::Result<()> {
    let disk = OsDisk::new();
    let kept = volume.join(format!("replaced-by-{cluster}"));
    if !fs::exists(&kept)? {
        let partial = kept.with_extension("partial");
        disk.create_dir_all(&partial)?;
        for name in disk.list(volume)? {
            if !name.starts_with("replaced-") && name != "lost+found" {
                fs::rename(volume.join(&name), partial.join(&name))?;
            }
        }
        sync(&partial)?;
        fs::rename(partial, kept)?;
        sync(volume)?;
    }
    copy_tree(new, volume)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    sync(to)
}

/// Fails if a committed recovery is unfinished. Removes the files of an uncommitted one.
pub(crate) fn prepare_start(data: &Path) -> Result<(), CodedError> {
    if !is_committed(data) {
        return remove_staging(data);
    }
    let data = output::path(data);
    Err(
        coded_error!(DataUnusable, "the recovery of {data} was interrupted").hint(format!(
            "finish it with hstore-server recover --data {data}"
        )),
    )
}

/// Returns the members that the node was before each recovery, oldest first.
pub fn predecessors(data: &Path) -> Result<Vec<Predecessor>, CodedError> {
    let path = data.join(PREDECESSORS.name);
    let bytes = match PREDECESSORS.read(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.io_context(path.display())?,
    };
    decode(&String::from_utf8_lossy(&bytes)).ok_or_else(|| {
        let path = path.display();
        coded_error!(DataCorrupt, "{path} is damaged or has a newer format").hint(
            "make sure that no member of the old cluster runs, then delete the file and its .copy",
        )
    })
}

fn encode(predecessors: &[Predecessor]) -> String {
    let mut text = format!("{PREDECESSORS_VERSION}\n");
    for (cluster, node) in predecessors {
        writeln!(text, "{cluster} {node}").expect("writing to a string cannot fail");
    }
    text
}

fn decode(text: &str) -> Option<Vec<Predecessor>> {
    let mut lines = text.strip_suffix('\n')?.lines();
    lines.next().filter(|line| *line == PREDECESSORS_VERSION)?;
    let parse = |line: &str| {
        let (cluster, node) = line.split_once(' ')?;
        let cluster = u64::from_str_radix(cluster, 16).ok()?;
        Some((ClusterId(cluster), NodeId(node.parse().ok()?)))
    };
    lines.map(parse).collect()
}

fn remove_staging(data: &Path) -> Result<(), CodedError> {
    let path = data.join(STAGING);
    if !path.exists() {
        return Ok(());
    }
    fs::remove_dir_all(&path).map_err(|error| owner::io_error(data, &path, &error))
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predecessors_match_golden_text() {
        let all = vec![(ClusterId(0xab), NodeId(3)), (ClusterId(1), NodeId(12))];
        let golden = "1\n00000000000000ab 3\n0000000000000001 12\n";
        assert_eq!(encode(&all), golden);
        assert_eq!(decode(golden), Some(all));
        for damaged in ["", "2\n", "1\nab 3", "1\nab\n", "1\nxy 3\n"] {
            assert_eq!(decode(damaged), None, "{damaged:?}");
        }
    }
}
