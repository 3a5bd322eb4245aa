//! Writes the segments of a new cluster before its founder is known.
//!
//! Equal records produce equal segments. The founder adds a manifest to its own. Another member
//! offers its own to the leader, whose snapshot then lists the equal ones instead of their blocks.
//!
//! Invariants:
//! - An offer lists only durable segments.
//! - An offer is used once, so a failed transfer is followed by a complete one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::machine::Machine;
use hstore_core::record::{Position, Record};
use hstore_core::version::ClusterVersion;

use super::checkpoint::{Checkpoint, open_beside};
use super::initial_snapshot::{NewCluster, describe};
use super::metadata::{decode_segments, encode_segments};
use super::snapshot_parts::invalid_snapshot;
use super::snapshot_stream::SnapshotStream;
use super::types::{BLOCK_BYTES, SEGMENT_BYTES};
use super::{Store, StoreFault, end_of};
use crate::blocks::{PackedBlock, Packer};
use crate::disk::{Disk, OpenMode};
use crate::segment::{Segment, SegmentFiles, SegmentInfo, SegmentWriter};
use crate::snapshot::{SnapshotError, SnapshotReader};

const OFFER: &str = "offer";

/// Enough for the segments of a terabyte.
const OFFER_BYTES_MAX: u64 = 1 << 20;

/// Writes imported records to the segments of a snapshot directory.
pub struct InitialSegments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: Arc<SegmentFiles>,
    packer: Packer,
    writer: SegmentWriter,
    sealed: Vec<Segment>,
    last: Option<Position>,
}

impl InitialSegments {
    /// The directory whose segments a store offers. It is beside its snapshot directory.
    pub const DIR: &str = "segments.tmp";

    /// Starts writing to `dir`, which must be empty or absent.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path) -> Result<InitialSegments, StoreFault> {
        disk.create_dir_all(dir)
            .map_err(|error| SnapshotError::io("create", dir, error))?;
        let files = Arc::new(SegmentFiles::open(
            disk.clone(),
            dir,
            SEGMENT_BYTES,
            BTreeSet::new(),
        )?);
        Ok(InitialSegments {
            disk,
            dir: dir.to_owned(),
            packer: Packer::new(BLOCK_BYTES),
            writer: SegmentWriter::bulk(files.clone()),
            files,
            sealed: Vec::new(),
            last: None,
        })
    }

    /// Adds a record. Positions must strictly increase.
    pub fn push(&mut self, record: &Record) -> Result<(), StoreFault> {
        let position = record.meta.position();
        if self.last.replace(position) >= Some(position) {
            return Err(invalid_snapshot("record out of order"));
        }
        let packed = self.packer.push(record);
        self.write(packed)
    }

    /// Makes all records durable.
    pub fn seal(&mut self) -> Result<(), StoreFault> {
        let packed = self.packer.finish();
        self.write(packed)?;
        self.writer.seal()?;
        self.sealed.extend(self.writer.take_segments()?);
        Ok(())
    }

    /// Opens and verifies the sealed segments again: their outlines, and optionally their blocks.
    pub fn verify(&self, reads_blocks: bool) -> Result<(), StoreFault> {
        for sealed in &self.sealed {
            let segment = open_beside(&*self.disk, &self.dir.join(OFFER), sealed.info)?;
            segment.stored_outline()?;
            let mut blocks = segment.blocks();
            while reads_blocks && blocks.next()?.is_some() {}
        }
        Ok(())
    }

    /// Durably writes the founder's manifest, and returns its path. The cluster starts at the
    /// version that introduced manifests.
    pub fn write_manifest(
        mut self,
        cluster: &NewCluster,
        mut machine: Machine,
    ) -> Result<PathBuf, StoreFault> {
        if self.last > Some(end_of(machine.revision())) {
            return Err(invalid_snapshot("records beyond its revision"));
        }
        self.seal()?;
        machine.raise_cluster_version(ClusterVersion::MANIFESTS);
        let (header, state) = describe(cluster, &machine);
        let checkpoint = Checkpoint {
            header,
            state,
            segments: self.sealed,
        };
        Ok(checkpoint.write(&self.files, &self.disk, &self.dir)?)
    }

    /// Writes the list for [`Store::segment_offer`]. It is not synced, because it has a checksum,
    /// and its loss costs only time.
    pub fn write_offer(mut self) -> Result<(), StoreFault> {
        self.seal()?;
        let path = self.dir.join(OFFER);
        let list = encode_segments(self.sealed.iter());
        let written = self
            .disk
            .open(&path, OpenMode::CreateNew)
            .and_then(|file| file.write_at(0, &list));
        Ok(written.map_err(|error| SnapshotError::io("write", &path, error))?)
    }

    fn write(&mut self, packed: Option<PackedBlock>) -> Result<(), StoreFault> {
        if let Some(packed) = packed {
            self.writer.append(&packed.bytes, &packed.decode())?;
        }
        Ok(())
    }
}

/// The initial segments that a store can use in place of its leader's.
pub(super) struct Offer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: Arc<SegmentFiles>,
}

impl Offer {
    pub(super) fn of(store: &Store) -> Offer {
        Offer {
            disk: store.setup.disk.clone(),
            dir: store.setup.snapshots.with_file_name(InitialSegments::DIR),
            files: store.segments.clone(),
        }
    }

    fn read(&self) -> Option<Bytes> {
        let file = self.disk.open(&self.dir.join(OFFER), OpenMode::Read).ok()?;
        let mut list = vec![0; file.len().ok()?.min(OFFER_BYTES_MAX) as usize];
        file.read_exact_at(0, &mut list).ok()?;
        Some(list.into())
    }

    /// Moves the segments that equal those in the leader's `list` into the store's directory.
    pub(super) fn take(&self, list: &Bytes) -> Result<Vec<Segment>, StoreFault> {
        let own = decode_segments(&self.read().unwrap_or_default()).unwrap_or_default();
        let path = self.dir.join(OFFER);
        self.disk
            .remove_file(&path)
            .map_err(|error| SnapshotError::io("remove", &path, error))?;
        let listed = decode_segments(list).ok();
        let listed = listed.filter(|it| common_prefix(it.iter(), &own) == it.len());
        let listed =
            listed.ok_or_else(|| invalid_snapshot("it lists segments that were not offered"))?;
        own[..listed.len()]
            .iter()
            .map(|info| Ok(self.files.adopt(&self.dir, *info)?))
            .collect()
    }
}

/// Counts the leading segments whose sizes and checksums are equal.
fn common_prefix<'a>(one: impl Iterator<Item = &'a SegmentInfo>, other: &[SegmentInfo]) -> usize {
    let contents = |info: &SegmentInfo| SegmentInfo { number: 0, ..*info };
    one.zip(other)
        .take_while(|(one, other)| contents(one) == contents(other))
        .count()
}

impl Store {
    /// Returns the encoded list of this member's initial segments, or no bytes.
    pub fn segment_offer(&self) -> Bytes {
        Offer::of(self).read().unwrap_or_default()
    }

    /// Like [`Store::open_snapshot`], for the member that made `offer`. Only it can use the result.
    pub fn open_snapshot_for(
        &self,
        path: &Path,
        offer: &Bytes,
    ) -> Result<SnapshotReader, SnapshotError> {
        let reader = SnapshotReader::open(&*self.setup.disk, path)?;
        if !reader.is_manifest() {
            return Ok(reader);
        }
        let mut checkpoint = Checkpoint::read(reader, |info| self.segments.get(info))?;
        let own = checkpoint.segments.iter().map(|segment| &segment.info);
        let count = common_prefix(own, &decode_segments(offer).unwrap_or_default());
        let list = encode_segments(checkpoint.segments.drain(..count).as_slice().iter());
        let mut stream = SnapshotStream::new(checkpoint);
        stream.omitted = (count > 0).then_some(list);
        stream.into_reader(path)
    }
}
