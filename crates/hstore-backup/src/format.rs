//! The objects of a backup archive: their names, log segments and the head marker.
//!
//! A name holds everything that the catalog needs, so one listing describes the whole archive.
//! Snapshots use the backup format of `hstore_storage::backup`. See `docs/formats.md`.
//!
//! Invariants:
//! - A segment holds consecutive, committed log entries of one cluster.
//! - No part of an object is returned unless its checksum and its name match its contents.
//! - Decoders never panic and never trust a length field.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use hstore_core::id::{ClusterId, LogId, LogIndex, NodeId, Revision, Term};

const SEGMENT_MAGIC: &[u8; 7] = b"hstrseg";
const HEAD_MAGIC: &[u8; 7] = b"hstrhed";
const VERSION: u8 = 1;

/// The version of an encrypted segment.
const ENCRYPTED: u8 = 2;

/// The version of a segment with [`Link`]s.
const CHAINED: u8 = 4;

/// The largest segment that is read. It fits the largest entry that the WAL accepts.
pub const SEGMENT_BYTES_MAX: u64 = 320 << 20;

/// A position in a cluster's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The last log entry that is included.
    pub index: LogIndex,
    /// The revision after that entry. For a segment, a lower bound is allowed.
    pub revision: Revision,
    /// A time at which the entry had been committed, in microseconds since the Unix epoch.
    pub time_us: u64,
}

/// The name of a snapshot object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// The cluster that wrote the snapshot.
    pub cluster: ClusterId,
    /// The state in the snapshot. The revision is exact.
    pub point: Point,
}

/// The name of a log segment object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The cluster that wrote the segment.
    pub cluster: ClusterId,
    /// The index of the first entry.
    pub first: LogIndex,
    /// The last entry.
    pub last: Point,
}

/// The name of an object, relative to the root of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ObjectName {
    /// A snapshot.
    Snapshot(SnapshotName),
    /// A log segment.
    Segment(SegmentName),
    /// The [`Head`] of a cluster.
    Head(ClusterId),
}

impl ObjectName {
    /// Parses a name. Returns `None` for an object that is not part of an archive.
    pub fn parse(text: &str) -> Option<ObjectName> {
        let (cluster, rest) = text.split_once('/')?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let name = match rest.split_once('/') {
            None => ObjectName::Head(cluster),
            Some(("snapshots", file)) => {
                let point = parse_point(file.strip_suffix(".snap")?)?;
                ObjectName::Snapshot(SnapshotName { cluster, point })
            }
            Some((_directory, file)) => {
                let (first, last) = file.strip_suffix(".log")?.split_once('-')?;
                let (first, last) = (parse_index(first)?, parse_point(last)?);
                if first > last.index {
                    return None;
                }
                ObjectName::Segment(SegmentName {
                    cluster,
                    first,
                    last,
                })
            }
        };
        // Only the canonical spelling counts, because objects are read and deleted by that name.
        (name.to_string() == text).then_some(name)
    }

    /// Returns the cluster that wrote the object.
    pub fn cluster(&self) -> ClusterId {
        match self {
            ObjectName::Snapshot(name) => name.cluster,
            ObjectName::Segment(name) => name.cluster,
            ObjectName::Head(cluster) => *cluster,
        }
    }
}

/// Returns the name of an empty object which shows that a second history has this cluster's ID.
pub(crate) fn divergence_marker(cluster: ClusterId) -> String {
    format!("{cluster}/diverged")
}

/// Parses an index that is small enough for its successor to be computed.
fn parse_index(text: &str) -> Option<LogIndex> {
    let index = text.parse().ok().filter(|index| *index < u64::MAX)?;
    Some(LogIndex(index))
}

fn parse_point(text: &str) -> Option<Point> {
    let (index, rest) = text.split_once("-r")?;
    let (revision, time_us) = rest.split_once("-t")?;
    Some(Point {
        index: parse_index(index)?,
        revision: Revision(revision.parse().ok()?),
        time_us: time_us.parse().ok()?,
    })
}

fn write_point(f: &mut fmt::Formatter<'_>, point: Point, extension: &str) -> fmt::Result {
    let (index, revision, time_us) = (point.index.0, point.revision, point.time_us);
    write!(f, "{index:020}-r{revision}-t{time_us}.{extension}")
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/snapshots/", self.cluster)?;
        write_point(f, self.point, "snap")
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/log/{:020}-", self.cluster, self.first.0)?;
        write_point(f, self.last, "log")
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ObjectName::Snapshot(name) => name.fmt(f),
            ObjectName::Segment(name) => name.fmt(f),
            ObjectName::Head(cluster) => write!(f, "{cluster}/head"),
        }
    }
}

/// The reason why an object cannot be decoded. The message continues a sentence about the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
    let (first, last) = (entries.first()?, entries.last()?);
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
    let (flags, hash) = (body.try_get_u8().ok()?, body.try_get_u64_le().ok()?);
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

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(0xc1);

    fn entries() -> Vec<Entry> {
        let entry = |index, payload: &'static [u8]| Entry {
            id: LogId {
                term: Term(2),
                leader: NodeId(3),
                index: LogIndex(index),
            },
            time_us: 0x100 + index,
            is_time_exact: index == 7,
            payload: Bytes::from_static(payload),
        };
        vec![entry(7, b"\x01\x00"), entry(8, b"abc")]
    }

    fn segment() -> (SegmentName, Bytes) {
        encode_segment(CLUSTER, Revision(5), &entries()).unwrap()
    }

    fn hex(bytes: &[u8]) -> String {
        let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        digits.concat()
    }

    #[test]
    fn version_1_encoding_is_stable() {
        let (name, bytes) = segment();
        let fixed = "01c100000000000000080000000000000005000000000000000801000000000000";
        let golden = [
            "68737472736567",
            fixed,
            "0700000000000000",
            "02000000000000000300000000000000070100000000000001020000000100",
            "0200000000000000030000000000000008010000000000000003000000616263",
            "6eb24247",
        ];
        assert_eq!(hex(&bytes), golden.concat());
        assert_eq!(decode_segment(&name, bytes), Ok(entries()));
        let head = Head {
            cluster: CLUSTER,
            point: name.last,
        };
        assert_eq!(
            hex(&head.encode()),
            ["68737472686564", fixed, "9e2bcc96"].concat()
        );
        assert_eq!(Head::decode(CLUSTER, head.encode()), Ok(head));
    }

    #[test]
    fn version_2_encoding_is_stable() {
        let (name, plain) = segment();
        let (outline, file) = (Bytes::from_static(b"ab"), Bytes::from_static(b"c"));
        let bytes = EncryptedSegment { outline, file }.encode(&name);
        let fixed = "02c100000000000000080000000000000005000000000000000801000000000000";
        let golden = ["68737472736567", fixed, "0200000000000000616263"].concat();
        assert_eq!(hex(&bytes[..bytes.len() - 4]), golden);
        let decoded = EncryptedSegment::decode(&name, &bytes).unwrap().unwrap();
        assert_eq!(
            (&decoded.outline[..], &decoded.file[..]),
            (&b"ab"[..], &b"c"[..])
        );
        assert!(EncryptedSegment::decode(&name, &bytes.slice(..bytes.len() - 1)).is_err());
        assert!(EncryptedSegment::decode(&name, &plain).unwrap().is_none());
        assert_eq!(decode_segment(&name, bytes), Err(FormatError::Encrypted));
    }

    #[test]
    fn version_4_encoding_is_stable() {
        let link = |(state_hash, is_verbatim)| Link {
            state_hash,
            is_verbatim,
        };
        let links = [(Some(0xa1), false), (None, true), (Some(0xa3), true)].map(link);
        let encode = |links| encode_chained(CLUSTER, Revision(5), &entries(), links).unwrap();
        let ((name, bytes), (_name, plain)) = (encode(&links), segment());
        let golden = [
            "6873747273656704",
            &hex(&plain[8..plain.len() - 4]),
            "01a10000000000000002000000000000000003a300000000000000",
        ];
        assert_eq!(hex(&bytes[..bytes.len() - 4]), golden.concat());
        let decoded = decode_chained(&name, bytes).unwrap();
        assert_eq!(decoded.entries, entries());
        assert_eq!([6, 7, 8].map(|it| decoded.link(LogIndex(it))), links);
        let short = decode_chained(&name, encode(&links[1..]).1);
        assert_eq!(short, Err(FormatError::Damaged));
    }

    #[test]
    fn only_canonical_names_are_parsed() {
        let (name, _bytes) = segment();
        let log = "00000000000000c1/log/00000000000000000007-00000000000000000008-r5-t264.log";
        let snapshot = "00000000000000c1/snapshots/00000000000000000008-r5-t264.snap";
        let (cluster, point) = (CLUSTER, name.last);
        for (text, name) in [
            (log, ObjectName::Segment(name)),
            (
                snapshot,
                ObjectName::Snapshot(SnapshotName { cluster, point }),
            ),
            ("00000000000000c1/head", ObjectName::Head(CLUSTER)),
        ] {
            assert_eq!(ObjectName::parse(text), Some(name));
            assert_eq!(ObjectName::parse(&format!("{text}#1")), None);
            assert_eq!(ObjectName::parse(&text[1..]), None);
        }
        assert_eq!(ObjectName::parse(&log.replace("07-", "09-")), None);
        assert_eq!(ObjectName::parse(&log.replace("log/", "old/")), None);
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        let (name, bytes) = segment();
        for offset in 0..bytes.len() {
            let truncated = decode_segment(&name, bytes.slice(..offset));
            assert_eq!(truncated, Err(FormatError::Damaged), "length {offset}");
            for bit in 0..8 {
                let mut flipped = bytes.to_vec();
                flipped[offset] ^= 1 << bit;
                let expected = match offset {
                    0..7 => FormatError::Foreign,
                    _ => FormatError::Damaged,
                };
                assert_eq!(decode_segment(&name, flipped.into()), Err(expected));
            }
        }
    }

    #[test]
    fn intact_segment_is_rejected_under_another_name_or_version() {
        let (name, bytes) = segment();
        let (cluster, first) = (ClusterId(9), LogIndex(6));
        let foreign = decode_segment(&SegmentName { cluster, ..name }, bytes.clone());
        assert_eq!(foreign, Err(FormatError::OtherCluster(CLUSTER)));
        let renamed = decode_segment(&SegmentName { first, ..name }, bytes.clone());
        assert_eq!(renamed, Err(FormatError::Renamed));
        let mut newer = bytes.to_vec();
        newer[7] = 7;
        let newer = decode_segment(&name, newer.into());
        assert_eq!(newer, Err(FormatError::TooNew(7)));
    }

    #[test]
    fn entries_with_a_gap_are_not_encoded() {
        let mut entries = entries();
        entries[1].id.index = LogIndex(9);
        assert_eq!(encode_segment(CLUSTER, Revision(5), &entries), None);
    }
}
