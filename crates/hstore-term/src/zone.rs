//! Finds the local time zone.
//!
//! chrono silently uses another zone if it cannot load the configured one, and has no way to ask.
//! This module therefore accepts only the settings that chrono loads.

use std::ops::RangeInclusive;
use std::path::Path;
use std::{env, fs};

use chrono::{DateTime, Local, TimeZone as _};
use time::{PrimitiveDateTime, UtcOffset};

const SYSTEM_ZONE: &str = "/etc/localtime";

/// Where chrono looks for a zone, in its order.
const DIRECTORIES: [&str; 4] = [
    "/usr/share/zoneinfo",
    "/share/zoneinfo",
    "/etc/zoneinfo",
    "/usr/share/lib/zoneinfo",
];

/// These need no zone file. An empty `TZ` means UTC to the C library too.
const UTC_NAMES: [&str; 5] = ["", "UTC", "Etc/UTC", "GMT", "Etc/GMT"];

/// Returns the UTC offset of a local time, unless a change of the offset skips or repeats it.
pub(crate) type Zone = fn(PrimitiveDateTime) -> Option<UtcOffset>;

const UTC: Zone = |_local| Some(UtcOffset::UTC);

/// Returns the local time zone, or else the setting that names an unknown one.
pub(crate) fn local() -> Result<Zone, String> {
    let setting = env::var_os("TZ");
    let Some(setting) = setting.filter(|it| it != "localtime") else {
        return of_system(Path::new(SYSTEM_ZONE)).ok_or_else(|| SYSTEM_ZONE.to_owned());
    };
    let zone = setting.to_str().and_then(of_variable);
    zone.ok_or_else(|| format!("TZ={}", crate::escape::line(&setting.to_string_lossy())))
}

/// A host that has no zone, such as a container, uses UTC.
fn of_system(file: &Path) -> Option<Zone> {
    if is_zone_file(file) {
        return Some(configured_offset);
    }
    let is_utc = match fs::read_link(file) {
        Ok(target) => UTC_NAMES[1..].iter().any(|name| target.ends_with(name)),
        Err(_) => !file.exists(),
    };
    is_utc.then_some(UTC)
}

fn of_variable(value: &str) -> Option<Zone> {
    let name = value.strip_prefix(':').unwrap_or(value);
    if UTC_NAMES.contains(&name) {
        return Some(UTC);
    }
    // An absolute name replaces the directory.
    let mut files = DIRECTORIES.iter().map(|it| Path::new(it).join(name));
    let is_known = match files.find(|it| it.exists()) {
        Some(file) => is_zone_file(&file),
        None => is_posix_rule(value),
    };
    is_known.then_some(configured_offset as Zone)
}

fn configured_offset(local: PrimitiveDateTime) -> Option<UtcOffset> {
    let local = DateTime::from_timestamp(local.assume_utc().unix_timestamp(), 0)?.naive_utc();
    let offset = *Local.from_local_datetime(&local).single()?.offset();
    UtcOffset::from_whole_seconds(offset.local_minus_utc()).ok()
}

/// From version 2 on, a complete file ends with a newline (RFC 8536).
fn is_zone_file(path: &Path) -> bool {
    let is_complete = |bytes: Vec<u8>| {
        bytes.starts_with(b"TZif\0") || bytes.starts_with(b"TZif") && bytes.ends_with(b"\n")
    };
    path.is_file() && fs::read(path).is_ok_and(is_complete)
}

/// Returns whether `text` is a rule such as `JST-9` or `CET-1CEST,M3.5.0,M10.5.0/3`.
fn is_posix_rule(text: &str) -> bool {
    match text.split(',').collect::<Vec<_>>()[..] {
        [standard] => after_name(standard).and_then(after_offset) == Some(""),
        [zones, start, end] => {
            let daylight = after_name(zones).and_then(after_offset);
            let offset = daylight.and_then(after_name);
            offset.is_some_and(|it| it.is_empty() || after_offset(it) == Some(""))
                && is_transition(start)
                && is_transition(end)
        }
        _ => false,
    }
}

fn after_name(text: &str) -> Option<&str> {
    let (name, rest) = if let Some(quoted) = text.strip_prefix('<') {
        quoted.split_once('>')?
    } else {
        let rest = text.trim_start_matches(|ch: char| ch.is_ascii_alphabetic());
        text.split_at(text.len() - rest.len())
    };
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || "+-".contains(ch);
    ((3..=7).contains(&name.len()) && name.chars().all(is_allowed)).then_some(rest)
}

fn after_offset(text: &str) -> Option<&str> {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    let rest = text.trim_start_matches(|ch: char| ch.is_ascii_digit() || ch == ':');
    is_duration(&text[..text.len() - rest.len()], 23).then_some(rest)
}

fn is_transition(text: &str) -> bool {
    let (day, time) = text.split_once('/').unwrap_or((text, "2"));
    let is_day = if let Some(weekday) = day.strip_prefix('M') {
        matches!(weekday.split('.').collect::<Vec<_>>()[..], [month, week, day]
            if is_within(month, 1..=12) && is_within(week, 1..=5) && is_within(day, 0..=6))
    } else if let Some(day) = day.strip_prefix('J') {
        is_within(day, 1..=365)
    } else {
        is_within(day, 0..=365)
    };
    is_day && is_duration(time, 24)
}

/// Checks `HOURS[:MINUTES[:SECONDS]]`.
fn is_duration(text: &str, hours_max: u32) -> bool {
    let mut parts = text.splitn(3, ':');
    parts.next().is_some_and(|it| is_within(it, 0..=hours_max))
        && parts.all(|it| is_within(it, 0..=59))
}

fn is_within(digits: &str, range: RangeInclusive<u32>) -> bool {
    !digits.starts_with('+') && digits.parse().is_ok_and(|it| range.contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_must_name_a_zone_or_hold_a_complete_rule() {
        for value in [
            "",
            ":UTC",
            "JST-9",
            "<+0530>-5:30",
            "CET-1CEST,M3.5.0,M10.5.0/3",
            "AAA3BBB2,J60/0:30,300",
        ] {
            assert!(of_variable(value).is_some(), "{value}");
        }
        for value in [
            "Asia/Tokio",
            "Asia",
            "zone.tab",
            "/dev/zero",
            "CEST",
            "+02:00",
            "UTC+25",
            ":JST-9",
            "AAA-1BBB",
            "CET-1CEST,M3.5.0",
            "CET-1CEST,M13.5.0,M10.5.0",
            "CET-1CEST,M3.5.0/-1,M10.5.0",
        ] {
            assert!(of_variable(value).is_none(), "{value}");
        }
    }

    #[test]
    fn system_zone_is_utc_only_if_none_is_set() {
        let dir = tempfile::tempdir().unwrap();
        let is_known = |name: &str| of_system(&dir.path().join(name)).is_some();
        for (name, target) in [("utc", "missing/Etc/UTC"), ("tokyo", "missing/Asia/Tokyo")] {
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join("truncated"), "TZif2").unwrap();
        assert!(is_known("absent") && is_known("utc"));
        assert!(!is_known("tokyo") && !is_known("truncated"));
    }
}
