//! Parses and formats the settings that can change at runtime, with the same syntax and limits as
//! the flags. The error of each value parser describes the valid values.
//!
//! Invariant: `parse_value` is the inverse of `format_value`.

mod backup_location;
pub mod expected;
pub mod options;
mod repair;
mod retention;
mod table;

use std::time::Duration;

use crate::telemetry::logging::is_filter;
use hstore_core::settings::{
    CACHE_BYTES, HEARTBEAT_MS, NodeType, QUOTA_BYTES_MIN, SettingKey, SettingValue, is_node_name,
};
use hstore_node::KeepHistory;
use hstore_term::units::{format_bytes, format_duration, parse_bytes, parse_duration};

pub use backup_location::{BackupLocation, S3Location};
pub use repair::repair_config;
pub use table::RuntimeSetting;

/// Returns the name of the environment variable for a setting.
pub fn env_var_of(setting: &str) -> String {
    format!("HSTORE_{}", setting.replace('-', "_").to_uppercase())
}

/// Parses the value of a runtime change.
pub fn parse_value(key: SettingKey, text: &str) -> Result<SettingValue, String> {
    let value = match key {
        SettingKey::AutoCompaction => history(text).map(|keep| SettingValue::AutoCompaction {
            age_ms: keep.age.map(|age| age.as_millis() as u64),
            revisions: keep.revisions,
        }),
        SettingKey::CacheBytes => bytes_within(text, CACHE_BYTES).map(SettingValue::CacheBytes),
        SettingKey::Heartbeat => duration_within(text, HEARTBEAT_MS)
            .map(|interval| SettingValue::HeartbeatMs(interval.as_millis() as u64)),
        SettingKey::LogLevel => log_level(text).map(|level| SettingValue::LogLevel(level.into())),
        SettingKey::Name => name(text).map(|name| SettingValue::Name(name.into())),
        SettingKey::QuotaBytes => quota(text).map(SettingValue::QuotaBytes),
        SettingKey::Type => [NodeType::Learner, NodeType::Voter]
            .into_iter()
            .find(|kind| kind.as_str() == text.trim())
            .map(SettingValue::Type)
            .ok_or_else(|| "use voter or learner".to_owned()),
    };
    value.map_err(|expected| format!("invalid {key} \"{text}\" (cluster): {expected}"))
}

/// Formats a value in the syntax of its flag.
pub fn format_value(value: &SettingValue) -> String {
    match value {
        SettingValue::AutoCompaction { age_ms, revisions } => retention::format(KeepHistory {
            age: age_ms.map(Duration::from_millis),
            revisions: *revisions,
        }),
        SettingValue::CacheBytes(bytes) | SettingValue::QuotaBytes(Some(bytes)) => {
            format_bytes(*bytes)
        }
        SettingValue::HeartbeatMs(ms) => format_duration(Duration::from_millis(*ms)),
        SettingValue::LogLevel(text) | SettingValue::Name(text) => text.to_string(),
        SettingValue::QuotaBytes(None) => "off".to_owned(),
        SettingValue::Type(kind) => kind.as_str().to_owned(),
    }
}

/// Parses a size within inclusive bounds.
pub fn bytes_within(text: &str, (min, max): (u64, u64)) -> Result<u64, String> {
    let bytes = parse_bytes(text).filter(|bytes| (min..=max).contains(bytes));
    let min = format_bytes(min);
    let max = format_bytes(max);
    bytes.ok_or_else(|| format!("use a size from {min} to {max}, such as 64MiB"))
}

/// Parses a duration within inclusive bounds. The unit is required, because etcd reads a bare
/// number in its timing flags as milliseconds.
pub fn duration_within(text: &str, (min_ms, max_ms): (u64, u64)) -> Result<Duration, String> {
    let min = Duration::from_millis(min_ms);
    let max = Duration::from_millis(max_ms);
    let duration = parse_duration(text).filter(|duration| (min..=max).contains(duration));
    let min = format_duration(min);
    let max = format_duration(max);
    duration.ok_or_else(|| {
        format!("use a duration from {min} to {max} with its unit, such as 250ms or 10s")
    })
}

/// Parses `auto-compaction`.
pub fn history(text: &str) -> Result<KeepHistory, String> {
    let expected = "use off, a duration such as 72h, a count such as 100000 revisions, or both \
                    separated by a comma";
    retention::parse(text).ok_or_else(|| expected.to_owned())
}

/// Validates `log-level`.
pub fn log_level(text: &str) -> Result<String, String> {
    if is_filter(text) {
        return Ok(text.to_owned());
    }
    Err("use error, warn, info, debug, trace, or a filter such as info,hstore_node=debug".into())
}

/// Validates a node or cluster name. Names are used in file paths.
pub fn name(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("must not be empty".into());
    }
    if is_node_name(text) {
        return Ok(text.to_owned());
    }
    Err("use 1 to 63 letters, digits, '.', '_' or '-', and begin with a letter or a digit".into())
}

/// Parses `quota-bytes`, where `off` means no quota.
pub fn quota(text: &str) -> Result<Option<u64>, String> {
    match parse_bytes(text) {
        Some(bytes) if bytes >= QUOTA_BYTES_MIN => Ok(Some(bytes)),
        None if text.trim() == "off" => Ok(None),
        _ => Err(format!(
            "use off, or a size of at least {}",
            format_bytes(QUOTA_BYTES_MIN)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        for (key, text, formatted) in [
            (SettingKey::AutoCompaction, "off", "off"),
            (SettingKey::AutoCompaction, "72h", "72h"),
            (SettingKey::AutoCompaction, "90s", "90s"),
            (SettingKey::AutoCompaction, "1500ms", "1500ms"),
            (
                SettingKey::AutoCompaction,
                "5 revisions,1h",
                "1h, 5 revisions",
            ),
            (SettingKey::CacheBytes, "67108864", "64MiB"),
            (SettingKey::Heartbeat, "0.25s", "250ms"),
            (
                SettingKey::LogLevel,
                "info,hstore_node=debug",
                "info,hstore_node=debug",
            ),
            (SettingKey::Name, "alpha", "alpha"),
            (SettingKey::QuotaBytes, "off", "off"),
            (SettingKey::QuotaBytes, "2GiB", "2GiB"),
            (SettingKey::Type, "learner", "learner"),
            (SettingKey::Type, "voter", "voter"),
        ] {
            let value = parse_value(key, text).expect(text);
            assert_eq!(value.key(), key);
            assert_eq!(value.check(), Ok(()), "{text}");
            assert_eq!(format_value(&value), formatted);
            assert_eq!(parse_value(key, formatted).expect(formatted), value);
        }
    }

    #[test]
    fn invalid_value_error_describes_valid_values() {
        for (key, text, part) in [
            (SettingKey::AutoCompaction, "soon", "such as 72h"),
            (SettingKey::AutoCompaction, "500ms", "such as 72h"),
            (SettingKey::CacheBytes, "10", "from 1MiB"),
            (SettingKey::CacheBytes, "2TiB", "to 1TiB"),
            (SettingKey::Heartbeat, "100", "with its unit"),
            (SettingKey::Heartbeat, "1m", "from 10ms to 10s"),
            (SettingKey::LogLevel, "=nonsense=", "error, warn"),
            (SettingKey::LogLevel, "", "error, warn"),
            (SettingKey::Name, "a/b", "letters"),
            (SettingKey::Name, "", "empty"),
            (SettingKey::QuotaBytes, "1KiB", "at least 1MiB"),
            (SettingKey::Type, "leader", "voter or learner"),
        ] {
            let error = parse_value(key, text).expect_err(text);
            assert!(error.contains(part), "{key} {text}: {error}");
        }
    }

    #[test]
    fn startup_only_and_unknown_settings_get_different_errors() {
        let found = RuntimeSetting::parse("log-level", &["listen"]);
        assert_eq!(found.map(RuntimeSetting::name), Ok("log-level"));
        let error = RuntimeSetting::parse("listen", &["listen"]).expect_err("startup-only setting");
        assert!(error.contains("--listen"), "{error}");
        let error = RuntimeSetting::parse("log_level", &["listen"]).expect_err("unknown setting");
        assert!(
            error.contains("did you mean \"log-level\"? Available settings:"),
            "{error}"
        );
        assert!(error.contains("auto-compaction, backup, "), "{error}");
    }
}
