//! A day of statistics at a low resolution. Rates are averaged, and all else keeps its peak.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hstore_proto::hstore::v1::{PastResponse, PastRow};
use tokio::time::Instant;

/// The request metadata with which `Node.Past` returns this history.
pub(crate) const DAY_METADATA: &str = "hstore-past-day";

const INTERVAL: Duration = Duration::from_mins(2);
const ROWS_MAX: usize = 720;

#[derive(Debug, Default)]
pub(crate) struct DayHistory {
    /// The start of each interval, the number of its samples, and their summary.
    rows: Mutex<VecDeque<(Instant, u32, PastRow)>>,
}

impl DayHistory {
    pub(super) fn add(&self, now: Instant, sample: &PastRow) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((_, count, row)) = rows.back_mut().filter(|last| now < last.0 + INTERVAL) else {
            if rows.len() == ROWS_MAX {
                rows.pop_front();
            }
            return rows.push_back((now, 1, *sample));
        };
        *count += 1;
        let mean = |mean: f64, rate: f64| mean + (rate - mean) / f64::from(*count);
        *row = PastRow {
            ago_ms: 0,
            requests_per_second: mean(row.requests_per_second, sample.requests_per_second),
            reads_per_second: mean(row.reads_per_second, sample.reads_per_second),
            writes_per_second: mean(row.writes_per_second, sample.writes_per_second),
            requests_p50_us: row.requests_p50_us.max(sample.requests_p50_us),
            requests_p99_us: row.requests_p99_us.max(sample.requests_p99_us),
            log_sync_p50_us: row.log_sync_p50_us.max(sample.log_sync_p50_us),
            log_sync_p99_us: row.log_sync_p99_us.max(sample.log_sync_p99_us),
            lag: row.lag.max(sample.lag),
            resident_bytes: row.resident_bytes.max(sample.resident_bytes),
            cpu_thousandths: row.cpu_thousandths.max(sample.cpu_thousandths),
        };
    }

    /// Returns all rows with the age of their first sample, oldest first.
    pub(crate) fn to_response(&self, node_id: u64) -> PastResponse {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = rows.iter().map(|(start, _, row)| PastRow {
            ago_ms: start.elapsed().as_millis() as u64,
            ..*row
        });
        PastResponse {
            node_id,
            interval_ms: INTERVAL.as_millis() as u64,
            rows: rows.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keeps_a_day_of_mean_rates_and_peaks() {
        let history = DayHistory::default();
        for (reads_per_second, lag) in [(1.0, 0), (7.0, 9), (1.0, 2)].repeat(1000) {
            history.add(
                Instant::now(),
                &PastRow {
                    reads_per_second,
                    lag,
                    ..PastRow::default()
                },
            );
            tokio::time::advance(INTERVAL / 3).await;
        }
        let rows = history.to_response(1).rows;
        assert_eq!(
            (rows.len(), rows[0].ago_ms, rows[0].lag),
            (ROWS_MAX, 86_400_000, 9)
        );
        assert!((rows[0].reads_per_second - 3.0).abs() < 1e-9);
    }
}
