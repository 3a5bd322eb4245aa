//! The rollback window, during which an upgraded cluster keeps its cluster version (ADR 0039).
//!
//! Invariant: a lost record or an unreadable setting can only lengthen the window.

use std::fmt;
use std::time::Duration;

use hstore_core::options::Options;
use hstore_core::version::ClusterVersion;

/// The units of a stored length, in seconds, largest first.
const UNITS: [(char, u64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

/// The value of the setting `rollback-window`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowLength {
    /// The window ends after this running time.
    Limited(Duration),
    /// Only an operator ends the window.
    Hold,
}

impl WindowLength {
    /// The name of the option. Its value is the `Display` form of this type.
    pub const OPTION: &str = "rollback-window";

    /// The value while the option is not set.
    pub const DEFAULT: &str = "7d";

    pub(crate) fn of(options: &Options) -> WindowLength {
        WindowLength::from_option(options.get(Self::OPTION))
    }

    pub(crate) fn from_option(value: Option<&str>) -> WindowLength {
        WindowLength::parse(value.unwrap_or(Self::DEFAULT))
    }

    fn parse(text: &str) -> WindowLength {
        let length = UNITS.into_iter().find_map(|(unit, seconds)| {
            let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
            count.checked_mul(seconds).map(Duration::from_secs)
        });
        length.map_or(WindowLength::Hold, WindowLength::Limited)
    }
}

impl fmt::Display for WindowLength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WindowLength::Limited(length) = self else {
            return f.write_str("hold");
        };
        let total = length.as_secs();
        let is_exact = |(_, seconds): &(char, u64)| total > 0 && total.is_multiple_of(*seconds);
        let (unit, seconds) = UNITS.into_iter().find(is_exact).unwrap_or(('s', 1));
        write!(f, "{}{unit}", total / seconds)
    }
}

/// The progress of a window. The leader advances it, and the other members copy the leader's.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct RollbackWindow {
    /// The cluster version that follows the window.
    #[prost(uint32, tag = "1")]
    target: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) elapsed_ms: u64,
    /// Whether this release founded the cluster, which then needs no window.
    #[prost(bool, tag = "3")]
    pub(crate) is_new_cluster: bool,
}

impl RollbackWindow {
    pub(crate) const UNSTARTED: RollbackWindow = RollbackWindow {
        target: ClusterVersion::SUPPORTED.0,
        elapsed_ms: 0,
        is_new_cluster: false,
    };

    pub(crate) const NEW_CLUSTER: RollbackWindow = RollbackWindow {
        is_new_cluster: true,
        ..RollbackWindow::UNSTARTED
    };

    /// Returns whether the record belongs to the upgrade to this release.
    pub(crate) fn is_for_this_release(self) -> bool {
        self.target == ClusterVersion::SUPPORTED.0
    }

    /// Returns the running time that is left, or `None` if the window is held open.
    pub(crate) fn remaining(self, length: WindowLength) -> Option<Duration> {
        match length {
            WindowLength::Limited(length) => {
                Some(length.saturating_sub(Duration::from_millis(self.elapsed_ms)))
            }
            WindowLength::Hold => None,
        }
    }

    /// Returns whether a window of this length is over.
    pub(crate) fn has_passed(self, length: WindowLength) -> bool {
        self.remaining(length) == Some(Duration::ZERO)
    }

    /// Returns the highest version to which the cluster may rise by itself.
    pub(crate) fn version_max(self, length: WindowLength, is_forming: bool) -> ClusterVersion {
        // A founding member that has not joined yet may run the previous release.
        if self.is_new_cluster && !is_forming || self.has_passed(length) {
            ClusterVersion::SUPPORTED
        } else {
            ClusterVersion::PREVIOUS
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn stored_length_round_trips_and_an_unknown_one_holds_the_window() {
        for text in ["7d", "36h", "90m", "61s", "0s", "hold"] {
            assert_eq!(WindowLength::parse(text).to_string(), text);
        }
        for text in ["", "d", "2w", "-1s", "18446744073709551615d"] {
            assert_eq!(WindowLength::parse(text), WindowLength::Hold, "{text}");
        }
    }

    #[test]
    fn only_a_new_cluster_or_seven_days_allow_the_new_version() {
        let week_ms = 7 * 86_400_000;
        let after = |elapsed_ms| RollbackWindow {
            elapsed_ms,
            ..RollbackWindow::UNSTARTED
        };
        let default = WindowLength::of(&Options::default());
        let newest = ClusterVersion::SUPPORTED.0;
        for (window, length, is_forming, expected) in [
            (after(0), default, false, 6),
            (after(week_ms - 1), default, false, 6),
            (after(week_ms), default, false, newest),
            (after(u64::MAX), WindowLength::Hold, false, 6),
            (RollbackWindow::NEW_CLUSTER, default, false, newest),
            (RollbackWindow::NEW_CLUSTER, default, true, 6),
        ] {
            let version = window.version_max(length, is_forming);
            assert_eq!(version.0, expected, "{window:?}, forming: {is_forming}");
        }
    }

    #[test]
    fn record_matches_golden_bytes() {
        let window = RollbackWindow {
            target: 6,
            elapsed_ms: 2,
            is_new_cluster: true,
        };
        assert_eq!(window.encode_to_vec(), [8, 6, 16, 2, 24, 1]);
    }
}
