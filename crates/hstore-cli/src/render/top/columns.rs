//! Defines the columns of the node table in `top` and selects those that fit the terminal.
//!
//! Invariant: a column is dropped rather than truncated, because a partial number is misleading.
//! Only node names may be truncated.

use hstore_client::health::is_in_standby;
use hstore_client::v1::{MemberStatus, NodeStats, Timing};

use super::{percentiles, rate};
use crate::{nodes, text};

/// Longer node names are truncated.
const NAME_MAX: usize = 24;

pub(super) struct Column {
    pub(super) title: &'static str,
    /// Fits typical values, so that columns do not shift as values change.
    width_min: u16,
    /// When space is short, the column with the highest rank is dropped first.
    rank: u8,
    /// Numbers are right-aligned.
    pub(super) is_number: bool,
    cell: fn(&MemberStatus) -> String,
}

const COLUMNS: [Column; 13] = [
    Column {
        title: "  NODE",
        width_min: 6,
        rank: 0,
        is_number: false,
        cell: |row| format!("  {}", nodes::name(row)),
    },
    Column {
        title: "ROLE",
        width_min: 9,
        rank: 1,
        is_number: false,
        cell: |row| nodes::role(row).to_owned(),
    },
    number("TERM", 4, 9, |row| row.term.to_string()),
    number("LAG", 4, 3, |row| row.lag.to_string()),
    number("SYNC P50", 8, 8, |row| p50(row, |it| it.log_sync)),
    number("SYNC P99", 8, 4, |row| p99(row, |it| it.log_sync)),
    number("REQ/S", 6, 2, |row| {
        stat(row, |it| rate(it.requests_per_second))
    }),
    number("REQ P50", 7, 7, |row| p50(row, |it| it.requests)),
    number("REQ P99", 7, 5, |row| p99(row, |it| it.requests)),
    number("MEMORY", 9, 10, |row| {
        stat(row, |it| text::size(it.resident_bytes))
    }),
    number("CPU", 5, 6, |row| {
        stat(row, |it| format!("{} %", it.cpu_thousandths / 10))
    }),
    number("STORE", 9, 12, |row| {
        stat(row, |it| text::size(it.engine_bytes))
    }),
    number("UPTIME", 11, 11, |row| text::duration(row.uptime_ms)),
];

const fn number(
    title: &'static str,
    width_min: u16,
    rank: u8,
    cell: fn(&MemberStatus) -> String,
) -> Column {
    Column {
        title,
        width_min,
        rank,
        is_number: true,
        cell,
    }
}

impl Column {
    /// Returns the cell text for a node. An unreachable node shows only its name and state.
    pub(super) fn cell(&self, row: &MemberStatus) -> String {
        match self.rank {
            0 => (self.cell)(row),
            1 if row.reachable && row.leader == 0 => "NO QUORUM".to_owned(),
            1 if row.reachable && !row.problem.is_empty() => "BEHIND".to_owned(),
            _ if row.reachable => (self.cell)(row),
            1 if is_in_standby(row) => "STANDBY".to_owned(),
            1 => "DOWN".to_owned(),
            _ => String::new(),
        }
    }

    fn width(&self, rows: &[&MemberStatus]) -> u16 {
        let cells = rows.iter().map(|row| self.cell(row).chars().count());
        let longest = cells.max().unwrap_or(0).min(NAME_MAX + 2) as u16;
        longest.max(self.width_min)
    }
}

/// Returns the columns that fit in `available` cells, one space apart, with their widths.
pub(super) fn fit(rows: &[&MemberStatus], available: u16) -> Vec<(&'static Column, u16)> {
    let all = COLUMNS.iter().map(|column| (column, column.width(rows)));
    let mut visible: Vec<(&'static Column, u16)> = all.collect();
    let used = |visible: &[(&Column, u16)]| visible.iter().map(|(_, width)| width + 1).sum::<u16>();
    while visible.len() > 1 && used(&visible) > available.saturating_add(1) {
        let last = visible.iter().map(|(column, _)| column.rank).max();
        visible.retain(|(column, _)| Some(column.rank) != last);
    }
    visible
}

fn stat(row: &MemberStatus, display: impl Fn(&NodeStats) -> String) -> String {
    row.stats.as_ref().map_or_else(|| "-".to_owned(), display)
}

fn p50(row: &MemberStatus, timing: impl Fn(&NodeStats) -> Option<Timing>) -> String {
    let [median, _] = percentiles(row.stats.as_ref().and_then(timing));
    median
}

fn p99(row: &MemberStatus, timing: impl Fn(&NodeStats) -> Option<Timing>) -> String {
    let [_, tail] = percentiles(row.stats.as_ref().and_then(timing));
    tail
}
