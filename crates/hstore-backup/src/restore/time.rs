//! Finds the last log entry that was committed by a time (ADR 0041).
//!
//! Log order decides. A step of the clock shows as a change in the difference between an entry's
//! time and its lease time, in the archives of every release. Only the segments that locate such
//! changes are read, and those in which the names pass the time.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use futures::StreamExt as _;
use hstore_core::clock_history::{Candidates, ClockHistory, LogEnd, STEP_MIN_MS, TimeQuery};
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LeaseTime, LogIndex, Term};
use hstore_core::stamp::{TimeStatus, WallTime};
use hstore_node::entry_times;

use super::Archive;
use crate::catalog::{Catalog, Object};
use crate::format::{Entry, SegmentName};

/// Release 0.4.0 dated an entry by its arrival at a follower, up to this long after its logged time.
const DELAY_US_MAX: u64 = 200_000;

/// A time that the archive gives for a log entry, and for any unlisted ones before it.
#[derive(Clone, Copy)]
struct Mark {
    index: LogIndex,
    time_us: u64,
    /// False if the time is only an upper bound.
    is_exact: bool,
    /// Present for a batch that was read.
    batch: Option<BatchTimes>,
}

#[derive(Clone, Copy)]
struct BatchTimes {
    term: Term,
    lease: LeaseTime,
    status: Option<TimeStatus>,
}

impl Mark {
    fn of_entry(entry: &Entry) -> Mark {
        let (logged, lease) = entry_times(&entry.payload);
        let latest_us = logged.map(|it| it.ms.saturating_mul(1000).saturating_add(999));
        let is_delayed = |us: &u64| (*us..us.saturating_add(DELAY_US_MAX)).contains(&entry.time_us);
        Mark {
            index: entry.id.index,
            time_us: latest_us.filter(is_delayed).unwrap_or(entry.time_us),
            is_exact: entry.is_time_exact,
            batch: lease.map(|lease| BatchTimes {
                term: entry.id.term,
                lease,
                status: logged.and_then(|it| it.status),
            }),
        }
    }

    fn of_name(index: LogIndex, time_us: u64, is_exact: bool) -> Mark {
        Mark {
            index,
            time_us,
            is_exact,
            batch: None,
        }
    }

    /// Returns the time minus the lease time, if the time is reliable.
    fn offset_ms(&self) -> Option<i64> {
        let batch = self.batch?;
        let is_agreed = self.is_exact && batch.status != Some(TimeStatus::Uncertain);
        is_agreed.then(|| {
            (self.time_us / 1000)
                .wrapping_sub(batch.lease.0)
                .cast_signed()
        })
    }
}

/// Returns the first and the last entry that may have been the newest at `time_us`. An index before
/// the first snapshot stands for any state that the archive lacks. Returns `None` if the archive
/// ends earlier.
pub(super) async fn locate(
    archive: &Archive,
    catalog: &Catalog,
    time_us: u64,
) -> Result<Option<[LogIndex; 2]>, CodedError> {
    let mut end = LogIndex(0);
    let mut segments = catalog.segments().to_vec();
    segments.retain(|it| {
        let is_useful = it.name.last.index > end;
        end = end.max(it.name.last.index);
        is_useful
    });
    let mut read = BTreeMap::new();
    let mut wanted = around(&segments, time_us);
    let (marks, first, last) = loop {
        read_near_steps(archive, &segments, wanted, &mut read).await?;
        let marks = merge(catalog, &segments, read.clone());
        let Candidates { first, mut last } = select(&marks, time_us);
        // The entries after the candidates may be older than their upper bounds.
        while marks.get(last as usize).is_some_and(|it| !it.is_exact) {
            last += 1;
        }
        // A name dates only the last entry, so all others of an unread segment would be candidates.
        let next = marks.get(last as usize).map(|it| it.index);
        let position = segments
            .iter()
            .position(|it| Some(it.name.last.index) == next);
        match position.filter(|it| !read.contains_key(it)) {
            Some(position) => wanted = BTreeSet::from([position]),
            None => break (marks, first, last),
        }
    };
    let ends_us = [
        marks.last().map(|it| it.time_us),
        catalog.head().map(|it| it.time_us),
    ];
    if first as usize == marks.len() && ends_us.iter().all(|it| *it < Some(time_us)) {
        return Ok(None);
    }
    // Position 1 is the first mark. The entries between two marks belong to the later one.
    let index_at = |position: i64| marks.get((position as usize).checked_sub(1)?);
    let first_index = index_at(first).map_or(LogIndex(0), |it| it.index);
    let before_next = marks
        .get(last as usize)
        .map(|it| LogIndex(it.index.0.saturating_sub(1)));
    let last_index = before_next
        .filter(|_| last > 0)
        .or(index_at(last).map(|it| it.index));
    Ok(Some([first_index, last_index.unwrap_or(LogIndex(0))]))
}

/// Returns the positions of the outer segments, and of those at which the names pass `time_us`.
fn around(segments: &[Object<SegmentName>], time_us: u64) -> BTreeSet<usize> {
    let is_reached = |position: usize| segments[position].name.last.time_us <= time_us;
    let passes = (1..segments.len()).filter(|it| is_reached(it - 1) != is_reached(*it));
    let ends = segments.len().checked_sub(1).map(|last| [0, last]);
    passes
        .map(|it| [it - 1, it])
        .chain(ends)
        .flatten()
        .collect()
}

/// Adds the marks of the `wanted` segments to `read`, by their positions, and then those that locate
/// a step between them.
async fn read_near_steps(
    archive: &Archive,
    segments: &[Object<SegmentName>],
    mut wanted: BTreeSet<usize>,
    read: &mut BTreeMap<usize, Vec<Mark>>,
) -> Result<(), CodedError> {
    while !wanted.is_empty() {
        let objects: Vec<_> = wanted.iter().map(|position| segments[*position]).collect();
        let mut results = std::pin::pin!(archive.read_segments(objects.into_iter()));
        for &position in &wanted {
            let marks = match results.next().await.map(|(_object, result)| result) {
                Some(Ok(segment)) => segment.entries.iter().map(Mark::of_entry).collect(),
                // The replay reports an unusable segment if it needs that one.
                Some(Err(error)) if !is_unusable(&error) => return Err(error),
                _ => Vec::new(),
            };
            read.insert(position, marks);
        }
        let neighbors = read.iter().zip(read.iter().skip(1));
        let unexplained = neighbors.filter(|(a, b)| b.0 - a.0 > 1 && !is_continuous(a.1, b.1));
        wanted = unexplained.map(|(a, b)| a.0.midpoint(*b.0)).collect();
    }
    Ok(())
}

fn is_unusable(error: &CodedError) -> bool {
    use ErrorCode::{ClusterMismatch, DataCorrupt, FileUnusable, FormatTooNew};
    matches!(
        error.code,
        ClusterMismatch | DataCorrupt | FileUnusable | FormatTooNew
    )
}

/// Returns whether the clock has advanced like the lease clock from one segment to a later one.
fn is_continuous(earlier: &[Mark], later: &[Mark]) -> bool {
    let is_batch = |it: &&Mark| it.batch.is_some();
    let before = earlier.iter().rfind(is_batch).and_then(Mark::offset_ms);
    let after = later.iter().find(is_batch).and_then(Mark::offset_ms);
    before
        .zip(after)
        .is_some_and(|(a, b)| a.abs_diff(b) <= STEP_MIN_MS)
}

/// Lists the marks in log order. Another leader may have recorded a different time for an entry that
/// is repeated, so the first one counts.
fn merge(
    catalog: &Catalog,
    segments: &[Object<SegmentName>],
    mut read: BTreeMap<usize, Vec<Mark>>,
) -> Vec<Mark> {
    let mut marks: BTreeMap<LogIndex, Mark> = BTreeMap::new();
    for (position, Object { name, .. }) in segments.iter().enumerate() {
        let end = marks.last_key_value().map(|(index, _)| *index);
        let entries = read.remove(&position);
        let is_exact = entries.is_none();
        let by_name = Mark::of_name(name.last.index, name.last.time_us, is_exact);
        let mut entries = entries.unwrap_or_default();
        entries.retain(|it| Some(it.index) > end);
        // An entry without data has no time of its own that would matter.
        let mut previous = marks.last_key_value().map(|(_, it)| it.time_us);
        for mark in &mut entries {
            if let (None, Some(time_us)) = (mark.batch, previous) {
                mark.time_us = time_us;
                mark.is_exact = true;
            }
            previous = Some(mark.time_us);
        }
        if entries.is_empty() {
            entries.push(by_name);
        }
        if end.is_some_and(|end| end.0 + 1 < name.first.0) {
            // The entries in a gap were committed at some time before the next batch.
            let next_batch = entries.iter().find(|it| it.batch.is_some());
            let time_us = next_batch.unwrap_or(&by_name).time_us;
            for mark in entries.iter_mut().take_while(|it| it.batch.is_none()) {
                mark.time_us = time_us;
                mark.is_exact = false;
            }
            entries.push(Mark::of_name(LogIndex(name.first.0 - 1), time_us, false));
        }
        marks.extend(entries.into_iter().map(|it| (it.index, it)));
    }
    for Object { name, .. } in catalog.snapshots() {
        let index = name.point.index;
        let holds = |it: &&Object<SegmentName>| {
            (it.name.first..=it.name.last.index).contains(&name.point.index)
        };
        if !segments.iter().any(|it| holds(&it)) {
            marks.insert(index, Mark::of_name(index, name.point.time_us, false));
        }
    }
    marks.into_values().collect()
}

/// Returns the candidates as positions in `marks`, counted from 1.
fn select(marks: &[Mark], time_us: u64) -> Candidates {
    // These milliseconds begin at the fraction of `time_us`, so that comparing them is exact.
    let to_ms = |us: u64| us.saturating_add(1999 - time_us % 1000) / 1000;
    let mut history = ClockHistory::default();
    let mut previous = None::<Term>;
    for (position, mark) in (0..).zip(marks) {
        let Some(batch) = mark.batch.filter(|_| mark.is_exact) else {
            continue;
        };
        // Earlier releases did not record steps, but no downtime falls within a term.
        let inferred = if previous.replace(batch.term) == Some(batch.term) {
            TimeStatus::Stepped
        } else {
            TimeStatus::Agreed
        };
        let time = WallTime {
            ms: to_ms(mark.time_us),
            status: batch.status.or(Some(inferred)),
        };
        let end = LogEnd {
            position,
            ..LogEnd::default()
        };
        history.record(time, batch.lease, end);
    }
    let query = TimeQuery {
        time_ms: to_ms(time_us),
        is_age: false,
    };
    let time_of = |position: i64| Ok::<_, Infallible>(to_ms(marks[position as usize - 1].time_us));
    let Ok(candidates) = history.select(query, 1..=marks.len() as i64, time_of);
    candidates
}
