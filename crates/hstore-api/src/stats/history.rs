//! An in-memory history of recent statistics for charts.
//!
//! Invariants:
//! - At most [`ROWS_MAX`] rows are retained, which takes only kilobytes.
//! - Rows are reported with an age instead of a timestamp, because the client's clock may differ.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_proto::hstore::v1::{NodeStats, PastResponse, PastRow};
use tokio::time::Instant;

use super::day::DayHistory;
use crate::timeline::Timeline;

/// The interval between rows.
pub(crate) const INTERVAL: Duration = Duration::from_secs(3);

/// Covers ten minutes.
pub(crate) const ROWS_MAX: usize = 200;

#[derive(Debug, Default)]
pub(crate) struct StatsHistory {
    rows: Mutex<VecDeque<(Instant, PastRow)>>,
    pub(crate) day: DayHistory,
    pub(crate) elections: super::elections::Elections,
    pub(crate) limits: super::Limits,
    pub(crate) timeline: Timeline,
}

impl StatsHistory {
    /// Appends a row if one is due, dropping the oldest row when full.
    pub(super) fn add(&self, now: Instant, stats: &NodeStats, lag: u64) {
        let mut rows = self.rows();
        // Accept a slightly early sample to tolerate timer jitter.
        let tolerance = INTERVAL / 6;
        let is_due = |last: &(Instant, PastRow)| now.duration_since(last.0) + tolerance >= INTERVAL;
        if !rows.back().is_none_or(is_due) {
            return;
        }
        if rows.len() == ROWS_MAX {
            rows.pop_front();
        }
        let row = row(stats, lag);
        self.day.add(now, &row);
        rows.push_back((now, row));
    }

    /// Returns all rows with their current age, oldest first.
    pub(crate) fn to_response(&self, node_id: u64) -> PastResponse {
        let now = Instant::now();
        let rows = self.rows();
        let rows = rows.iter().map(|(sampled_at, row)| PastRow {
            ago_ms: now.saturating_duration_since(*sampled_at).as_millis() as u64,
            ..*row
        });
        PastResponse {
            node_id,
            interval_ms: INTERVAL.as_millis() as u64,
            rows: rows.collect(),
        }
    }

    fn rows(&self) -> MutexGuard<'_, VecDeque<(Instant, PastRow)>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn row(stats: &NodeStats, lag: u64) -> PastRow {
    let rate = |names: &[&str]| {
        let calls = stats.calls.iter();
        let calls = calls.filter(|call| names.contains(&call.call.as_str()));
        calls.map(|call| call.per_second).sum()
    };
    let requests = stats.requests.unwrap_or_default();
    let log_sync = stats.log_sync.unwrap_or_default();
    PastRow {
        ago_ms: 0,
        requests_per_second: stats.requests_per_second,
        reads_per_second: rate(&["etcdserverpb.KV/Range"]),
        writes_per_second: rate(&[
            "etcdserverpb.KV/Put",
            "etcdserverpb.KV/DeleteRange",
            "etcdserverpb.KV/Txn",
            "hstore.v1.Functions/Change",
        ]),
        requests_p50_us: requests.p50_us,
        requests_p99_us: requests.p99_us,
        log_sync_p50_us: log_sync.p50_us,
        log_sync_p99_us: log_sync.p99_us,
        lag,
        resident_bytes: stats.resident_bytes,
        cpu_thousandths: stats.cpu_thousandths,
    }
}

#[cfg(test)]
mod tests {
    use hstore_proto::hstore::v1::{CallRate, Timing};
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retains_ten_minutes_of_rows_with_their_age() {
        let history = StatsHistory::default();
        assert_eq!(history.to_response(7).rows, []);
        let call = |name: &str, per_second| CallRate {
            call: format!("etcdserverpb.KV/{name}"),
            per_second,
            ..CallRate::default()
        };
        for second in 0..1000 {
            let stats = NodeStats {
                requests_per_second: f64::from(second),
                calls: vec![call("Range", 5.0), call("Put", 2.0), call("Txn", 1.0)],
                log_sync: Some(Timing {
                    p99_us: 900,
                    ..Timing::default()
                }),
                ..NodeStats::default()
            };
            history.add(Instant::now(), &stats, 4);
            advance(Duration::from_secs(1)).await;
        }
        let stats = history.to_response(7);
        assert_eq!((stats.node_id, stats.interval_ms), (7, 3000));
        assert_eq!(stats.rows.len(), ROWS_MAX);
        let ago: Vec<u64> = stats.rows.iter().map(|row| row.ago_ms).collect();
        assert_eq!((ago[0], ago[ROWS_MAX - 1]), (598_000, 1000));
        assert!(ago.is_sorted_by(|a, b| *a == b + 3000), "{ago:?}");
        let last = stats.rows[ROWS_MAX - 1];
        assert!((last.requests_per_second - 999.0).abs() < 1e-9);
        assert!((last.reads_per_second - 5.0).abs() < 1e-9);
        assert!((last.writes_per_second - 3.0).abs() < 1e-9);
        assert_eq!((last.log_sync_p99_us, last.lag), (900, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn irregular_samples_add_no_extra_rows() {
        let history = StatsHistory::default();
        for pause in [2_900, 2_000, 1_100, 10_000, 10] {
            history.add(Instant::now(), &NodeStats::default(), 0);
            advance(Duration::from_millis(pause)).await;
        }
        history.add(Instant::now(), &NodeStats::default(), 0);
        let ago: Vec<u64> = history
            .to_response(1)
            .rows
            .iter()
            .map(|row| row.ago_ms)
            .collect();
        assert_eq!(ago, [16_010, 13_110, 10_010, 10]);
    }
}
