//! The `formation` file: a member's vote, and how its cluster began (docs/formats.md).

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, io};

use hstore_core::error::IoContext as _;
use hstore_etcd_snapshot::Fingerprint;
use hstore_runtime::random::random_nonzero;
use hstore_storage::os::MirroredFile;
use hstore_term::{CommandError, command_error};
use serde::{Deserialize, Serialize};

use super::files::{NODE_ENTRIES, move_entries};

pub(super) const FILE: MirroredFile = MirroredFile {
    name: "formation",
    is_valid: |bytes| serde_json::from_slice::<Stored<Record>>(bytes).is_ok(),
};
const VERSION: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The ID of this member's candidacy.
    pub(super) id: u64,
    pub(super) vote: Option<Candidate>,
    /// The data from which the cluster started.
    pub(super) source: Source,
    /// The index of the last entry that the cluster took over from etcd.
    pub(super) etcd_index: u64,
    /// The number of voters that the cluster needs before it first serves clients.
    pub(super) majority: usize,
    /// The other initial members.
    pub(super) listed: Vec<Listed>,
    /// Whether the founder has added `listed` to the member list.
    pub(super) has_reserved: bool,
    /// Whether the member has given up its data for another cluster, and so must not found one.
    pub(super) has_left: bool,
    /// Whether it refuses clients because a larger cluster lists it.
    pub(super) is_listed_elsewhere: bool,
    /// The unused cluster that it has left.
    pub(super) dissolved: Option<u64>,
    /// The subdirectory to which the node's files are being moved.
    pub(super) moving_to: Option<String>,
    /// Whether its cluster may have a barrier against writes that this member has raised.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_dissolving: bool,
    /// The state that the cluster took over, with which late members compare theirs.
    #[serde(default, skip_serializing_if = "EtcdContents::is_unknown")]
    pub(super) etcd: EtcdContents,
    /// The last explicit `--initial-cluster-token`, as a cluster name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
    /// The peer URLs of each of etcd's members that has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) peer_urls: Vec<Vec<String>>,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    version: u32,
    record: T,
}

impl Record {
    pub(super) fn read(data: &Path) -> Result<Option<Record>, CommandError> {
        let path = data.join(FILE.name);
        let bytes = match FILE.read(data) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(None);
            }
            bytes => bytes.io_context(path.display())?,
        };
        match serde_json::from_slice(&bytes) {
            Ok(Stored {
                version: VERSION,
                record,
            }) => Ok(Some(record)),
            _ => Err(command_error!(
                DataCorrupt,
                "{} is damaged or has a newer format",
                path.display()
            )
            .hint("if the cluster has already served clients, delete the file and its .copy")),
        }
    }

    pub(super) fn write(&self, data: &Path) -> Result<(), CommandError> {
        let json = serde_json::to_vec(&Stored {
            version: VERSION,
            record: self,
        });
        let path = data.join(FILE.name);
        Ok(FILE
            .write(data, &json.expect("the record serializes"))
            .io_context(path.display())?)
    }

    /// Returns the other member that may count this one's vote, and so relies on its fence.
    pub(super) fn supported_founder(&self) -> Option<&str> {
        Some(&self.vote.as_ref().filter(|_| !self.is_elected())?.name)
    }

    pub(super) fn is_elected(&self) -> bool {
        self.vote.as_ref().is_some_and(|vote| vote.id == self.id)
    }

    /// Commits the member to giving up its node's files, which [`Record::finish_leaving`] moves.
    pub(super) fn leave(&mut self, data: &Path) -> Result<(), CommandError> {
        self.has_left = true;
        self.moving_to = Some(format!("before-join-{:016x}", random_nonzero()));
        self.write(data)
    }

    /// Sets the node's files aside, if that is pending. The node must not be running.
    pub(super) fn finish_leaving(&mut self, data: &Path) -> Result<(), CommandError> {
        let Some(kept) = self.moving_to.take().map(|name| data.join(name)) else {
            return Ok(());
        };
        // After an interruption, this copy would make the remaining files look like a member.
        move_entries(&data.join("wal"), &kept, &["identity"])?;
        move_entries(data, &kept, &NODE_ENTRIES)?;
        tracing::info!(dir = %kept.display(), "set the previous files aside; they may be deleted");
        self.write(data)
    }
}

/// A member that `--initial-cluster` or etcd's directory lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    /// Empty if the member has never started.
    pub(crate) name: String,
    /// The peer URL.
    pub(crate) address: String,
    pub(crate) is_learner: bool,
}

/// The data from which a cluster starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    #[default]
    Empty,
    /// A restored snapshot that no cluster has written to.
    Snapshot { revision: i64 },
    /// The log of an etcd cluster, of which each member has its own part.
    Etcd { cluster: u64 },
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Empty => f.write_str("no data"),
            Source::Snapshot { revision } => write!(f, "a snapshot of revision {revision}"),
            Source::Etcd { cluster } => write!(f, "the data of etcd cluster {cluster:x}"),
        }
    }
}

/// Identifies a candidacy. A member that loses its directory or withdraws its vote gets a new `id`,
/// which voids the votes for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) id: u64,
}

/// The committed state in a member's etcd directory or, once it runs, in that of its founder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EtcdContents {
    /// The names of the members, by etcd's ID.
    pub(super) members: BTreeMap<u64, String>,
    /// It is set once the data is verified.
    pub(super) fingerprint: Option<Fingerprint>,
    /// The voters whose data differs from that of a majority.
    pub(super) diverged: Vec<u64>,
}

impl EtcdContents {
    pub(super) fn is_unknown(&self) -> bool {
        self.members.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_stable_and_others_are_refused() {
        let golden = concat!(
            r#"{"version":1,"record":{"id":5,"vote":{"name":"a","id":5},"#,
            r#""source":{"etcd":{"cluster":7}},"etcd_index":9,"majority":2,"#,
            r#""listed":[{"name":"b","address":"b:2380","is_learner":false}],"#,
            r#""has_reserved":true,"has_left":false,"is_listed_elsewhere":false,"#,
            r#""dissolved":null,"moving_to":null}}"#
        );
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE.name);
        fs::write(&path, golden).unwrap();
        let record = Record::read(dir.path()).unwrap().unwrap();
        assert!(record.is_elected());
        fs::remove_file(&path).unwrap();
        record.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), golden);
        fs::remove_file(path.with_extension("copy")).unwrap();
        for text in [&golden.replace(":1,", ":2,"), &golden[..40]] {
            fs::write(&path, text).unwrap();
            assert!(Record::read(dir.path()).is_err());
        }
    }
}
