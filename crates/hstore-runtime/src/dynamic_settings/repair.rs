//! The cluster settings of self-repair.

use std::time::Duration;

use hstore_core::options::Options;
use hstore_node::{REPLACEMENTS_PER_DAY_MAX, RepairConfig};
use hstore_term::units::{format_bytes, format_duration};

use super::options::{ClusterOption, OFF};
use super::{bytes_within, duration_within};

const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// The shortest period. It is longer than a restart or an election should take.
const PERIOD_MS_MIN: u64 = 5000;

/// How long a voter must be dead before a learner replaces it.
pub(super) const REPLACE_VOTER_AFTER: ClusterOption = ClusterOption {
    name: "replace-voter-after",
    help: "Time after which a learner replaces a dead voter, or \"off\"",
    default: OFF,
    validate: validate_period,
};

/// The pause between scrubs.
pub(super) const SCRUB_INTERVAL: ClusterOption = ClusterOption {
    name: "scrub-interval",
    help: "Pause between checks of the stored data for damage, or \"off\"",
    default: "6h",
    validate: validate_period,
};

/// The bytes per second that a scrub reads.
pub(super) const SCRUB_RATE: ClusterOption = ClusterOption {
    name: "scrub-rate",
    help: "Bytes per second that a scrub reads",
    default: "32MiB",
    validate: |text| rate(text).map(format_bytes),
};

/// How often a damaged node may rejoin under a new ID.
pub(super) const SELF_REPLACEMENTS: ClusterOption = ClusterOption {
    name: "self-replacements",
    help: "Times a day that a damaged node may rejoin under a new ID, or \"off\"",
    default: "3",
    validate: |text| match replacements(text)? {
        0 => Ok(OFF.to_owned()),
        count => Ok(count.to_string()),
    },
};

/// Returns the configuration that the options describe. An invalid value means the default.
pub fn repair_config(options: &Options) -> RepairConfig {
    let period_of = |option: ClusterOption| period(options.get(option.name)?).ok();
    let rate = options.get(SCRUB_RATE.name).and_then(|it| rate(it).ok());
    let mut config = RepairConfig::default();
    config.replace_voter_after = period_of(REPLACE_VOTER_AFTER).flatten();
    config.scrub_interval = period_of(SCRUB_INTERVAL).unwrap_or(config.scrub_interval);
    config.scrub_bytes_per_second = rate.unwrap_or(config.scrub_bytes_per_second);
    if let Some(Ok(count)) = options.get(SELF_REPLACEMENTS.name).map(replacements) {
        config.replacements_per_day = count;
    }
    config
}

fn replacements(text: &str) -> Result<u32, String> {
    let count = if text == OFF {
        Some(0)
    } else {
        text.parse().ok()
    };
    let count = count.filter(|count| *count <= REPLACEMENTS_PER_DAY_MAX);
    count.ok_or_else(|| format!("use off, or a number up to {REPLACEMENTS_PER_DAY_MAX}"))
}

fn period(text: &str) -> Result<Option<Duration>, String> {
    if text == OFF {
        return Ok(None);
    }
    let period = duration_within(text, (PERIOD_MS_MIN, YEAR_MS)).map(Some);
    period.map_err(|_| "use off, or a duration from 5s to a year, such as 10m or 6h".to_owned())
}

fn validate_period(text: &str) -> Result<String, String> {
    Ok(period(text)?.map_or_else(|| OFF.to_owned(), format_duration))
}

fn rate(text: &str) -> Result<u64, String> {
    bytes_within(text, (1 << 20, 16 << 30))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displayed_defaults_are_those_in_effect() {
        let config = repair_config(&Options::default());
        assert_eq!(
            period(REPLACE_VOTER_AFTER.default),
            Ok(config.replace_voter_after)
        );
        assert_eq!(period(SCRUB_INTERVAL.default), Ok(config.scrub_interval));
        assert_eq!(
            replacements(SELF_REPLACEMENTS.default),
            Ok(config.replacements_per_day)
        );
        assert_eq!(rate(SCRUB_RATE.default), Ok(config.scrub_bytes_per_second));
    }

    #[test]
    fn periods_are_bounded_and_stored_in_a_parsable_form() {
        for text in ["", "0s", "4s", "10", "never", "9000h"] {
            assert!(validate_period(text).is_err(), "{text}");
        }
        for text in ["off", "5s", "90m", "720h"] {
            assert_eq!(period(&validate_period(text).unwrap()), period(text));
        }
    }
}
