//! Chooses the snapshot from which a point in an archive is restored.
//!
//! Invariant: a point that the archive does not cover is an error, never rounded to a nearby one.

use std::fmt::{self, Write as _};

use hstore_core::clock_history::STEP_MIN_MS;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::{ClusterId, Revision};

use super::timestamp;
use crate::catalog::{Catalog, Object, Range};
use crate::format::{Point, SnapshotName};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest state.
    Latest,
    /// The last state with this revision: everything before the write that created the next one.
    Revision(Revision),
    /// The state at this time, in microseconds since the Unix epoch.
    Time(u64),
}

impl RestorePoint {
    /// Returns whether the log after `point` can lead to this state.
    pub(super) fn is_at_or_after(self, point: Point) -> bool {
        match self {
            RestorePoint::Latest => true,
            RestorePoint::Revision(revision) => point.revision <= revision,
            RestorePoint::Time(time_us) => point.time_us <= time_us,
        }
    }

    fn is_in(self, range: &Range, catalog: &Catalog) -> bool {
        let reaches = match self {
            RestorePoint::Latest => {
                let newest_gap = catalog.gaps().pop();
                newest_gap.is_none_or(|gap| gap.last <= range.last.index)
            }
            RestorePoint::Revision(revision) => revision <= range.last.revision,
            RestorePoint::Time(time_us) => {
                // After a wrong clock, the ends of the range need not have the extreme dates.
                let times_us = || {
                    let segments = catalog
                        .segments_after(range.first.index)
                        .map(|it| it.name.last);
                    segments
                        .chain([range.first, range.last])
                        .map(|it| it.time_us)
                };
                return times_us().any(|us| us <= time_us) && times_us().any(|us| us >= time_us);
            }
        };
        reaches && self.is_at_or_after(range.first)
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Latest => f.write_str("the latest state"),
            RestorePoint::Revision(revision) => write!(f, "revision {revision}"),
            RestorePoint::Time(time_us) => f.write_str(&timestamp::format(*time_us)),
        }
    }
}

/// A point together with the objects that lead to it.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    pub(super) point: RestorePoint,
    pub(super) catalog: &'a Catalog,
    pub(super) snapshot: Object<SnapshotName>,
}

impl<'a> Plan<'a> {
    /// Finds `point` in the only cluster that has it, or in `cluster`. `source` names the archive
    /// in errors.
    pub fn new(
        source: &dyn fmt::Display,
        catalogs: &'a [Catalog],
        cluster: Option<ClusterId>,
        point: RestorePoint,
    ) -> Result<Plan<'a>, CodedError> {
        // The latest state is that of the last successor.
        let is_outdated = |catalog: &Catalog| {
            point == RestorePoint::Latest && catalogs.iter().any(|it| it.has_replaced(catalog))
        };
        let is_selected = |catalog: &&Catalog| match cluster {
            Some(id) => id == catalog.cluster(),
            None => !is_outdated(catalog),
        };
        let selected = || catalogs.iter().filter(is_selected);
        let plans: Vec<_> = selected()
            .filter_map(|it| Plan::within(it, point))
            .collect();
        // A cluster whose newest entries are lost still has a latest state of its own.
        let candidates = match point {
            RestorePoint::Latest => selected().filter(|it| !it.snapshots().is_empty()).count(),
            RestorePoint::Revision(_) | RestorePoint::Time(_) => plans.len(),
        };
        let original_of = |copy: &Catalog| {
            let is_replaced = |it: &Catalog| catalogs.iter().any(|other| other.has_replaced(it));
            catalogs
                .iter()
                .find(|it| copy.descends_from(it) && !is_replaced(it))
        };
        let (error, remedy) = match (&plans[..], cluster) {
            _ if candidates > 1 => (
                coded_error!(
                    SeveralClusters,
                    "several clusters in {source} cover {point}"
                ),
                "choose one with --source-cluster ID",
            ),
            ([plan], None) if original_of(plan.catalog).is_some() => (
                coded_error!(
                    SeveralClusters,
                    "only cluster {} in {source} has {point}, and it may be a copy that ran beside the original",
                    plan.catalog.cluster()
                ),
                "choose a cluster with --source-cluster ID",
            ),
            ([plan], _) => return Ok(*plan),
            (_, Some(id)) if selected().next().is_none() => (
                coded_error!(InvalidArgument, "{source} has no backup of cluster {id}"),
                "choose another --source-cluster",
            ),
            _ if point == RestorePoint::Latest => (
                coded_error!(DataCorrupt, "{source} lacks objects that {point} needs"),
                "put the objects back, or choose an earlier point with --to-revision or --to-time",
            ),
            _ => return Err(not_covered(source, catalogs, point)),
        };
        Err(error.hint(remedy.to_owned() + &describe_ranges(catalogs)))
    }

    /// Returns the backup that the plan reads.
    pub fn catalog(&self) -> &'a Catalog {
        self.catalog
    }

    fn within(catalog: &'a Catalog, point: RestorePoint) -> Option<Plan<'a>> {
        let mut ranges = catalog.ranges().into_iter();
        let range = ranges.rfind(|range| point.is_in(range, catalog))?;
        // For a time, this is only a guess, because log order decides.
        let snapshot = *catalog.snapshots().iter().rfind(|snapshot| {
            let start = snapshot.name.point;
            start == range.first || start.index <= range.last.index && point.is_at_or_after(start)
        })?;
        Some(Plan {
            point,
            catalog,
            snapshot,
        })
    }
}

pub(super) fn not_covered(
    source: &dyn fmt::Display,
    catalogs: &[Catalog],
    point: RestorePoint,
) -> CodedError {
    let remedy = "choose a point in an available range, or omit it for the latest state";
    coded_error!(InvalidArgument, "{source} does not cover {point}")
        .hint(remedy.to_owned() + &describe_ranges(catalogs))
}

fn describe_ranges(catalogs: &[Catalog]) -> String {
    let mut text = String::new();
    for catalog in catalogs {
        for Range { first, last } in catalog.ranges() {
            write!(
                text,
                "\navailable: revisions {} to {}, {} to {}, cluster {}",
                first.revision,
                last.revision,
                timestamp::format(first.time_us),
                timestamp::format(last.time_us),
                catalog.cluster()
            )
            .expect("writing to a string cannot fail");
            let ends = catalog.segments_after(first.index).map(|it| it.name.last);
            let ends = ends.take_while(|it| it.index <= last.index);
            if let Some(time_us) = ends.map(|it| it.time_us).max()
                && time_us > last.time_us.saturating_add(STEP_MIN_MS * 1000)
            {
                text += ", with dates from a wrong clock up to ";
                text += &timestamp::format(time_us);
            }
        }
    }
    if text.is_empty() {
        text.push_str("\navailable: nothing, because no snapshot is complete");
    }
    text
}

#[cfg(test)]
mod tests {
    use hstore_core::error::ErrorCode;

    use super::*;
    use crate::format::ObjectName;

    /// Builds catalogs from `(cluster, first index of a segment, index)`. An entry's revision is
    /// its index, and its time is ten times that.
    fn catalogs(objects: &[(u64, Option<u64>, u64)]) -> Vec<Catalog> {
        let name = |&(cluster, first, index): &(u64, Option<u64>, u64)| {
            let cluster = ClusterId(cluster);
            let point = format!("{index:020}-r{index}-t{index}0");
            let text = match first {
                Some(first) => format!("{cluster}/log/{first:020}-{point}.log"),
                None => format!("{cluster}/snapshots/{point}.snap"),
            };
            (ObjectName::parse(&text).expect("the name is valid"), 1)
        };
        let catalogs = Catalog::by_cluster(objects.iter().map(name));
        catalogs.into_values().collect()
    }

    fn base(catalogs: &[Catalog], id: Option<u64>, point: RestorePoint) -> Result<u64, ErrorCode> {
        let plan = Plan::new(&"archive", catalogs, id.map(ClusterId), point);
        let plan = plan.map_err(|error| error.code)?;
        Ok(plan.snapshot.name.point.index.0)
    }

    fn revision(revision: i64) -> RestorePoint {
        RestorePoint::Revision(Revision(revision))
    }

    #[test]
    fn newest_usable_snapshot_is_chosen_and_gaps_are_rejected() {
        let catalogs = catalogs(&[
            (1, None, 5),
            (1, Some(6), 12),
            (1, None, 10),
            (1, Some(15), 25),
            (1, None, 20),
        ]);
        let outside = Err(ErrorCode::InvalidArgument);
        for (index, expected) in [
            (4, outside),
            (5, Ok(5)),
            (9, Ok(5)),
            (12, Ok(10)),
            (13, outside),
            (19, outside),
            (25, Ok(20)),
            (26, outside),
        ] {
            assert_eq!(base(&catalogs, None, revision(index)), expected, "{index}");
            let time = RestorePoint::Time(index.unsigned_abs() * 10);
            assert_eq!(base(&catalogs, None, time), expected, "{index}");
        }
        assert_eq!(base(&catalogs, None, RestorePoint::Latest), Ok(20));
    }

    #[test]
    fn listed_range_includes_the_dates_of_a_wrong_clock() {
        let mut objects = vec![format!("{}/snapshots/{:020}-r5-t50.snap", ClusterId(1), 5)];
        for (index, time_us, has_wrong_dates) in [(6, 9_000_000, false), (7, 70, true)] {
            let point = format!("{index:020}-{index:020}-r{index}-t{time_us}");
            objects.push(format!("{}/log/{point}.log", ClusterId(1)));
            let names = objects.iter().map(|it| (ObjectName::parse(it).unwrap(), 1));
            let catalogs: Vec<_> = Catalog::by_cluster(names).into_values().collect();
            let text = describe_ranges(&catalogs);
            assert_eq!(text.contains("wrong clock"), has_wrong_dates, "{text}");
        }
    }

    #[test]
    fn latest_state_behind_a_gap_is_an_error() {
        let catalogs = catalogs(&[(1, None, 5), (1, Some(7), 9)]);
        let latest = base(&catalogs, None, RestorePoint::Latest);
        assert_eq!(latest, Err(ErrorCode::DataCorrupt));
    }

    #[test]
    fn cluster_must_be_chosen_only_if_several_have_the_point() {
        let catalogs = catalogs(&[(1, None, 5), (1, Some(6), 12), (2, None, 12)]);
        assert_eq!(base(&catalogs, None, revision(11)), Ok(5));
        for point in [revision(12), RestorePoint::Latest] {
            assert_eq!(
                base(&catalogs, None, point),
                Err(ErrorCode::SeveralClusters)
            );
            assert_eq!(base(&catalogs, Some(1), point), Ok(5));
            assert_eq!(base(&catalogs, Some(2), point), Ok(12));
            assert_eq!(
                base(&catalogs, Some(3), point),
                Err(ErrorCode::InvalidArgument)
            );
        }
    }
}
