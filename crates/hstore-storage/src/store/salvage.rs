//! Saves what is left of a manifest whose segments have unreadable blocks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::record::Record;

use super::StoreOptions;
use super::checkpoint::{Checkpoint, open_beside};
use super::snapshot_parts::{self, Part};
use crate::blocks::Packer;
use crate::disk::Disk;
use crate::snapshot::{SnapshotError, SnapshotReader, SnapshotWriter};

/// Writes a full snapshot of `manifest` to `dir`. A record of an unreadable block keeps its key and
/// metadata, so that the log after it takes the same revisions, and gets an empty value. Returns
/// the file and those records. Fails if a segment's outline is lost as well.
pub fn salvage_manifest(
    disk: Arc<dyn Disk>,
    manifest: &Path,
    dir: &Path,
) -> Result<(PathBuf, Vec<Record>), SnapshotError> {
    let reader = SnapshotReader::open(&*disk, manifest)?;
    let checkpoint = Checkpoint::read(reader, |info| open_beside(&*disk, manifest, info))?;
    let mut writer = SnapshotWriter::create_offline(disk, dir, &checkpoint.header)?;
    snapshot_parts::write(&mut writer, &Part::State(checkpoint.state))?;
    let (mut packer, mut lost) = (Packer::new(StoreOptions::default().block_bytes), Vec::new());
    for segment in checkpoint.segments {
        let mut outlined = Vec::new();
        let blocks = segment.outline()?.visit(|key, meta| {
            let (key, value, meta) = (Bytes::copy_from_slice(key), Bytes::new(), *meta);
            outlined.push(Record { key, value, meta });
        })?;
        let mut rest = &outlined[..];
        for info in blocks {
            let records;
            (records, rest) = rest.split_at(info.records as usize);
            match segment.file.read_listed_block(&info) {
                Ok((bytes, _block)) => snapshot_parts::write(&mut writer, &Part::Block(bytes))?,
                Err(error) if error.is_damage() => {
                    let full: Vec<_> = records.iter().filter_map(|it| packer.push(it)).collect();
                    for packed in full.into_iter().chain(packer.finish()) {
                        snapshot_parts::write(&mut writer, &Part::Block(packed.bytes))?;
                    }
                    lost.extend_from_slice(records);
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok((writer.finish()?, lost))
}
