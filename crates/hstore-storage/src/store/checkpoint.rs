//! Checkpoints: the applied state together with the segments that hold its records. A manifest is a
//! checkpoint's file.
//!
//! Invariants:
//! - A manifest is written only after the contents and the names of its segments are durable.
//! - No manifest is written while a member may run a release that cannot read one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::LogId;
use hstore_core::injected_bugs::Bug;
use hstore_core::membership::Membership;
use hstore_core::version::ClusterVersion;

use super::metadata::{decode_segments, encode_segments};
use super::snapshot_parts::{self, Part, PartReader};
use super::snapshot_stream::SnapshotStream;
use super::walk::CapturedState;
use super::{NOT_POISONED, Store, StoreConfig, StoreFault};
use crate::disk::{Disk, OpenMode};
use crate::segment::{Segment, SegmentFile, SegmentFiles, SegmentInfo};
use crate::snapshot::{self, SnapshotError, SnapshotHeader, SnapshotReader, SnapshotWriter};

#[derive(Clone)]
pub(super) struct Checkpoint {
    pub(super) header: SnapshotHeader,
    /// The encoded applied state.
    pub(super) state: Bytes,
    /// In position order. They may have records that are dead at the header's compacted revision.
    pub(super) segments: Vec<Segment>,
}

impl Checkpoint {
    /// Durably writes the manifest to `dir`, which holds `files`.
    pub(super) fn write(
        &self,
        files: &SegmentFiles,
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<PathBuf, SnapshotError> {
        files.list_in_manifest(&self.segments, || {
            let mut writer = SnapshotWriter::create_manifest(disk.clone(), dir, &self.header)?;
            let list = encode_segments(self.segments.iter());
            snapshot_parts::write(&mut writer, &Part::State(self.state.clone()))?;
            snapshot_parts::write(&mut writer, &Part::Segments(list))?;
            let path = writer.finish()?;
            snapshot::save_copy(&**disk, &path).map(|()| path)
        })
    }

    /// Reads a manifest. `open` provides its segments.
    pub(super) fn read(
        reader: SnapshotReader,
        open: impl Fn(SegmentInfo) -> Result<Segment, SnapshotError>,
    ) -> Result<Checkpoint, SnapshotError> {
        let header = reader.header().clone();
        let (state, infos) = read_manifest(reader)?;
        let segments = infos.into_iter().map(open).collect::<Result<_, _>>()?;
        Ok(Checkpoint {
            header,
            state,
            segments,
        })
    }
}

pub(super) fn read_manifest(
    reader: SnapshotReader,
) -> Result<(Bytes, Vec<SegmentInfo>), SnapshotError> {
    let mut parts = PartReader::new(reader);
    if let Some(Part::State(state)) = parts.next()?
        && let Some(Part::Segments(list)) = parts.next()?
        && let (Ok(segments), None) = (decode_segments(&list), parts.next()?)
    {
        return Ok((state, segments));
    }
    Err(parts.reader.damaged("invalid manifest"))
}

/// Opens the segment directory of a store. Also returns the last entry of the newest manifest.
pub(super) fn open_segments(
    setup: &StoreConfig,
) -> Result<(Arc<SegmentFiles>, Option<LogId>), SnapshotError> {
    let disk = setup.disk.clone();
    let dir = &setup.snapshots;
    let mut listed = BTreeSet::new();
    let mut newest = None;
    for name in snapshot::snapshots(&*disk, dir)? {
        let read = SnapshotReader::open(&*disk, &dir.join(name)).and_then(|reader| {
            if reader.is_manifest() {
                let last = reader.header().last;
                let (_state, infos) = read_manifest(reader)?;
                listed = infos.iter().map(|it| it.number).collect();
                newest = Some(last);
            }
            Ok(())
        });
        read.or_else(|error| {
            if error.is_damage() {
                Ok(())
            } else {
                Err(error)
            }
        })?;
    }
    if newest.is_some() {
        // The last process may have ended before the newest manifest was durable.
        disk.sync_dir(dir)
            .map_err(|error| SnapshotError::io("sync", dir, error))?;
    }
    let files = SegmentFiles::open(disk, dir, setup.limits.segment_bytes, listed)?;
    Ok((Arc::new(files), newest))
}

/// Returns a reader for the full snapshot that `reader` stands for. If it reads a manifest, the
/// segments must be beside that, as in a data directory. They are only read.
pub fn resolve_manifest(
    disk: &dyn Disk,
    reader: SnapshotReader,
) -> Result<SnapshotReader, SnapshotError> {
    if !reader.is_manifest() {
        return Ok(reader);
    }
    let path = reader.path().to_owned();
    let checkpoint = Checkpoint::read(reader, |info| open_beside(disk, &path, info))?;
    SnapshotStream::new(checkpoint).into_reader(&path)
}

/// Opens a segment of the manifest at `path` for reading.
pub(super) fn open_beside(
    disk: &dyn Disk,
    path: &Path,
    info: SegmentInfo,
) -> Result<Segment, SnapshotError> {
    let dir = path.parent().unwrap_or(Path::new(""));
    let file = SegmentFile::open(dir, info.number, |path| disk.open(path, OpenMode::Read))?;
    Ok(Segment {
        file: Arc::new(file),
        info,
        is_active: false,
    })
}

impl Store {
    /// Makes the current state durable, so that the log may be purged up to it. This writes a
    /// manifest if the store [uses them](Store::uses_manifests), and otherwise a full snapshot.
    /// Earlier manifests become unusable.
    pub fn checkpoint(&self) -> Result<(PathBuf, SnapshotHeader), StoreFault> {
        if !self.uses_manifests() {
            return self.write_snapshot();
        }
        let _checkpointing = self.checkpointing.lock().expect(NOT_POISONED);
        let checkpoint = self.with_writer(|writer| Ok(self.describe(self.seal(writer)?)))??;
        Ok((self.write_manifest(&checkpoint)?, checkpoint.header))
    }

    /// Returns whether the cluster version allows manifests.
    pub fn uses_manifests(&self) -> bool {
        self.cluster_version() >= ClusterVersion::MANIFESTS
    }

    /// Returns whether a manifest shares segments with the store.
    pub fn has_manifest(&self) -> bool {
        !self.segments.listed().is_empty()
    }

    /// Opens one of this store's snapshot files as a full snapshot, to send it to a peer. The
    /// segments of a manifest are not removed while the reader exists.
    pub fn open_snapshot(&self, path: &Path) -> Result<SnapshotReader, SnapshotError> {
        self.open_snapshot_for(path, &Bytes::new())
    }

    /// Combines a flushed state with the current segments. The caller holds the writer lock.
    pub(super) fn describe(&self, mut capture: CapturedState) -> Result<Checkpoint, StoreFault> {
        if Bug::MembershipLostInSnapshot.is_enabled() {
            capture.membership = Membership::default();
        }
        let entries = self.read().directory.segments();
        Ok(Checkpoint {
            state: capture.encode(),
            header: SnapshotHeader {
                cluster_id: self.setup.cluster_id,
                last: capture.applied.ok_or(StoreFault::NothingApplied)?,
                membership: capture.membership,
                revision: capture.revision,
                compacted: capture.compacted,
            },
            segments: entries.into_iter().map(|entry| entry.segment).collect(),
        })
    }

    /// The caller holds the `checkpointing` lock.
    pub(super) fn write_manifest(&self, checkpoint: &Checkpoint) -> Result<PathBuf, SnapshotError> {
        checkpoint.write(&self.segments, &self.setup.disk, &self.setup.snapshots)
    }
}
