//! A sample of the cluster: each node's status, and the log that would survive a power loss.
//!
//! Sampling takes no simulated time, so a sample is consistent.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_node::{Node, NodeStatus};
use hstore_storage::disk::memory::{Edition, MemoryDisk};
use hstore_storage::wal::{Wal, WalError, WalOptions};

use super::snapshot;
use crate::world::{World, data_dir};

/// The state of the cluster at one instant.
#[derive(Clone, Debug, Default)]
pub struct ClusterSample {
    /// The running nodes.
    pub nodes: Vec<NodeSample>,
    /// The synced logs of all hosts, if disks were sampled.
    pub logs: Option<Vec<DiskSample>>,
}

/// The state of a running node.
#[derive(Clone, Debug)]
pub struct NodeSample {
    /// The host index.
    pub at: usize,
    /// The process generation.
    pub generation: u64,
    /// The status that the node reports.
    pub status: NodeStatus,
}

/// The durable contents of a host's disk.
#[derive(Clone, Debug)]
pub struct DiskSample {
    /// The host index.
    pub at: usize,
    /// The node that owns the disk.
    pub id: NodeId,
    /// Whether the disk is lost or damaged, so its former contents are unknown.
    pub lost: bool,
    /// The log, or `None` if it has not been created yet.
    pub log: Log,
}

/// A log that may be absent or unreadable.
type Log = Option<Result<Arc<DurableLog>, String>>;

/// The last log read from each host. Most disks do not change between samples.
#[derive(Debug, Default)]
pub struct LogCache(BTreeMap<usize, (Edition, Log)>);

/// A log as recovered from disk.
#[derive(Clone, Debug, Default)]
pub struct DurableLog {
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The term of the last vote.
    pub term: Term,
    /// The last entry.
    pub last: Option<LogId>,
    /// The last entry covered by the newest snapshot, if that and its segments are intact.
    pub snapshot: Option<LogId>,
    /// The ID and payload checksum of each entry.
    pub entries: Vec<(LogId, u32)>,
    /// The payloads, in the order of `entries`.
    pub payloads: Vec<Bytes>,
}

impl DurableLog {
    /// Recovers the log from `disk`, which must be a private copy.
    pub fn read(disk: &MemoryDisk) -> Result<DurableLog, String> {
        let options = WalOptions {
            segment_bytes: 256 * 1024,
            tail_bytes_max: usize::MAX,
            salt: 0,
        };
        let describe = |error: WalError| error.to_string();
        let (wal, recovered) = Wal::open(Arc::new(disk.clone()), &data_dir().join("wal"), options)
            .map_err(describe)?;
        let read = match recovered.last {
            Some(last) if recovered.purged != recovered.last => {
                let first = recovered.purged.map_or(0, |purged| purged.index.0 + 1);
                let range = LogIndex(first)..LogIndex(last.index.0 + 1);
                wal.reader().read(range, usize::MAX).map_err(describe)?
            }
            _ => Vec::new(),
        };
        let entries = read
            .iter()
            .map(|entry| (entry.id, crc32c::crc32c(&entry.payload)))
            .collect();
        Ok(DurableLog {
            purged: recovered.purged,
            term: recovered.vote.as_deref().map_or(Term(0), term_of_vote),
            last: recovered.last,
            snapshot: snapshot::verify_newest(disk).ok().flatten(),
            entries,
            payloads: read.into_iter().map(|entry| entry.payload).collect(),
        })
    }

    /// Returns the ID of the entry at `index`, if present.
    pub fn at(&self, index: LogIndex) -> Option<LogId> {
        let first = self.entries.first()?.0.index.0;
        let offset = usize::try_from(index.0.checked_sub(first)?).ok()?;
        self.entries.get(offset).map(|(id, _checksum)| *id)
    }

    /// Returns whether the log or a snapshot contains the entry.
    pub fn holds(&self, id: LogId) -> bool {
        self.snapshot.is_some_and(|last| last.index >= id.index) || self.at(id.index) == Some(id)
    }
}

impl ClusterSample {
    /// Samples the nodes, and also the disks if a log cache is provided.
    pub fn capture(
        world: &World,
        lost: Option<usize>,
        logs: Option<&mut LogCache>,
    ) -> ClusterSample {
        let nodes = world
            .running_hosts()
            .into_iter()
            .filter_map(|host| {
                // A node that cannot read its files runs on an empty placeholder.
                let is_real = |it: &Node| lost != Some(host) || it.pending_replacement().is_none();
                Some(NodeSample {
                    at: host,
                    generation: world.generation(host),
                    status: world.node(host).filter(is_real)?.status(),
                })
            })
            .collect();
        let logs = logs.map(|logs| {
            let sample_disk = |host| DiskSample {
                at: host,
                id: world.id(host),
                lost: lost == Some(host),
                log: logs.read(host, &world.disk(host)),
            };
            (0..world.host_count()).map(sample_disk).collect()
        });
        ClusterSample { nodes, logs }
    }

    /// Returns the highest entry that any node knows to be committed.
    pub fn committed(&self) -> Option<LogId> {
        let known = self.nodes.iter().filter_map(|node| node.status.committed);
        known.max_by_key(|id| id.index)
    }
}

impl LogCache {
    fn read(&mut self, host: usize, disk: &MemoryDisk) -> Log {
        let edition = disk.synced_edition();
        if let Some((known, log)) = self.0.get(&host)
            && *known == edition
        {
            return log.clone();
        }
        let copy = disk.synced_copy();
        // Crash recovery may need free space.
        copy.set_capacity(None);
        let has_log = has_log(&copy, &data_dir().join("wal"));
        let log = has_log.then(|| DurableLog::read(&copy).map(Arc::new));
        self.0.insert(host, (edition, log.clone()));
        log
    }
}

fn has_log(disk: &MemoryDisk, dir: &Path) -> bool {
    use hstore_storage::disk::Disk;
    disk.list(dir).is_ok_and(|names| !names.is_empty())
}

/// Decodes the term of a vote (docs/formats.md): a version byte, then a protobuf message whose
/// first field is the term, omitted if 0.
fn term_of_vote(bytes: &[u8]) -> Term {
    let Some((0x08, varint)) = bytes
        .get(1..)
        .and_then(|rest| Some((*rest.first()?, &rest[1..])))
    else {
        return Term(0);
    };
    let len = 1 + varint.iter().take_while(|byte| **byte >= 0x80).count();
    let digits = varint.iter().take(len).rev();
    Term(digits.fold(0, |term, byte| (term << 7) | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_term_of_vote() {
        let table: [(&[u8], u64); 5] = [
            (&[1, 0x08, 0x05, 0x10, 0x03], 5),
            (&[1, 0x08, 0xac, 0x02, 0x10, 0x03], 300),
            // An omitted term and a malformed vote both decode as 0.
            (&[1, 0x10, 0x03], 0),
            (&[1], 0),
            (&[], 0),
        ];
        for (bytes, term) in table {
            assert_eq!(term_of_vote(bytes), Term(term), "{bytes:?}");
        }
    }
}
