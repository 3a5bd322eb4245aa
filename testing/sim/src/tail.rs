//! Delays with a long tail, for disks and links.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// The distribution of an added delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// Exponential, with this mean.
    Exponential(Duration),
    /// Zero, except for `percent` of the samples.
    Spikes {
        /// The share of the operations that are delayed.
        percent: u32,
        /// The delay of each.
        delay: Duration,
    },
}

impl Tail {
    pub(crate) fn sample(self, rng: &mut StdRng) -> Duration {
        match self {
            Tail::Exponential(mean) => mean.mul_f64(-rng.random_range(1e-6..1.0_f64).ln()),
            Tail::Spikes { percent, delay } if rng.random_range(0..100) < percent => delay,
            Tail::Spikes { .. } => Duration::ZERO,
        }
    }
}
