//! The identity file: the first file written to a data directory, and the authority on which
//! cluster and node it belongs to.
//!
//! Invariants:
//! - The incarnation is durable before it is sent to any peer.
//! - A directory at stage `Member` has had a log, so a missing log means corruption, never a fresh
//!   start.

use std::io;
use std::path::{Path, PathBuf};

use hstore_core::codec::is_later_version;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, LogIndex, NodeId};
use hstore_storage::disk::{Disk, is_unreadable, read_file, write_file};
use prost::Message;

const FILE: &str = "identity";

/// The second copy is beside the log, so that it moves and disappears with the data that it names.
const COPY_DIR: &str = "wal";
/// The format version, stored in the first byte.
const VERSION: u8 = 1;
/// The same layout, written once the cluster version is 2 or higher. Releases that predate cluster
/// versions refuse it before they touch the log.
const VERSION_UPGRADED: u8 = 2;
/// A larger file is treated as corrupt.
const BYTES_MAX: u64 = 64 * 1024;

/// The lifecycle stage of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The directory has an incarnation but is not assigned to a cluster yet.
    Unassigned,
    /// The node is bootstrapping a single-node cluster as node 1.
    Founding,
    /// The node has an ID but may not be in the cluster's membership yet.
    Joining,
    /// The node was a member when it last ran.
    Member,
}

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster ID, or 0 at stage `Unassigned`.
    pub cluster: ClusterId,
    /// The cluster name, or empty at stage `Unassigned`.
    pub cluster_name: String,
    /// The node ID, or 0 at stage `Unassigned`.
    pub node: NodeId,
    /// The random ID of this data directory.
    pub incarnation: Incarnation,
    /// The lifecycle stage.
    pub stage: Stage,
    /// The index of a membership entry that includes this node, once there is one. It proves to
    /// peers that a later membership without this node removed it.
    pub member_since: Option<LogIndex>,
}

impl Identity {
    /// Creates the identity of a new data directory that will join a cluster.
    pub fn unassigned(incarnation: Incarnation) -> Identity {
        Identity {
            cluster: ClusterId(0),
            cluster_name: String::new(),
            node: NodeId(0),
            incarnation,
            stage: Stage::Unassigned,
            member_since: None,
        }
    }

    /// Creates the identity of a new data directory that will bootstrap a cluster.
    pub fn bootstrap(
        cluster: ClusterId,
        cluster_name: String,
        incarnation: Incarnation,
    ) -> Identity {
        Identity {
            cluster,
            cluster_name,
            node: NodeId(1),
            incarnation,
            stage: Stage::Founding,
            member_since: None,
        }
    }

    /// Assigns the cluster and the node ID that it allocated.
    #[must_use]
    pub fn join(self, cluster: ClusterId, cluster_name: String, node: NodeId) -> Identity {
        Identity {
            cluster,
            cluster_name,
            node,
            stage: Stage::Joining,
            ..self
        }
    }

    /// Marks the node as a member since the membership entry at `since`.
    #[must_use]
    pub fn member(self, since: LogIndex) -> Identity {
        Identity {
            stage: Stage::Member,
            member_since: Some(since),
            ..self
        }
    }

    /// Reads the identity of a data directory, if it has one. If the file is damaged or missing, its
    /// second copy is used.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Identity>, IdentityError> {
        let bytes = read_either(disk, data_dir)?;
        bytes.map(|bytes| Identity::decode(&bytes)).transpose()
    }

    /// Makes both copies equal, once the log exists. Returns whether the first was damaged or missing.
    pub(crate) fn repair(disk: &dyn Disk, data_dir: &Path) -> Result<bool, IdentityError> {
        let is_intact = matches!(read_valid(disk, data_dir), Ok(Some(_)));
        let Some(bytes) = read_either(disk, data_dir)? else {
            return Ok(false);
        };
        write_both(disk, data_dir, &bytes).map(|()| !is_intact)
    }

    /// Returns the path of a copy that is damaged or missing, if there is one.
    pub(crate) fn find_damage(
        disk: &dyn Disk,
        data_dir: &Path,
    ) -> Result<Option<PathBuf>, IdentityError> {
        for dir in [data_dir, &data_dir.join(COPY_DIR)] {
            match read_valid(disk, dir) {
                Ok(Some(_)) => {}
                Err(error @ IdentityError::Disk(_)) => return Err(error),
                Ok(None) | Err(_) => return Ok(Some(dir.join(FILE))),
            }
        }
        Ok(None)
    }

    /// Writes the identity atomically and durably, creating the data directory if necessary.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        disk.create_dir_all(data_dir)?;
        write_both(disk, data_dir, &self.encode(VERSION))
    }

    /// Rewrites the identity in the format that releases without cluster versions refuse.
    pub(crate) fn upgrade(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        write_both(disk, data_dir, &self.encode(VERSION_UPGRADED))
    }

    fn encode(&self, version: u8) -> Vec<u8> {
        let wire = IdentityWire {
            cluster: self.cluster.0,
            cluster_name: self.cluster_name.clone(),
            node: self.node.0,
            incarnation: self.incarnation.0,
            stage: self.stage.number(),
            member_since: self.member_since.map(|index| index.0),
        };
        let mut bytes = vec![version];
        bytes.extend(wire.encode_to_vec());
        let checksum = crc32c::crc32c(&bytes);
        bytes.extend(checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Identity, IdentityError> {
        // The version comes first: a newer format may have another checksum, or none.
        let version = *bytes.first().ok_or(IdentityError::Corrupt)?;
        if is_later_version(version, VERSION_UPGRADED) {
            return Err(IdentityError::TooNew { found: version });
        }
        let (body, checksum) = bytes
            .split_last_chunk::<4>()
            .ok_or(IdentityError::Corrupt)?;
        if ![VERSION, VERSION_UPGRADED].contains(&version)
            || crc32c::crc32c(body) != u32::from_le_bytes(*checksum)
        {
            return Err(IdentityError::Corrupt);
        }
        let rest = body.get(1..).ok_or(IdentityError::Corrupt)?;
        let wire = IdentityWire::decode(rest).map_err(|_error| IdentityError::Corrupt)?;
        Ok(Identity {
            cluster: ClusterId(wire.cluster),
            cluster_name: wire.cluster_name,
            node: NodeId(wire.node),
            incarnation: Incarnation(wire.incarnation),
            stage: Stage::from_number(wire.stage).ok_or(IdentityError::Corrupt)?,
            member_since: wire.member_since.map(LogIndex),
        })
    }
}

fn read_valid(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, IdentityError> {
    match read_file(disk, &dir.join(FILE), BYTES_MAX) {
        Ok(bytes) => Identity::decode(&bytes).map(|_identity| Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if is_unreadable(&error) => Err(IdentityError::Corrupt),
        Err(error) => Err(error.into()),
    }
}

fn read_either(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Vec<u8>>, IdentityError> {
    match read_valid(disk, data_dir) {
        first @ (Ok(None) | Err(IdentityError::Corrupt)) => {
            read_valid(disk, &data_dir.join(COPY_DIR))?.map_or(first, |bytes| Ok(Some(bytes)))
        }
        first => first,
    }
}

/// Writes each copy that differs from `bytes`.
fn write_both(disk: &dyn Disk, data_dir: &Path, bytes: &[u8]) -> Result<(), IdentityError> {
    for dir in [data_dir, &data_dir.join(COPY_DIR)] {
        let path = dir.join(FILE);
        if read_file(disk, &path, BYTES_MAX).is_ok_and(|old| old == bytes) {
            // An earlier process may have ended before its rename was durable.
            disk.sync_dir(dir)?;
        } else if disk.exists(dir)? {
            write_file(disk, &path, bytes)?;
        }
    }
    Ok(())
}

impl Stage {
    fn number(self) -> u32 {
        match self {
            Stage::Unassigned => 1,
            Stage::Founding => 2,
            Stage::Joining => 3,
            Stage::Member => 4,
        }
    }

    fn from_number(number: u32) -> Option<Stage> {
        [
            Stage::Unassigned,
            Stage::Founding,
            Stage::Joining,
            Stage::Member,
        ]
        .into_iter()
        .find(|stage| stage.number() == number)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct IdentityWire {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(string, tag = "2")]
    cluster_name: String,
    #[prost(uint64, tag = "3")]
    node: u64,
    #[prost(fixed64, tag = "4")]
    incarnation: u64,
    #[prost(uint32, tag = "5")]
    stage: u32,
    #[prost(uint64, optional, tag = "6")]
    member_since: Option<u64>,
}

/// A failure to read or write the identity file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The file is corrupt.
    #[error("the `identity` file in the data directory is corrupt")]
    Corrupt,
    /// The file has a newer format version.
    #[error(
        "the data directory has format {found}, but this version only supports formats 1 and 2"
    )]
    TooNew {
        /// The format version of the file.
        found: u8,
    },
    /// A disk operation failed.
    #[error("the data directory cannot be used: {0}")]
    Disk(String),
}

impl IdentityError {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            IdentityError::Corrupt => ErrorCode::DataCorrupt,
            IdentityError::TooNew { .. } => ErrorCode::FormatTooNew,
            IdentityError::Disk(_) => ErrorCode::DataUnusable,
        }
    }
}

impl From<io::Error> for IdentityError {
    fn from(error: io::Error) -> IdentityError {
        IdentityError::Disk(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use hstore_storage::disk::memory::MemoryDisk;

    use super::*;

    fn identity() -> Identity {
        Identity::bootstrap(ClusterId(7), "home".to_owned(), Incarnation(9))
    }

    #[test]
    fn identity_survives_power_loss() {
        let disk = MemoryDisk::new();
        let dir = Path::new("/data");
        assert_eq!(Identity::read(&disk, dir), Ok(None));
        identity().write(&disk, dir).expect("a healthy disk");
        let joined =
            Identity::unassigned(Incarnation(3)).join(ClusterId(7), "home".to_owned(), NodeId(5));
        joined.write(&disk, dir).expect("a healthy disk");
        let disk = disk.crash(1);
        assert_eq!(Identity::read(&disk, dir), Ok(Some(joined)));
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let golden = [
            1, 9, 7, 0, 0, 0, 0, 0, 0, 0, 18, 4, 104, 111, 109, 101, 24, 1, 33, 9, 0, 0, 0, 0, 0,
            0, 0, 40, 2,
        ];
        let bytes = identity().encode(VERSION);
        assert_eq!(&bytes[..bytes.len() - 4], &golden);
        assert_eq!(Identity::decode(&bytes), Ok(identity()));
    }

    #[test]
    fn rejects_corrupt_or_newer_identity() {
        let intact = identity().encode(VERSION);
        for offset in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[offset] ^= 1;
            assert_eq!(Identity::decode(&damaged), Err(IdentityError::Corrupt));
        }
        assert_eq!(Identity::decode(&[]), Err(IdentityError::Corrupt));
        let mut newer = intact[..intact.len() - 4].to_vec();
        newer[0] = 4;
        let checksum = crc32c::crc32c(&newer);
        newer.extend(checksum.to_le_bytes());
        assert_eq!(
            Identity::decode(&newer),
            Err(IdentityError::TooNew { found: 4 })
        );
    }
}
