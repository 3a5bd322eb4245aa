//! Converts a damaged etcd database that has no checksum, as `restore` does.
//!
//! Property: a file that is accepted converts to a snapshot that a node can load, or fails cleanly.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use arbitrary::Arbitrary;
use hstore_core::auth::TokenKey;
use hstore_core::id::{ClusterId, LogId};
use hstore_core::membership::Membership;
use hstore_etcd_snapshot::{Error, EtcdSnapshot, Export};
use hstore_storage::backup::BackupSource as _;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk as _, OpenMode};
use hstore_storage::snapshot::SnapshotReader;
use hstore_storage::store::{NewCluster, inspect};

use crate::mutation::{Mutation, mutate};

const PAGE_BYTES: usize = 4096;

/// Pages are mostly empty, so only this much of their start is damaged.
const USED_BYTES: usize = 512;

static VALID: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let disk = Arc::new(MemoryDisk::new());
    let reader = SnapshotReader::open(&*disk, &crate::snapshot::write(&disk, 20)).unwrap();
    let mut stream = Export::new(reader).unwrap().into_stream().unwrap();
    std::iter::from_fn(|| stream.next(1 << 20).unwrap())
        .flatten()
        .collect()
});

/// The damage to each of some pages.
#[derive(Arbitrary, Debug)]
pub struct Input(Vec<(u8, Mutation)>);

/// Checks the property. Returns whether the file was converted.
pub fn run(input: &Input) -> bool {
    let mut file = VALID.clone();
    for (page, mutation) in &input.0 {
        let start = usize::from(*page) * PAGE_BYTES % file.len();
        let mut used = file[start..][..USED_BYTES].to_vec();
        mutate(&mut used, std::slice::from_ref(mutation));
        used.resize(USED_BYTES, 0);
        file[start..][..USED_BYTES].copy_from_slice(&used);
    }
    let is_converted = convert(&file).is_ok();
    assert!(is_converted || file != *VALID);
    is_converted
}

fn convert(file: &[u8]) -> Result<(), Error> {
    let disk = Arc::new(MemoryDisk::new());
    let path = Path::new("/in/db");
    disk.create_dir_all(Path::new("/in")).unwrap();
    disk.open(path, OpenMode::Create)
        .unwrap()
        .write_at(0, file)
        .unwrap();
    let snapshot = EtcdSnapshot::open(&*disk, path, &mut |_| ())?;
    let (machine, _warnings) = snapshot.machine(TokenKey([0; 32]))?;
    let cluster = NewCluster {
        cluster_id: ClusterId(1),
        last: LogId::default(),
        membership: Membership::default(),
    };
    let written = snapshot.restore(
        disk.clone(),
        Path::new("/out"),
        &cluster,
        &machine,
        &mut |_| (),
    )?;
    inspect(SnapshotReader::open(&*disk, &written).unwrap()).unwrap();
    Ok(())
}
