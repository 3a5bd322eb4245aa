//! The names of an archive's objects.
//!
//! A name holds everything that the catalog needs, so one listing describes the whole archive.

use std::fmt;

use hstore_core::id::{ClusterId, LogIndex, Revision};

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
pub enum ObjectName {
    /// A snapshot.
    Snapshot(SnapshotName),
    /// A log segment.
    Segment(SegmentName),
    /// The [`Head`](super::Head) of a cluster.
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
                let first = parse_index(first)?;
                let last = parse_point(last)?;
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

/// Returns the name of an object with the recipients of the newest snapshot, if it has any.
pub(crate) fn recipients_marker(cluster: ClusterId) -> String {
    format!("{cluster}/recipients")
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
    let index = point.index.0;
    let revision = point.revision;
    let time_us = point.time_us;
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
