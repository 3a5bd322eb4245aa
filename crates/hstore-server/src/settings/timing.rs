//! Decides whether the operator has chosen the Raft timing.

use super::layers::{Layer, Origin};

const TIMING_KEYS: [&str; 2] = ["heartbeat", "election"];

const DEFAULTS: [Origin; 2] = [Origin::Default, Origin::EtcdDefault];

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
        Timing::from_origins(|key| Some(layer.get(key)?.origin.to_string()))
    }

    /// Decides by the origin of each setting, in the form that a node reports.
    pub(crate) fn from_origins(origin: impl Fn(&str) -> Option<String>) -> Timing {
        let defaults = DEFAULTS.map(|origin| origin.to_string());
        let mut origins = TIMING_KEYS.into_iter().filter_map(origin);
        if origins.all(|origin| defaults.contains(&origin)) {
            Timing::Adaptive
        } else {
            Timing::Explicit
        }
    }

    /// Returns whether a settings file must omit `key`, which would make the timing explicit.
    pub(crate) fn omits(self, key: &str) -> bool {
        self == Timing::Adaptive && TIMING_KEYS.contains(&key)
    }
}
