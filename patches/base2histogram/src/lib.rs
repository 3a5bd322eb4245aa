//! A no-op replacement for the `base2histogram` crate.
//!
//! openraft depends on that crate, but records histograms only with its `runtime-stats` feature,
//! which hstore does not enable. The upstream crate builds 26 MiB of tables on first use. This stub
//! provides the API that openraft uses and allocates nothing (docs/adr/0001).
//!
//! Invariant: no behavior or output of a node depends on the recorded values.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    slots: PhantomData<T>,
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub const fn new() -> Histogram<T> {
        Histogram { slots: PhantomData }
    }

    /// Discards the value.
    pub fn record(&mut self, _value: u64) {}

    /// Discards the value and its count.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns all-zero statistics.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The sample count and percentiles of a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of recorded values.
    pub samples: u64,
    /// The 0.1th percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing is recorded")
    }
}

/// A histogram chart that stays empty.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> AsciiChart {
        AsciiChart
    }

    /// Discards the histogram.
    #[must_use]
    pub fn add<T>(self, _name: &str, _histogram: Histogram<T>) -> AsciiChart {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing is recorded")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_values_are_discarded() {
        let mut histogram = Histogram::<()>::new();
        histogram.record(7);
        histogram.record_n(7, 3);
        assert_eq!(histogram, Histogram::new());
        assert_eq!(histogram.percentile_stats().samples, 0);
        let chart = AsciiChart::new().add("writes", histogram);
        assert_eq!(chart.to_string(), "nothing is recorded");
    }
}
