//! Builds the initial snapshot from etcd's leases and from its keys and metadata at one revision.
//!
//! Snapshots are ordered by revision, but etcd returns records ordered by key. Records are
//! therefore spilled to an unlinked file, and only their revision and offset (16 bytes per key) are
//! sorted in memory.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::{LeaseTime, Revision};
use hstore_core::machine::Machine;
use hstore_core::outcome::LeaseState;
use hstore_core::record::{Meta, Record};
use hstore_proto::mvccpb::KeyValue;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_storage::store::{InitialSnapshotWriter, NewCluster, StoreFault};

use super::progress::ImportProgress;
use super::source::{Etcd, SourceLease};

/// Maximum number of concurrent lease lookups.
const LOOKUPS_MAX: usize = 32;

/// Size of a spilled record's header: key length, value length, create revision, version and lease.
const HEADER_BYTES: usize = 4 + 4 + 8 + 8 + 8;

/// Writes the initial snapshot and returns the number of keys.
pub(super) async fn write(
    etcd: &Etcd,
    builder: &DataDirBuilder,
    initial: &NewCluster,
    revision: i64,
    progress: &mut ImportProgress,
) -> Result<u64, CodedError> {
    // Leases are listed after `revision` was chosen. If one is gone by now, a later revision
    // deletes its keys.
    let leases = fetch_leases(etcd).await?;
    let alive = leases.iter().map(|lease| {
        let state = LeaseState {
            ttl: lease.granted,
            // etcd rounds down to whole seconds, and a lease must never expire early.
            ends: LeaseTime(0).after_seconds(lease.remaining.saturating_add(1)),
        };
        (lease.id, state)
    });
    let machine =
        Machine::from_import(Revision(revision), LeaseTime(0), alive).ok_or_else(|| {
            coded_error!(
                TooManyLeases,
                "{} has {} leases, which exceeds the limit",
                etcd.name,
                leases.len()
            )
        })?;
    let spill_error = |error| CodedError::from_io(builder.data.display(), &error);
    let mut spill = SpillFile::create_in(&builder.data).map_err(spill_error)?;
    let mut pages = etcd.pages(revision);
    while let Some(page) = pages.next().await? {
        for pair in &page {
            spill.add(pair).map_err(spill_error)?;
        }
        progress.update(format_args!("read {} keys", spill.index.len()));
    }
    let keys = spill.index.len() as u64;
    tokio::task::block_in_place(|| {
        let store_error = |fault: StoreFault| {
            CodedError::new(fault.code(), format!("{}: {fault}", builder.data.display()))
        };
        let (file, index) = spill.into_sorted().map_err(spill_error)?;
        let disk = builder.disk();
        let dir = builder.snapshot_dir();
        let mut writer =
            InitialSnapshotWriter::create(disk, &dir, initial, &machine).map_err(store_error)?;
        for records in index.chunk_by(|a, b| a.0 == b.0) {
            for (sub, &(revision, offset)) in (0..).zip(records) {
                let record = read_record(&file, revision, sub, offset).map_err(spill_error)?;
                writer.push(&record).map_err(store_error)?;
            }
        }
        writer.finish().map_err(store_error)
    })?;
    Ok(keys)
}

/// Returns all unexpired leases in etcd.
pub(super) async fn fetch_leases(etcd: &Etcd) -> Result<Vec<SourceLease>, CodedError> {
    let ids = etcd.leases().await?;
    let requests = stream::iter(ids).map(|id| async move { etcd.lease(id).await });
    let responses: Vec<Option<SourceLease>> = requests.buffered(LOOKUPS_MAX).try_collect().await?;
    Ok(responses.into_iter().flatten().collect())
}

/// A temporary file of records in arrival order.
struct SpillFile {
    file: BufWriter<File>,
    written: u64,
    /// The revision and file offset of each record.
    index: Vec<(i64, u64)>,
}

impl SpillFile {
    fn create_in(data: &Path) -> std::io::Result<SpillFile> {
        let file = tempfile::tempfile_in(data)?;
        Ok(SpillFile {
            file: BufWriter::with_capacity(1 << 20, file),
            written: 0,
            index: Vec::new(),
        })
    }

    fn add(&mut self, pair: &KeyValue) -> std::io::Result<()> {
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        header.put_u32(u32::try_from(pair.key.len()).map_err(std::io::Error::other)?);
        header.put_u32(u32::try_from(pair.value.len()).map_err(std::io::Error::other)?);
        header.put_i64(pair.create_revision);
        header.put_i64(pair.version);
        header.put_i64(pair.lease);
        for bytes in [&header[..], &pair.key, &pair.value] {
            self.file.write_all(bytes)?;
        }
        self.index.push((pair.mod_revision, self.written));
        self.written += (HEADER_BYTES + pair.key.len() + pair.value.len()) as u64;
        Ok(())
    }

    /// Returns the file and its index, sorted by revision and then by key.
    fn into_sorted(mut self) -> std::io::Result<(File, Vec<(i64, u64)>)> {
        self.index.sort_unstable();
        Ok((self.file.into_inner()?, self.index))
    }
}

fn read_record(file: &File, revision: i64, sub: u32, offset: u64) -> std::io::Result<Record> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, offset)?;
    let mut fields = &header[..];
    let key = fields.get_u32() as usize;
    let value = fields.get_u32() as usize;
    let meta = Meta {
        mod_revision: Revision(revision),
        sub,
        create_revision: Revision(fields.get_i64()),
        version: fields.get_i64(),
        lease: fields.get_i64(),
    };
    let mut bytes = vec![0; key + value];
    file.read_exact_at(&mut bytes, offset + HEADER_BYTES as u64)?;
    let mut bytes = Bytes::from(bytes);
    let key = bytes.split_to(key);
    Ok(Record {
        key,
        value: bytes,
        meta,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_records_are_sorted_by_revision() {
        let dir = tempfile::tempdir().unwrap();
        let mut spill = SpillFile::create_in(dir.path()).unwrap();
        let pair = |key: &'static str, mod_revision: i64, value: usize| KeyValue {
            key: key.into(),
            create_revision: mod_revision - 1,
            mod_revision,
            version: 2,
            value: vec![b'v'; value].into(),
            lease: -3,
        };
        for pair in [pair("a", 9, 5), pair("b", 4, 0), pair("c", 9, 100_000)] {
            spill.add(&pair).unwrap();
        }
        let (file, index) = spill.into_sorted().unwrap();
        let read: Vec<Record> = index
            .iter()
            .map(|(revision, offset)| read_record(&file, *revision, 0, *offset).unwrap())
            .collect();
        let keys: Vec<&[u8]> = read.iter().map(|record| &record.key[..]).collect();
        assert_eq!(keys, [b"b", b"a", b"c"]);
        assert_eq!(read[2].value.len(), 100_000);
        assert_eq!(read[1].meta.create_revision, Revision(8));
        assert_eq!(read[1].meta.lease, -3);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
