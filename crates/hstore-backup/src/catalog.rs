//! The contents of one cluster's archive, derived from the names of its objects.
//!
//! Two leaders may archive the same entries, so segments can overlap. Any sequence of segments
//! that covers an interval of the log yields the same entries, unless a copy of the cluster wrote
//! some of them. Names do not show that.
//!
//! Invariants:
//! - Snapshots and segments are sorted by index.
//! - Every point in a [`Range`] is reachable from a snapshot through consecutive entries.

use std::collections::BTreeMap;

use hstore_core::id::{ClusterId, LogIndex};

use crate::format::{ObjectName, Point, SegmentName, SnapshotName};
use crate::lineage::Ancestor;

/// An object with its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object<Name> {
    /// The name of the object.
    pub name: Name,
    /// The size in bytes.
    pub bytes: u64,
}

/// An interval of history in which every point can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The oldest snapshot.
    pub first: Point,
    /// The newest entry.
    pub last: Point,
}

/// Consecutive log entries that no segment holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first missing entry.
    pub first: LogIndex,
    /// The last missing entry.
    pub last: LogIndex,
}

/// The objects of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    cluster: ClusterId,
    snapshots: Vec<Object<SnapshotName>>,
    segments: Vec<Object<SegmentName>>,
    has_head: bool,
    head: Option<Point>,
    /// The clusters from which this one was recovered or restored.
    pub(crate) ancestors: Vec<Ancestor>,
}

impl Catalog {
    /// Creates a catalog for each cluster from object names and sizes, in any order.
    pub fn by_cluster(
        objects: impl IntoIterator<Item = (ObjectName, u64)>,
    ) -> BTreeMap<ClusterId, Catalog> {
        let mut catalogs = BTreeMap::new();
        for (name, bytes) in objects {
            let catalog = catalogs.entry(name.cluster());
            let catalog = catalog.or_insert_with(|| Catalog::empty(name.cluster()));
            match name {
                ObjectName::Snapshot(name) => catalog.snapshots.push(Object { name, bytes }),
                ObjectName::Segment(name) => catalog.segments.push(Object { name, bytes }),
                ObjectName::Head(_) => catalog.has_head = true,
            }
        }
        for catalog in catalogs.values_mut() {
            catalog.snapshots.sort_unstable();
            catalog.segments.sort_unstable();
        }
        catalogs
    }

    /// Creates the catalog of one cluster, and ignores the objects of others.
    pub fn new(
        cluster: ClusterId,
        objects: impl IntoIterator<Item = (ObjectName, u64)>,
    ) -> Catalog {
        let own = Catalog::by_cluster(objects).remove(&cluster);
        own.unwrap_or_else(|| Catalog::empty(cluster))
    }

    fn empty(cluster: ClusterId) -> Catalog {
        Catalog {
            cluster,
            snapshots: Vec::new(),
            segments: Vec::new(),
            has_head: false,
            head: None,
            ancestors: Vec::new(),
        }
    }

    /// Returns the cluster that wrote the objects.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the snapshots, oldest first.
    pub fn snapshots(&self) -> &[Object<SnapshotName>] {
        &self.snapshots
    }

    /// Returns the segments, ordered by their first entry.
    pub fn segments(&self) -> &[Object<SegmentName>] {
        &self.segments
    }

    /// Returns whether the listing contained a head.
    pub fn has_head(&self) -> bool {
        self.has_head
    }

    /// Adds the contents of the head. It must have been read before the objects were listed, or it
    /// may refer to a segment that the listing lacks.
    pub fn set_head(&mut self, head: Point) {
        self.head = Some(head);
    }

    pub(crate) fn head(&self) -> Option<Point> {
        self.head
    }

    /// Returns whether this cluster can be restored, and descends from that of `other`, which has
    /// not run since.
    pub(crate) fn has_replaced(&self, other: &Catalog) -> bool {
        let is_unchanged = self
            .ancestors
            .contains(&Ancestor::new(other.cluster, other.head));
        is_unchanged && other.head.is_some() && !self.snapshots.is_empty()
    }

    /// Returns whether this cluster descends from that of `other`.
    pub fn descends_from(&self, other: &Catalog) -> bool {
        self.ancestors.iter().any(|it| it.cluster == other.cluster)
    }

    /// Returns the total size of the snapshots and segments.
    pub fn bytes(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(|object| object.bytes);
        let segments = self.segments.iter().map(|object| object.bytes);
        snapshots.chain(segments).sum()
    }

    /// Returns the restorable ranges, oldest first. Archiving resumes after the last one.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for snapshot in &self.snapshots {
            let point = snapshot.name.point;
            match ranges.last_mut() {
                // Later entries may have been committed while the snapshot was written.
                Some(range) if point.index <= range.last.index => {
                    range.last.revision = range.last.revision.max(point.revision);
                }
                _ => {
                    let first = point;
                    let last = point;
                    let mut range = Range { first, last };
                    for segment in self.segments_after(point.index) {
                        range.extend(segment.name.last);
                    }
                    ranges.push(range);
                }
            }
        }
        if let (Some(range), Some(head)) = (ranges.last_mut(), self.head)
            && head.index <= range.last.index
        {
            range.extend(head);
        }
        ranges
    }

    /// Returns segments that hold the entries after `index`, in order, up to the first gap. Each
    /// one adds at least one entry, but may repeat earlier ones.
    pub fn segments_after(&self, index: LogIndex) -> impl Iterator<Item = &Object<SegmentName>> {
        let mut next = index.0 + 1;
        self.segments
            .iter()
            .map_while(move |segment| {
                let SegmentName { first, last, .. } = segment.name;
                if first.0 > next {
                    return None;
                }
                let is_useful = last.index.0 >= next;
                next = next.max(last.index.0 + 1);
                Some(is_useful.then_some(segment))
            })
            .flatten()
    }

    /// Returns those segments that end at or after `index` and share an entry with another such
    /// segment, in order.
    pub(crate) fn overlapping(&self, index: LogIndex) -> Vec<Object<SegmentName>> {
        let segments = self.segments.iter();
        let mut segments = segments.filter(|it| it.name.last.index >= index).peekable();
        let mut overlapping = Vec::new();
        let mut end = None;
        while let Some(segment) = segments.next() {
            let first = segment.name.first;
            let last = segment.name.last.index;
            if Some(first) <= end || segments.peek().is_some_and(|it| it.name.first <= last) {
                overlapping.push(*segment);
            }
            end = end.max(Some(last));
        }
        overlapping
    }

    /// Returns the segment that ends last.
    pub(crate) fn last_segment(&self) -> Option<Object<SegmentName>> {
        self.segments.iter().copied().max_by_key(|it| it.name.last)
    }

    /// Returns the entries that are missing between the oldest snapshot and the newest object.
    pub fn gaps(&self) -> Vec<Gap> {
        let Some(oldest) = self.snapshots.first() else {
            return Vec::new();
        };
        let mut gaps = Vec::new();
        let mut next = oldest.name.point.index.0 + 1;
        let mut add = |first: u64, last: u64| {
            if first <= last {
                let first = LogIndex(first);
                let last = LogIndex(last);
                gaps.push(Gap { first, last });
            }
        };
        for segment in &self.segments {
            add(next, segment.name.first.0.saturating_sub(1));
            next = next.max(segment.name.last.index.0 + 1);
        }
        // A snapshot beyond the head is no sign of a loss: the log has not caught up with it yet.
        let newest = self.snapshots.last().unwrap_or(oldest).name.point;
        add(next, self.head.unwrap_or(newest).index.0);
        gaps
    }

    /// Returns the objects that are not needed to restore `time_us` or any later point. Deleting
    /// them in this order never creates a gap. The newest snapshot is always kept.
    pub fn expired(&self, time_us: u64) -> Vec<ObjectName> {
        self.superseded_by(count_old(&self.snapshots, time_us, u64::MAX))
    }

    /// Like `expired`, for the points from the last of the first `old` snapshots on.
    pub(crate) fn superseded_by(&self, old: usize) -> Vec<ObjectName> {
        let Some((base, snapshots)) = self.snapshots[..old].split_last() else {
            return Vec::new();
        };
        let snapshots = snapshots.iter().map(|it| ObjectName::Snapshot(it.name));
        let segments = self.segments.iter().map(|segment| segment.name);
        let segments = segments.filter(|name| name.last.index <= base.name.point.index);
        snapshots.chain(segments.map(ObjectName::Segment)).collect()
    }
}

/// Returns how many of the first `snapshots` were taken by `time_us`. A date after `future_us` is
/// wrong, so only a later snapshot shows the age of that one.
pub(crate) fn count_old(snapshots: &[Object<SnapshotName>], time_us: u64, future_us: u64) -> usize {
    let times = snapshots.iter().map(|it| it.name.point.time_us).zip(1..);
    let credible = times.filter(|(us, _)| *us <= future_us);
    // Clocks can disagree, so stop at the first snapshot that is too new.
    let old = credible.take_while(|(us, _)| *us <= time_us);
    old.last().map_or(0, |(_, count)| count)
}

impl Range {
    fn extend(&mut self, point: Point) {
        // Log order decides, because a wrong clock may have dated an earlier object later.
        let is_newest = point.index >= self.last.index;
        self.last = Point {
            index: self.last.index.max(point.index),
            revision: self.last.revision.max(point.revision),
            time_us: if is_newest {
                point.time_us
            } else {
                self.last.time_us
            },
        };
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::id::Revision;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(1);

    fn point(index: u64) -> Point {
        Point {
            index: LogIndex(index),
            revision: Revision(index as i64 * 2),
            time_us: index * 10,
        }
    }

    fn snapshot(index: u64) -> ObjectName {
        let cluster = CLUSTER;
        let point = point(index);
        ObjectName::Snapshot(SnapshotName { cluster, point })
    }

    fn segment(first: u64, last: u64) -> ObjectName {
        ObjectName::Segment(SegmentName {
            cluster: CLUSTER,
            first: LogIndex(first),
            last: point(last),
        })
    }

    fn catalog(names: &[ObjectName]) -> Catalog {
        Catalog::new(CLUSTER, names.iter().rev().map(|name| (*name, 1)))
    }

    fn ranges(catalog: &Catalog) -> Vec<(u64, u64)> {
        let ranges = catalog.ranges().into_iter();
        ranges
            .map(|it| (it.first.index.0, it.last.index.0))
            .collect()
    }

    fn gaps(catalog: &Catalog) -> Vec<(u64, u64)> {
        let gaps = catalog.gaps().into_iter();
        gaps.map(|gap| (gap.first.0, gap.last.0)).collect()
    }

    #[test]
    fn overlapping_segments_form_one_range() {
        let catalog = catalog(&[
            segment(1, 2),
            snapshot(5),
            segment(4, 9),
            segment(6, 7),
            snapshot(8),
            segment(8, 12),
            segment(13, 13),
        ]);
        assert_eq!((ranges(&catalog), gaps(&catalog)), (vec![(5, 13)], vec![]));
        let chain = catalog.segments_after(LogIndex(5));
        let firsts: Vec<u64> = chain.map(|segment| segment.name.first.0).collect();
        assert_eq!(firsts, [4, 8, 13]);
    }

    #[test]
    fn gap_ends_a_range_until_the_next_snapshot() {
        let catalog = catalog(&[
            snapshot(5),
            segment(6, 9),
            segment(11, 20),
            snapshot(15),
            snapshot(30),
        ]);
        assert_eq!(ranges(&catalog), [(5, 9), (15, 20), (30, 30)]);
        assert_eq!(gaps(&catalog), [(10, 10), (21, 30)]);
    }

    #[test]
    fn head_extends_an_idle_archive_and_reveals_lost_segments() {
        let mut catalog = catalog(&[snapshot(5), segment(6, 9)]);
        let time_us = 5000;
        catalog.set_head(Point {
            time_us,
            ..point(9)
        });
        assert_eq!(catalog.ranges()[0].last.time_us, time_us);
        catalog.set_head(point(12));
        assert_eq!(catalog.ranges()[0].last, point(9));
        assert_eq!(gaps(&catalog), [(10, 12)]);
    }

    #[test]
    fn only_a_later_old_snapshot_makes_one_from_the_future_old() {
        for (times, expected) in [
            ([10, 999, 20], 3),
            ([10, 999, 60], 1),
            ([999, 999, 999], 0),
            // The last one may come from a slow clock.
            ([10, 60, 20], 1),
        ] {
            let mut snapshots = catalog(&[1, 2, 3].map(snapshot)).snapshots;
            for (snapshot, time_us) in snapshots.iter_mut().zip(times) {
                snapshot.name.point.time_us = time_us;
            }
            assert_eq!(count_old(&snapshots, 50, 100), expected, "{times:?}");
        }
    }

    #[test]
    fn retention_keeps_the_snapshot_before_the_cutoff() {
        let catalog = catalog(&[
            snapshot(5),
            segment(6, 9),
            segment(10, 12),
            snapshot(11),
            snapshot(20),
        ]);
        assert_eq!(catalog.expired(40), []);
        assert_eq!(catalog.expired(109), []);
        assert_eq!(catalog.expired(150), [snapshot(5), segment(6, 9)]);
        assert!(!catalog.expired(u64::MAX).contains(&snapshot(20)));
    }
}
