//! The objects of a backup archive: their names, log segments and the head marker.
//!
//! Snapshots use the backup format of `hstore_storage::backup`. See `docs/formats.md`.
//!
//! Invariants:
//! - A segment holds consecutive, committed log entries of one cluster.
//! - No part of an object is returned unless its checksum and its name match its contents.
//! - Decoders never panic and never trust a length field.

mod name;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use bytes::{Buf, BufMut, Bytes};
use hstore_core::id::{ClusterId, LogId, LogIndex, NodeId, Revision, Term};

pub use self::name::{ObjectName, Point, SegmentName, SnapshotName};
pub(crate) use self::name::{divergence_marker, recipients_marker};

const SEGMENT_MAGIC: &[u8; 7] = b"hstrseg";
const HEAD_MAGIC: &[u8; 7] = b"hstrhed";
const VERSION: u8 = 1;

/// The version of an encrypted segment.
const ENCRYPTED: u8 = 2;

/// The version of a segment with [`Link`]s.
const CHAINED: u8 = 4;

/// The largest segment that is read. It fits the largest entry that the WAL accepts.
pub const SEGMENT_BYTES_MAX: u64 = 320 << 20;

/// The reason why an object cannot be decoded. The message continues a sentence about the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The object does not start with the expected magic bytes.
    #[error("is not an hstore backup object")]
    Foreign,
    /// The object was written by a newer release.
    #[error("has format {0}, but this release supports up to {CHAINED}")]
    TooNew(u8),
    /// The object is corrupt or truncated.
    #[error("is damaged or truncated")]
    Damaged,
    /// The object is intact, but cannot be read without a key.
    #[error("is encrypted")]
    Encrypted,
    /// The object is intact, but was written by another cluster.
    #[error("belongs to another cluster ({0})")]
    OtherCluster(ClusterId),
    /// The object is intact, but was written under another name.
    #[error("does not contain what its name states")]
    Renamed,
}

/// A committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's ID.
    pub id: LogId,
    /// When the entry was committed, in microseconds since the Unix epoch.
    pub time_us: u64,
    /// False if the time is not known, and `time_us` is only an upper bound.
    pub is_time_exact: bool,
    /// The payload, as stored in the WAL.
    pub payload: Bytes,
}

/// Ties an entry to its history. The state hash covers all commands so far and their outcomes, and
/// depends neither on the writer nor on the boundaries of segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// The cluster's state hash after the entry, if the writer knew it.
    pub(crate) state_hash: Option<u64>,
    /// Whether the entry is known to be archived as it was applied, without a secret removed.
    pub(crate) is_verbatim: bool,
}

/// The contents of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) entries: Vec<Entry>,
    /// The link of the preceding entry, then that of each entry. Version 1 has none.
    pub(crate) links: Vec<Link>,
}

impl Segment {
    /// Returns the link of the entry at `index`, or else one that states nothing.
    pub(crate) fn link(&self, index: LogIndex) -> Link {
        let position = |first: &Entry| (index.0 + 1).checked_sub(first.id.index.0);
        let position = self.entries.first().and_then(position);
        let link = position.and_then(|position| self.links.get(position as usize));
        link.copied().unwrap_or_default()
    }
}

/// Encodes consecutive entries as a segment. `revision` is the revision after the last entry, or a
/// lower bound. Returns `None` if there are no entries, or if they are not consecutive.
pub fn encode_segment(
    cluster: ClusterId,
    revision: Revision,
    entries: &[Entry],
) -> Option<(SegmentName, Bytes)> {
    encode_chained(cluster, revision, entries, &[])
}

/// Like [`encode_segment`], with [`Segment::links`].
pub(crate) fn encode_chained(
    cluster: ClusterId,
    revision: Revision,
    entries: &[Entry],
    links: &[Link],
) -> Option<(SegmentName, Bytes)> {
    let first = entries.first()?;
    let last = entries.last()?;
    let name = SegmentName {
        cluster,
        first: first.id.index,
        last: Point {
            index: last.id.index,
            revision,
            time_us: last.time_us,
        },
    };
    let capacity = entries.iter().map(|entry| 38 + entry.payload.len()).sum();
    let version = if links.is_empty() { VERSION } else { CHAINED };
    let mut bytes = start_object(*SEGMENT_MAGIC, version, cluster, name.last, capacity);
    bytes.put_u64_le(name.first.0);
    for (index, entry) in (name.first.0..).zip(entries) {
        if entry.id.index.0 != index {
            return None;
        }
        bytes.put_u64_le(entry.id.term.0);
        bytes.put_u64_le(entry.id.leader.0);
        bytes.put_u64_le(entry.time_us);
        bytes.put_u8(entry.is_time_exact.into());
        bytes.put_u32_le(entry.payload.len().try_into().ok()?);
        bytes.put_slice(&entry.payload);
    }
    for link in links {
        bytes.put_u8(u8::from(link.state_hash.is_some()) | u8::from(link.is_verbatim) << 1);
        bytes.put_u64_le(link.state_hash.unwrap_or(0));
    }
    Some((name, finish_object(bytes)))
}

/// Verifies a segment against its checksum and its name, and returns its entries.
pub fn decode_segment(name: &SegmentName, bytes: Bytes) -> Result<Vec<Entry>, FormatError> {
    decode_chained(name, bytes).map(|segment| segment.entries)
}

/// Like [`decode_segment`], with the links.
pub(crate) fn decode_chained(name: &SegmentName, bytes: Bytes) -> Result<Segment, FormatError> {
    let (version, last, mut body) = open_object(*SEGMENT_MAGIC, name.cluster, bytes)?;
    if version == ENCRYPTED {
        return Err(FormatError::Encrypted);
    }
    if last != name.last || body.try_get_u64_le().ok() != Some(name.first.0) {
        return Err(FormatError::Renamed);
    }
    let indexes = name.first.0..=last.index.0;
    let entries = indexes.map(|index| read_entry(&mut body, LogIndex(index)));
    let entries: Option<Vec<Entry>> = entries.collect();
    let entries = entries.ok_or(FormatError::Damaged)?;
    let count = usize::from(version == CHAINED) * (entries.len() + 1);
    let links: Option<Vec<Link>> = (0..count).map(|_| read_link(&mut body)).collect();
    let links = links.filter(|_| body.is_empty());
    let links = links.ok_or(FormatError::Damaged)?;
    Ok(Segment { entries, links })
}

/// A segment whose payloads need a key.
#[derive(Debug)]
pub(crate) struct EncryptedSegment {
    /// A plain segment whose payloads are replaced by values that reveal nothing of them. It lets
    /// a new leader, which has no key, compare the archive with its log.
    pub(crate) outline: Bytes,
    /// The plain segment as an age file.
    pub(crate) file: Bytes,
}

impl EncryptedSegment {
    pub(crate) fn encode(&self, name: &SegmentName) -> Bytes {
        let capacity = self.outline.len() + self.file.len();
        let mut bytes = start_object(*SEGMENT_MAGIC, ENCRYPTED, name.cluster, name.last, capacity);
        bytes.put_u64_le(self.outline.len() as u64);
        bytes.put_slice(&self.outline);
        bytes.put_slice(&self.file);
        finish_object(bytes)
    }

    /// Verifies a segment's checksum. Returns `None` if it is not encrypted.
    pub(crate) fn decode(name: &SegmentName, bytes: &Bytes) -> Result<Option<Self>, FormatError> {
        if bytes.get(SEGMENT_MAGIC.len()) != Some(&ENCRYPTED) {
            return Ok(None);
        }
        let (_version, last, mut file) = open_object(*SEGMENT_MAGIC, name.cluster, bytes.clone())?;
        if last != name.last {
            return Err(FormatError::Renamed);
        }
        let len = file
            .try_get_u64_le()
            .ok()
            .filter(|len| *len <= file.len() as u64);
        let outline = file.split_to(len.ok_or(FormatError::Damaged)? as usize);
        Ok(Some(EncryptedSegment { outline, file }))
    }
}

fn read_link(body: &mut Bytes) -> Option<Link> {
    let flags = body.try_get_u8().ok()?;
    let hash = body.try_get_u64_le().ok()?;
    Some(Link {
        state_hash: (flags & 1 != 0).then_some(hash),
        is_verbatim: flags & 2 != 0,
    })
}

fn read_entry(body: &mut Bytes, index: LogIndex) -> Option<Entry> {
    let id = LogId {
        term: Term(body.try_get_u64_le().ok()?),
        leader: NodeId(body.try_get_u64_le().ok()?),
        index,
    };
    let time_us = body.try_get_u64_le().ok()?;
    let is_time_exact = body.try_get_u8().ok()? == 1;
    let len = body.try_get_u32_le().ok()? as usize;
    let payload = (len <= body.len()).then(|| body.split_to(len))?;
    Some(Entry {
        id,
        time_us,
        is_time_exact,
        payload,
    })
}

/// The only object that is overwritten. It states that the archive reached `point.index`, and that
/// no later entry was committed by `point.time_us`. That extends the archive of an idle cluster to
/// the present, and reveals the loss of the newest segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The cluster that wrote the head.
    pub cluster: ClusterId,
    /// The newest archived entry. The revision is exact.
    pub point: Point,
}

impl Head {
    /// Returns the name of the object.
    pub fn name(&self) -> ObjectName {
        ObjectName::Head(self.cluster)
    }

    /// Encodes the head.
    pub fn encode(&self) -> Bytes {
        finish_object(start_object(
            *HEAD_MAGIC,
            VERSION,
            self.cluster,
            self.point,
            0,
        ))
    }

    /// Verifies and decodes the head of `cluster`.
    pub fn decode(cluster: ClusterId, bytes: Bytes) -> Result<Head, FormatError> {
        let (version, point, body) = open_object(*HEAD_MAGIC, cluster, bytes)?;
        if version == VERSION && body.is_empty() {
            Ok(Head { cluster, point })
        } else {
            Err(FormatError::Damaged)
        }
    }
}

fn start_object(
    magic: [u8; 7],
    version: u8,
    cluster: ClusterId,
    point: Point,
    capacity: usize,
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64 + capacity);
    bytes.put_slice(&magic);
    bytes.put_u8(version);
    bytes.put_u64_le(cluster.0);
    bytes.put_u64_le(point.index.0);
    bytes.put_i64_le(point.revision.0);
    bytes.put_u64_le(point.time_us);
    bytes
}

fn finish_object(mut bytes: Vec<u8>) -> Bytes {
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.into()
}

/// Verifies an object, and returns its version, its point and the bytes up to the checksum.
fn open_object(
    magic: [u8; 7],
    cluster: ClusterId,
    mut bytes: Bytes,
) -> Result<(u8, Point, Bytes), FormatError> {
    const FIXED_BYTES: usize = 40;
    if !bytes.starts_with(&magic) && !magic.starts_with(&bytes) {
        return Err(FormatError::Foreign);
    }
    // Versions have an odd number of set bits, so a flipped bit reads as damage.
    let version = bytes.get(magic.len()).copied().unwrap_or(0);
    if version > CHAINED && version.count_ones() % 2 == 1 {
        return Err(FormatError::TooNew(version));
    }
    let (body, checksum) = bytes.split_last_chunk().ok_or(FormatError::Damaged)?;
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
    if !is_intact || ![VERSION, ENCRYPTED, CHAINED].contains(&version) || body.len() < FIXED_BYTES {
        return Err(FormatError::Damaged);
    }
    bytes.truncate(body.len());
    bytes.advance(magic.len() + 1);
    let found = ClusterId(bytes.get_u64_le());
    if found != cluster {
        return Err(FormatError::OtherCluster(found));
    }
    let point = Point {
        index: LogIndex(bytes.get_u64_le()),
        revision: Revision(bytes.get_i64_le()),
        time_us: bytes.get_u64_le(),
    };
    Ok((version, point, bytes))
}
