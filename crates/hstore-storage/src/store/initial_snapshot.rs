//! Inspects backups, and writes the initial snapshot of a new cluster from imported records.
//!
//! Invariants:
//! - Any snapshot written here can be opened by a store; invalid input is rejected.
//! - Memory usage is bounded by the total size of the keys, not of the values.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{ClusterId, LogId};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;
use hstore_core::record::{Position, Record};

use super::load::CatalogBuilder;
use super::metadata::{AppliedState, MetadataError, encode_state};
use super::snapshot_parts::{self, Part, PartReader, invalid_snapshot};
use super::types::BLOCK_BYTES;
use super::{StoreError, StoreFault, end_of};
use crate::blocks::{PackedBlock, Packer};
use crate::disk::Disk;
use crate::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter};

/// The identity of the cluster that an initial snapshot is written for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The new cluster's ID.
    pub cluster_id: ClusterId,
    /// The snapshot's last log ID. The new log starts after it.
    pub last: LogId,
    /// The membership as of `last`, containing only the bootstrap node.
    pub membership: Membership,
}

/// A summary of a snapshot's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The snapshot header.
    pub header: SnapshotHeader,
    /// Number of live keys.
    pub keys: u64,
    /// Number of records, including history.
    pub records: u64,
    /// Number of leases.
    pub leases: u64,
    /// The running hash of all applied entries.
    pub state_hash: u64,
}

impl Summary {
    /// Like [`inspect`]. `progress` receives the bytes of each block.
    pub fn read(reader: SnapshotReader, progress: &dyn Fn(u64)) -> Result<Summary, StoreError> {
        let header = reader.header().clone();
        let mut parts = PartReader::new(reader);
        let mut builder = CatalogBuilder::new(header.compacted, usize::MAX);
        let state = read_state(&mut parts)?;
        while let Some(bytes) = parts.next_block()? {
            progress(bytes.len() as u64);
            if builder.add(&bytes)?.last > end_of(header.revision) {
                return Err(invalid_snapshot("records beyond its revision").into());
            }
        }
        let index = builder.finish().index;
        Ok(Summary {
            keys: index.live_keys(),
            records: index.records(),
            leases: state.machine.lease_count(),
            state_hash: state.machine.state_hash(),
            header,
        })
    }
}

/// Reads and verifies an entire snapshot, and summarizes its contents.
pub fn inspect(reader: SnapshotReader) -> Result<Summary, StoreError> {
    Summary::read(reader, &|_bytes| {})
}

/// Writes the initial snapshot of a new cluster from imported records.
pub struct InitialSnapshotWriter {
    writer: SnapshotWriter,
    packer: Packer,
    header: SnapshotHeader,
    last: Option<Position>,
}

impl InitialSnapshotWriter {
    /// Starts a snapshot file in `dir`.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        cluster: &NewCluster,
        machine: &Machine,
    ) -> Result<InitialSnapshotWriter, StoreFault> {
        let (header, state) = describe(cluster, machine);
        let mut writer = SnapshotWriter::create_offline(disk, dir, &header)?;
        snapshot_parts::write(&mut writer, &Part::State(state))?;
        Ok(InitialSnapshotWriter {
            writer,
            packer: Packer::new(BLOCK_BYTES),
            header,
            last: None,
        })
    }

    /// Adds a record. Positions must strictly increase and not exceed the state machine's revision.
    pub fn push(&mut self, record: &Record) -> Result<(), StoreFault> {
        let position = record.meta.position();
        let in_order = self.last.is_none_or(|last| last < position);
        if !in_order || position > end_of(self.header.revision) {
            return Err(invalid_snapshot(
                "record out of order or beyond its revision",
            ));
        }
        self.last = Some(position);
        if let Some(packed) = self.packer.push(record) {
            self.write(packed)?;
        }
        Ok(())
    }

    /// Completes the snapshot, which is durable when this returns.
    pub fn finish(mut self) -> Result<(PathBuf, SnapshotHeader), StoreFault> {
        if let Some(packed) = self.packer.finish() {
            self.write(packed)?;
        }
        Ok((self.writer.finish()?, self.header))
    }

    fn write(&mut self, packed: PackedBlock) -> Result<(), SnapshotError> {
        snapshot_parts::write(&mut self.writer, &Part::Block(packed.bytes))
    }
}

/// Returns the header and the encoded state of an initial snapshot.
pub(super) fn describe(cluster: &NewCluster, machine: &Machine) -> (SnapshotHeader, Bytes) {
    let header = SnapshotHeader {
        cluster_id: cluster.cluster_id,
        last: cluster.last,
        membership: cluster.membership.clone(),
        revision: machine.revision(),
        compacted: machine.compacted(),
    };
    let state = encode_state(
        Some(cluster.last),
        &cluster.membership,
        machine.encode_state(),
        machine.revision(),
        &[],
    );
    (header, state)
}

/// Reads the first part of a snapshot.
pub(super) fn read_state(parts: &mut PartReader) -> Result<AppliedState, StoreFault> {
    let Some(Part::State(bytes)) = parts.next()? else {
        return Err(invalid_snapshot("the first part is not the state"));
    };
    decode_snapshot_state(parts.reader.header(), parts.reader.path(), &bytes)
}

/// Decodes a snapshot's state and checks it against the header.
pub(super) fn decode_snapshot_state(
    header: &SnapshotHeader,
    path: &Path,
    bytes: &Bytes,
) -> Result<AppliedState, StoreFault> {
    let state = AppliedState::decode(bytes).map_err(|error| match error {
        MetadataError::Damaged => invalid_snapshot("cannot decode the state"),
        MetadataError::TooNew(Some((found, known))) => {
            let path = path.into();
            SnapshotError::TooNew { path, found, known }.into()
        }
        MetadataError::TooNew(None) => invalid_snapshot("the state was written by a newer version"),
    })?;
    let matches_header = state.applied == Some(header.last)
        && state.membership == header.membership
        && state.machine.revision() == header.revision
        && state.machine.compacted() == header.compacted;
    if matches_header {
        Ok(state)
    } else {
        Err(invalid_snapshot("the state does not match the header"))
    }
}
