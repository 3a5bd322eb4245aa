//! Decides whether the operator has chosen the Raft timing.

use super::layers::{Layer, Origin};

pub(super) const TIMING_KEYS: [&str; 2] = ["heartbeat", "election"];

/// How a silent leader is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    /// From measured delays, and at the latest by the election timeout.
    Adaptive,
    /// Only by the election timeout.
    Explicit,
}

impl Timing {
    pub(super) fn of(layer: &Layer) -> Timing {
        let mut values = TIMING_KEYS.iter().filter_map(|key| layer.get(key));
        if values.all(|value| matches!(value.origin, Origin::Default | Origin::EtcdDefault)) {
            Timing::Adaptive
        } else {
            Timing::Explicit
        }
    }
}
