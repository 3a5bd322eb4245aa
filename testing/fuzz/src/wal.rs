//! Recovers a WAL after damaging one of its segments.
//!
//! Properties:
//! - Recovery never panics, even if the damaged records have valid checksums.
//! - Unless checksums were forged, it returns only entries that were written.
//! - One damaged byte never shortens the log or loses the vote silently.

use std::path::Path;
use std::sync::Arc;

use arbitrary::Arbitrary;
use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_storage::disk::Disk as _;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::wal::{LogEntry, Wal, WalOptions};

use crate::mutation::{Kind, Mutation, edit_file, mutate};

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 1024,
    tail_bytes_max: 0,
    salt: 7,
};
const VOTE: Bytes = Bytes::from_static(b"vote");
/// The size of a record header (docs/formats.md).
const HEADER_BYTES: usize = 56;

/// A log and the damage done to it.
#[derive(Arbitrary, Debug)]
pub struct Input {
    payload_lengths: [u8; 8],
    segment: u8,
    forge_checksums: bool,
    mutations: Vec<Mutation>,
}

/// Checks the properties. Returns whether the log could be read.
pub fn run(input: &Input) -> bool {
    let disk = Arc::new(MemoryDisk::new());
    let dir = Path::new("/wal");
    let written: Vec<LogEntry> = (0..).zip(input.payload_lengths).map(entry).collect();
    let (mut wal, _) = Wal::open(disk.clone(), dir, OPTIONS).unwrap();
    // Every kind of record occurs.
    wal.save_vote(VOTE).unwrap();
    wal.append(written[..4].to_vec()).unwrap();
    wal.sync().unwrap();
    wal.truncate_after(Some(written[2].id)).unwrap();
    wal.append(written[3..].to_vec()).unwrap();
    wal.purge(written[0].id).unwrap();
    wal.close().unwrap();

    let names = disk.list(dir).unwrap();
    let path = dir.join(&names[usize::from(input.segment) % names.len()]);
    edit_file(&*disk, &path, |segment| {
        mutate(segment, &input.mutations);
        if input.forge_checksums {
            forge_checksums(segment);
        }
    });

    let Ok((wal, recovered)) = Wal::open(disk, dir, OPTIONS) else {
        assert!(!input.mutations.is_empty(), "an intact log was rejected");
        return false;
    };
    let after = |id: Option<LogId>| LogIndex(id.map_or(0, |id| id.index.0.saturating_add(1)));
    let range = after(recovered.purged)..after(recovered.last);
    let entries = wal.reader().read(range, usize::MAX);
    if input.forge_checksums {
        return entries.is_ok();
    }
    let entries = entries.unwrap();
    assert!(entries.iter().all(|entry| written.contains(entry)));
    if let []
    | [
        Mutation {
            kind: Kind::Flip(_),
            ..
        },
    ] = input.mutations[..]
    {
        assert_eq!(entries, written[1..]);
        assert_eq!(recovered.vote, Some(VOTE));
    }
    true
}

fn entry((index, length): (u8, u8)) -> LogEntry {
    let id = LogId {
        index: LogIndex(index.into()),
        term: Term(1),
        leader: NodeId(1),
    };
    let payload = vec![index; length.into()].into();
    LogEntry { id, payload }
}

/// Recomputes each record's checksum and its link to the preceding record.
fn forge_checksums(mut segment: &mut [u8]) {
    let mut previous: Option<[u8; 4]> = None;
    while segment.len() >= HEADER_BYTES && segment[..HEADER_BYTES] != [0; HEADER_BYTES] {
        let length = u32::from_le_bytes(segment[4..8].try_into().unwrap()) as usize;
        let end = HEADER_BYTES + length.next_multiple_of(8);
        let Some((record, rest)) = segment.split_at_mut_checked(end) else {
            return;
        };
        if let Some(previous) = previous {
            record[24..28].copy_from_slice(&previous);
        }
        let checksum = crc32c::crc32c(&record[4..]).to_le_bytes();
        record[..4].copy_from_slice(&checksum);
        previous = Some(checksum);
        segment = rest;
    }
}
