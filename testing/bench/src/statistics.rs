//! Medians, percentiles, and the sampling of values that change during a measurement.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use tokio::time::timeout;

/// Returns the median, or `None` without values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(upper.midpoint(values[(values.len() - 1) / 2]))
}

/// Returns a histogram for latencies in microseconds, up to one minute.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 3).expect("the bounds are valid")
}

/// Returns a quantile of such a histogram in milliseconds.
pub(crate) fn millis(latency: &Histogram<u64>, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1000.0
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Runs `work`, and calls `sample` after each `interval` and at the end. Stops at any error.
pub(crate) async fn sample_during<T>(
    work: impl Future<Output = Result<T>>,
    interval: Duration,
    mut sample: impl FnMut() -> Result<()>,
) -> Result<T> {
    let mut work = Box::pin(work);
    loop {
        let result = timeout(interval, &mut work).await.ok().transpose()?;
        sample()?;
        if let Some(value) = result {
            return Ok(value);
        }
    }
}
