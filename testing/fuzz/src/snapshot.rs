//! Reads a damaged snapshot, as `restore` does, and receives it, as a follower does.
//!
//! Properties:
//! - Any change to the file is detected.
//! - Malformed state or blocks with valid checksums never cause a panic.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arbitrary::Arbitrary;
use hstore_core::id::{ClusterId, LeaseTime, LogId, Revision};
use hstore_core::machine::Machine;
use hstore_core::membership::Membership;
use hstore_core::record::{Meta, Record};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use hstore_storage::snapshot::{SnapshotReader, SnapshotWriter};
use hstore_storage::store::{
    InitialSnapshotWriter, LogRange, NewCluster, Store, StoreConfig, StoreError, StoreLimits,
    inspect,
};

use crate::mutation::{Mutation, edit_file, mutate};

/// Chunk kinds (docs/formats.md).
const BLOCK: u8 = 2;
const STATE: u8 = 4;

/// A snapshot and the damage done to it.
#[derive(Arbitrary, Debug)]
pub struct Input {
    target: Target,
    /// Long values make the block compressed.
    value_len: u8,
    mutations: Vec<Mutation>,
}

#[derive(Arbitrary, Debug)]
enum Target {
    File,
    Block,
    State,
}

/// Checks the properties. Returns whether the snapshot was accepted.
pub fn run(input: &Input) -> bool {
    let disk = Arc::new(MemoryDisk::new());
    let path = write(&disk, input.value_len.into());
    let is_valid = |path: &Path| {
        SnapshotReader::open(&*disk, path).is_ok_and(|reader| inspect(reader).is_ok())
    };
    let kind = match input.target {
        Target::Block => BLOCK,
        Target::State => STATE,
        Target::File => {
            let changed = edit_file(&*disk, &path, |file| mutate(file, &input.mutations));
            assert_eq!(is_valid(&path), !changed);
            assert_eq!(receive(&disk, &path).is_ok(), !changed);
            return !changed;
        }
    };
    let mut reader = SnapshotReader::open(&*disk, &path).unwrap();
    let dir = Path::new("/forged");
    let mut writer = SnapshotWriter::create(disk.clone(), dir, reader.header()).unwrap();
    while let Some(chunk) = reader.next_chunk().unwrap() {
        let mut payload = chunk.payload.to_vec();
        if chunk.kind == kind {
            mutate(&mut payload, &input.mutations);
            forge_checksum(kind, &mut payload);
        }
        writer.chunk(chunk.kind, &payload).unwrap();
    }
    let forged = writer.finish().unwrap();
    let is_received = receive(&disk, &forged).is_ok();
    let accepted = is_valid(&forged) && is_received;
    assert!(accepted || !input.mutations.is_empty(), "forging is broken");
    accepted
}

fn receive(disk: &Arc<MemoryDisk>, path: &Path) -> Result<(), StoreError> {
    let mut bytes = Vec::new();
    edit_file(&**disk, path, |file| bytes.clone_from(file));
    let (store, _outcome) = Store::open(StoreConfig {
        limits: StoreLimits::default(),
        cluster_id: ClusterId(1),
        engines: Arc::new(MemorySource::new()),
        disk: disk.clone(),
        snapshots: "/follower".into(),
        log: LogRange::default(),
    })?;
    let mut receiver = store.receive_snapshot();
    for piece in bytes.chunks(61) {
        receiver.write_at(receiver.received_bytes(), piece)?;
    }
    store.install_received(receiver.finish()?).map(drop)
}

pub(crate) fn write(disk: &Arc<MemoryDisk>, value_len: usize) -> PathBuf {
    let cluster = NewCluster {
        cluster_id: ClusterId(1),
        last: LogId::default(),
        membership: Membership::default(),
    };
    let machine = Machine::from_import(Revision(9), LeaseTime(0), []).unwrap();
    let dir = Path::new("/snapshots");
    let mut writer = InitialSnapshotWriter::create(disk.clone(), dir, &cluster, &machine).unwrap();
    for revision in (2..6).map(Revision) {
        let record = Record {
            key: revision.to_string().into(),
            value: vec![b'v'; value_len].into(),
            meta: Meta {
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                ..Meta::default()
            },
        };
        writer.push(&record).unwrap();
    }
    writer.finish().unwrap().0
}

/// Recomputes the checksum inside a block or the state. Only a block's covers its header.
fn forge_checksum(kind: u8, payload: &mut [u8]) {
    let (field, header) = if kind == BLOCK {
        (10..14, ..10)
    } else {
        (1..5, ..0)
    };
    if let Some(body) = payload.get(field.end..) {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&payload[header]), body);
        payload[field].copy_from_slice(&checksum.to_le_bytes());
    }
}
