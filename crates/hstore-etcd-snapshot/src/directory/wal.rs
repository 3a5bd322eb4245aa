//! Verifies etcd's WAL and locates the entries of its Raft log.
//!
//! A segment is named by its sequence number and first index, and may end in preallocated zeros.
//! Each record follows an 8-byte length, and is padded to a multiple of 8 bytes.
//!
//! Invariants:
//! - The entries of a [`Log`] are consecutive, and exclude those that a later leader overwrote.
//! - Only the last segment may end in a torn record. Any other damage is an error.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use hstore_storage::os::OsDisk;
use prost::Message;

use super::list_numbered;
use super::wire::{self, ClusterRequest, HardState, Identity, LogId, Record};
use crate::Error;
use crate::bbolt::{Extent, PAIR_BYTES_MAX, Source};
use crate::import::READ_BYTES;

const LENGTH_BYTES: u64 = 8;
/// The unit in which a write reaches the disk.
const SECTOR_BYTES: u64 = 512;

/// The segments, in order.
pub(super) struct Wal(Vec<Segment>);

struct Segment {
    sequence: u64,
    first_index: u64,
    source: Arc<Source>,
}

/// The Raft log after the snapshot at `start`.
#[derive(Default)]
pub(super) struct Log {
    pub(super) identity: Identity,
    pub(super) state: HardState,
    pub(super) start: LogId,
    pub(super) entries: Vec<Entry>,
    pub(super) is_torn: bool,
}

pub(super) struct Entry {
    pub(super) id: LogId,
    pub(super) kind: Kind,
    /// Whether the data is a request that concerns only keys.
    pub(super) is_key_operation: bool,
    pub(super) data: Extent,
}

/// The type of an entry's data.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Empty,
    Request,
    ClusterRequest,
    ConfChange,
    Unknown,
}

impl Wal {
    pub(super) fn open(dir: &Path) -> Result<Wal, Error> {
        let mut segments = Vec::new();
        for (sequence, first_index, path) in list_numbered(dir, ".wal")? {
            let source = Arc::new(Source::open(&OsDisk::new(), &path)?);
            segments.push(Segment {
                sequence,
                first_index,
                source,
            });
        }
        if segments.is_empty() {
            return Err(Error::Unsupported {
                path: dir.to_owned(),
                reason: "it has no WAL; if etcd ran with --wal-dir, specify that directory".into(),
            });
        }
        Ok(Wal(segments))
    }

    pub(super) fn len_bytes(&self) -> u64 {
        self.0.iter().map(|segment| segment.source.len).sum()
    }

    /// Returns `None` unless the WAL records a committed snapshot at `start`, and no later snapshot
    /// from a leader has replaced the entries after it.
    pub(super) fn read(
        &self,
        start: LogId,
        advance: &mut dyn FnMut(u64),
    ) -> Result<Option<Log>, Error> {
        let Some(first) = self.0.iter().rposition(|s| s.first_index <= start.index) else {
            return Ok(None);
        };
        let mut scan = Scan::default();
        scan.log.start = start;
        for (segment, count) in self.0[first..].iter().zip(0..) {
            if self.0[first].sequence.checked_add(count) != Some(segment.sequence) {
                return Err(segment.source.damaged("the previous WAL file is missing"));
            }
            if scan.log.is_torn {
                return Err(segment
                    .source
                    .damaged("the previous WAL file is incomplete"));
            }
            let earlier = scan.log.entries.len();
            scan.read_segment(&segment.source, advance)?;
            // Other entries are read again, as are the last ones, which the database may lack.
            let mut added = scan.log.entries.iter().skip(earlier);
            if first + (count as usize) < self.0.len() - 1 && added.all(|it| it.is_key_operation) {
                segment.source.evict(0, segment.source.len);
            }
        }
        let log = scan.log;
        let mut snapshots = scan.snapshots;
        snapshots.retain(|id| (start.index..=log.state.commit).contains(&id.index));
        let is_in_log =
            |id: &LogId| id.index <= log.last().index && log.term_at(id.index) == id.term;
        Ok((snapshots.contains(&start) && snapshots.iter().all(is_in_log)).then_some(log))
    }
}

impl Log {
    pub(super) fn last(&self) -> LogId {
        self.entries.last().map_or(self.start, |entry| entry.id)
    }

    /// Returns the entries up to and after `index`, which must be `start` or in the log.
    pub(super) fn split(&self, index: u64) -> (&[Entry], &[Entry]) {
        self.entries.split_at((index - self.start.index) as usize)
    }

    pub(super) fn term_at(&self, index: u64) -> u64 {
        let entry = self.split(index).0.last();
        entry.map_or(self.start.term, |entry| entry.id.term)
    }
}

impl Entry {
    pub(super) fn decode<M: Message + Default>(&self) -> Result<M, Error> {
        M::decode(self.data.read()?).map_err(|_| self.unsupported())
    }

    pub(super) fn unsupported(&self) -> Error {
        self.data.source.unsupported(format!(
            "entry {} has an unknown or invalid request; start etcd, run etcdctl snapshot save, \
             and restore that file instead",
            self.id.index
        ))
    }
}

impl Kind {
    fn of(entry: &wire::Entry) -> Kind {
        match entry.kind {
            wire::ENTRY_NORMAL if entry.data.is_empty() => Kind::Empty,
            wire::ENTRY_NORMAL => match ClusterRequest::decode(entry.data.clone()) {
                Ok(r) if r.method.is_empty() && r.version.is_none() && r.attributes.is_none() => {
                    Kind::Request
                }
                _ => Kind::ClusterRequest,
            },
            wire::ENTRY_CONF_CHANGE => Kind::ConfChange,
            _ => Kind::Unknown,
        }
    }
}

#[derive(Default)]
struct Scan {
    log: Log,
    /// The CRC of the last record.
    crc: Option<u32>,
    snapshots: Vec<LogId>,
    /// Whether the entries continue a log that has another term at the snapshot's index.
    conflicts_with_start: bool,
}

impl Scan {
    fn read_segment(
        &mut self,
        source: &Arc<Source>,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        let mut offset = 0;
        let mut buffer = Bytes::new();
        let mut has_identity = false;
        // Returns the next bytes, or `None` if the file ends before them.
        let mut take = |offset: u64, len: u64| {
            if (buffer.len() as u64) < len {
                buffer = source.read(offset, len.max(READ_BYTES).min(source.len - offset))?;
            }
            Ok::<_, Error>((buffer.len() as u64 >= len).then(|| buffer.split_to(len as usize)))
        };
        while let Some(word @ 1..) = take(offset, LENGTH_BYTES)?.map(|mut b| b.get_u64_le()) {
            let invalid = move |reason| source.damaged(format!("{reason} at byte {offset}"));
            let len = word & (u64::MAX >> 8);
            if word != length_word(len) || len > PAIR_BYTES_MAX {
                return Err(invalid("invalid record length"));
            }
            offset += LENGTH_BYTES;
            let Some(frame) = take(offset, len.next_multiple_of(8))? else {
                self.log.is_torn = true;
                break;
            };
            let record = Record::decode(frame.slice(..len as usize)).ok();
            let Some(record) = record.filter(|record| self.continues_crc(record)) else {
                if !has_identity || !has_blank_sector(offset, &frame) {
                    return Err(invalid("CRC mismatch"));
                }
                self.log.is_torn = true;
                break;
            };
            self.crc = Some(record.crc);
            has_identity |= record.kind == wire::RECORD_IDENTITY;
            let source = source.clone();
            let data = Extent {
                source,
                offset,
                len,
            }
            .locate(&frame, &record.data);
            self.add(&record, &data).map_err(invalid)?;
            offset += frame.len() as u64;
            advance(LENGTH_BYTES + frame.len() as u64);
        }
        // etcd syncs the header before it names the file.
        has_identity
            .then_some(())
            .ok_or_else(|| source.damaged("the WAL file has no header"))
    }

    fn continues_crc(&self, record: &Record) -> bool {
        match self.crc {
            Some(crc) => record.crc == crc32c::crc32c_append(crc, &record.data),
            None => record.kind == wire::RECORD_CRC,
        }
    }

    fn add(&mut self, record: &Record, extent: &Extent) -> Result<(), &'static str> {
        let log = &mut self.log;
        let data = record.data.clone();
        let invalid = |_| "invalid record";
        match record.kind {
            wire::RECORD_CRC if data.is_empty() => {}
            wire::RECORD_HARD_STATE => log.state = HardState::decode(data).map_err(invalid)?,
            wire::RECORD_IDENTITY => {
                let identity = Identity::decode(data).map_err(invalid)?;
                if ![Identity::default(), identity].contains(&log.identity) {
                    return Err("header of another member or cluster");
                }
                log.identity = identity;
            }
            wire::RECORD_SNAPSHOT => {
                let id = LogId::decode(data).map_err(invalid)?;
                self.snapshots.push(id);
                if id == log.start && std::mem::take(&mut self.conflicts_with_start) {
                    log.entries.clear();
                }
            }
            wire::RECORD_ENTRY => {
                let entry = wire::Entry::decode(data).map_err(invalid)?;
                let index = entry.index;
                let term = entry.term;
                if index <= log.start.index {
                    self.conflicts_with_start = term != log.start.term;
                    log.entries.clear();
                    return Ok(());
                }
                if index - 1 > log.last().index {
                    return Err("gap in the log");
                }
                log.entries.truncate((index - 1 - log.start.index) as usize);
                log.entries.push(Entry {
                    id: LogId { index, term },
                    kind: Kind::of(&entry),
                    // These are the fields 3 to 6, which etcd encodes first.
                    is_key_operation: entry
                        .data
                        .first()
                        .is_some_and(|tag| (3..=6).contains(&(tag >> 3))),
                    data: extent.locate(&record.data, &entry.data),
                });
            }
            _ => return Err("unknown record type"),
        }
        Ok(())
    }
}

/// Encodes a record's length. If there is padding, the top byte has a flag and its size.
pub(super) fn length_word(len: u64) -> u64 {
    match len.next_multiple_of(8) - len {
        0 => len,
        padding => (0x80 | padding) << 56 | len,
    }
}

/// Returns whether the record at `offset` is all zeros in some sector. As in etcd, that
/// distinguishes an interrupted write from damage.
fn has_blank_sector(offset: u64, frame: &[u8]) -> bool {
    let first_bytes = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (first, rest) = frame.split_at(first_bytes.min(frame.len()));
    let mut sectors = rest.chunks(SECTOR_BYTES as usize).chain([first]);
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
