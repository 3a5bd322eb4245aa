//! Parses and formats points in time, as microseconds since the Unix epoch.
//!
//! Invariant: nothing is guessed. A zone name, a local time that occurs twice or whose zone is
//! unknown, and a date whose day and month could be swapped, are rejected.

use std::time::Duration;

use hstore_proto::hstore::v1::Stamp;
use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset};

use crate::units::parse_duration;
use crate::zone;

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
const DAY_US: u64 = 86_400_000_000;

/// Returns the UTC offset of a local time, unless a change of the offset skips or repeats it.
type Zone<'a> = &'a dyn Fn(DateTime) -> Option<Offset>;

/// The reason why a text is not a point in time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimestampError {
    /// The text has no known format, or is not a valid date since 1970.
    #[error("expected a time such as 2030-05-17T14:30:00Z, 'yesterday 16:30', 15:41 or '10m ago'")]
    Invalid,
    /// The text has no UTC offset, and does not name one local time.
    #[error("the time zone is missing or ambiguous; append Z for UTC, or an offset such as +02:00")]
    NoOffset,
    /// The text is a local time, and the named setting has a zone that this host does not know.
    #[error(
        "the time zone of {0} is unknown on this host; correct it or install tzdata, or append Z \
         for UTC or an offset such as +02:00"
    )]
    UnknownZone(String),
}

/// Returns the current time.
pub fn now() -> u64 {
    crate::clock::now().as_micros() as u64
}

/// Formats a time as RFC 3339 in UTC.
pub fn format(time_us: u64) -> String {
    match timestamp(time_us) {
        Some(time) => format!("{time:.6}"),
        None => format!("@{}", time_us / 1_000_000),
    }
}

fn timestamp(time_us: u64) -> Option<Timestamp> {
    Timestamp::from_microsecond(time_us.try_into().ok()?).ok()
}

/// Formats milliseconds since the Unix epoch as RFC 3339 in UTC.
pub fn format_millis(time_ms: u64) -> String {
    format(time_ms.saturating_mul(1000)).replace("000Z", "Z")
}

/// Adds the fields of a stamp to a JSON object, as far as they apply.
pub fn add_stamp(object: &mut serde_json::Value, stamp: &Stamp) {
    if stamp.time_ms > 0 {
        object["time"] = format_millis(stamp.time_ms).into();
    }
    if stamp.time_doubtful {
        object["time_doubtful"] = true.into();
    }
    if !stamp.user.is_empty() {
        object["user"] = stamp.user.as_str().into();
    }
    if stamp.lease_ended {
        object["lease_ended"] = true.into();
    }
}

/// Parses a time of day with an optional date and UTC offset, `@SECONDS`, or a duration before
/// `now_us` such as `10m ago` or `yesterday`. The defaults are today and the local time zone.
pub fn parse(text: &str, now_us: u64) -> Result<u64, TimestampError> {
    match parse_in(text, now_us, &|_local| None) {
        Err(TimestampError::NoOffset) => {
            let zone = zone::local().map_err(TimestampError::UnknownZone)?;
            let offset_at = |local| match zone.to_ambiguous_timestamp(local).offset() {
                AmbiguousOffset::Unambiguous { offset } => Some(offset),
                AmbiguousOffset::Gap { .. } | AmbiguousOffset::Fold { .. } => None,
            };
            parse_in(text, now_us, &offset_at)
        }
        result => result,
    }
}

fn parse_in(text: &str, now_us: u64, zone: Zone<'_>) -> Result<u64, TimestampError> {
    let text = text
        .trim()
        .trim_matches(['"', '[', ']'])
        .to_ascii_lowercase();
    let time_us = if let Some(duration) = text.strip_suffix("ago") {
        parse_age(duration).and_then(|age_us| now_us.checked_sub(age_us))
    } else if text == "yesterday" {
        now_us.checked_sub(DAY_US)
    } else if let Some(seconds) = text.strip_prefix('@') {
        parse_seconds(seconds)
    } else {
        return parse_date_time(&text, now_us, zone);
    };
    time_us.ok_or(TimestampError::Invalid)
}

fn parse_age(text: &str) -> Option<u64> {
    let mut text = text.to_owned();
    let units = [
        "second", "sec", "minute", "min", "hour", "hr", "day", "week",
    ];
    for unit in units {
        let letter = &unit[..1];
        text = text
            .replace(&format!("{unit}s"), letter)
            .replace(unit, letter);
    }
    let Some((weeks, rest)) = text.split_once('w') else {
        return Some(parse_duration(&text)?.as_micros() as u64);
    };
    let weeks = parse_duration(&format!("{weeks}d"))?.checked_mul(7)?;
    let rest = Some(rest.trim()).filter(|it| !it.is_empty());
    let age = weeks.checked_add(rest.map_or(Some(Duration::ZERO), parse_duration)?)?;
    age.as_micros().try_into().ok()
}

/// Parses decimal seconds into microseconds, and drops further digits.
fn parse_seconds(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if whole.is_empty() || !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    format!("{whole}{fraction:0<6.6}").parse().ok()
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_date_time(text: &str, now_us: u64, zone: Zone<'_>) -> Result<u64, TimestampError> {
    let (before, clock, after) = split_at_clock(text).ok_or(TimestampError::Invalid)?;
    let mut date: Vec<&str> = before.split(['-', '/', ',', ' ']).collect();
    let mut offset = None;
    let mut is_afternoon = None;
    let mut has_zone_name = false;
    for word in after.split_whitespace() {
        let number = word.trim_start_matches("utc").trim_start_matches("gmt");
        if matches!(word, "am" | "pm") {
            is_afternoon = Some(word == "pm");
        } else if number.starts_with(['+', '-']) && offset.is_none() {
            offset = Some(parse_offset(number).ok_or(TimestampError::Invalid)?);
        } else if matches!(number, "" | "z") && offset.is_none_or(|it| it == Offset::UTC) {
            offset = Some(Offset::UTC);
        } else if is_digits(word) {
            date.push(word);
        } else if word.bytes().all(|byte| byte.is_ascii_lowercase()) && !has_zone_name {
            // Zone names are ambiguous: CST is used in America and in China.
            has_zone_name = true;
        } else {
            return Err(TimestampError::Invalid);
        }
    }
    let time = parse_clock(clock, is_afternoon).ok_or(TimestampError::Invalid)?;
    let offset_at = |local| offset.or_else(|| zone(local).filter(|_| !has_zone_name));
    date.retain(|word| !word.is_empty());
    let today = || today(now_us, &offset_at);
    let date = match date[..] {
        [] | ["today"] => today().ok_or(TimestampError::NoOffset)?.into(),
        ["yesterday"] => today().ok_or(TimestampError::NoOffset)?.yesterday().ok(),
        _ => parse_date(&date),
    };
    let local = date.ok_or(TimestampError::Invalid)?.to_datetime(time);
    let offset = offset_at(local).ok_or(TimestampError::NoOffset)?;
    let time_us = offset.to_timestamp(local).map(Timestamp::as_microsecond);
    let since_1970 = time_us.ok().and_then(|it| it.try_into().ok());
    since_1970.ok_or(TimestampError::Invalid)
}

/// Returns the last date that has begun in a zone.
fn today(now_us: u64, offset_at: Zone<'_>) -> Option<Date> {
    let now = timestamp(now_us)?;
    let date = Offset::UTC.to_datetime(now).date();
    let dates = [date.tomorrow().ok(), Some(date), date.yesterday().ok()];
    dates.into_iter().flatten().find(|date| {
        let midnight = date.at(0, 0, 0, 0);
        // Some zones change their offset at midnight, but none at noon.
        let offset = offset_at(midnight).or_else(|| offset_at(date.at(12, 0, 0, 0)));
        offset.is_some_and(|it| it.to_timestamp(midnight).is_ok_and(|start| start <= now))
    })
}

/// Returns the text before the time of day, the time of day, and the text after it.
fn split_at_clock(text: &str) -> Option<(&str, &str, &str)> {
    let hour_start = |colon: usize| text[..colon].trim_end_matches(char::is_numeric).len();
    // In web server logs, a colon also follows the year.
    let mut colons = text.match_indices(':').map(|(colon, _)| colon);
    let start = hour_start(colons.find(|colon| colon - hour_start(*colon) <= 2)?);
    let (before, rest) = text.split_at(start);
    let after = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
    let before = before.strip_suffix(['t', ':']).unwrap_or(before);
    Some((before, &rest[..rest.len() - after.len()], after))
}

fn parse_date(words: &[&str]) -> Option<Date> {
    let find = |names: &str, word: &str| {
        let mut names = names.split(' ');
        names.position(|name| word.len() >= 3 && name.starts_with(word))
    };
    let is_part = |word: &&str| !word.is_empty() && find(WEEKDAYS, word).is_none();
    let words: Vec<&str> = words.iter().copied().filter(is_part).collect();
    let (year, month, day) = match words[..] {
        [year, month, day] if year.len() == 4 && is_digits(year) => {
            (year, month.parse().ok()?, day)
        }
        [day, month, year] if is_digits(day) => (year, find(MONTHS, month)? as i8 + 1, day),
        [month, day, year] => (year, find(MONTHS, month)? as i8 + 1, day),
        _ => return None,
    };
    Date::new(year.parse().ok()?, month, day.parse().ok()?).ok()
}

fn parse_clock(text: &str, is_afternoon: Option<bool>) -> Option<Time> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let hour = match (hour.parse().ok()?, is_afternoon) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(is_afternoon)) => hour % 12 + 12 * i8::from(is_afternoon),
        (_, Some(_)) => return None,
    };
    let micros = parse_seconds(seconds)?;
    let second = (micros / 1_000_000).try_into().ok()?;
    let nanos = (micros % 1_000_000 * 1000) as i32;
    Time::new(hour, minute.parse().ok()?, second, nanos).ok()
}

/// Parses `+02:00`, `+0200`, `+02` or `+2`.
fn parse_offset(text: &str) -> Option<Offset> {
    let (sign, digits) = text.split_at(1);
    let digits = digits.replacen(':', "", 1);
    let (hours, minutes) = match digits.len() {
        _ if !is_digits(&digits) => return None,
        1 | 2 => (&digits[..], "0"),
        length => digits.split_at(length.checked_sub(2)?),
    };
    let sign = if sign == "-" { -1 } else { 1 };
    let hours: i8 = hours.parse().ok()?;
    let minutes: i32 = minutes.parse().ok().filter(|it| *it < 60)?;
    Offset::from_seconds(sign * (i32::from(hours) * 3600 + minutes * 60)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2030-05-17T14:30:00Z
    const TIME_US: u64 = 1_905_258_600_000_000;

    #[test]
    fn common_formats_are_accepted() {
        for text in [
            "2030-05-17T14:30:00Z",
            "2030-05-17t14:30z",
            " \"2030-05-17T16:30:00.000+0200\" ",
            "2030-05-17 16:30 +02:00",
            "2030-05-17T09:00:00,000000999-05:30",
            "2030-05-17 16:30:00+02",
            "2030/05/17 14:30:00 UTC",
            "2030-05-17 16:30:00 +0200 CEST",
            "2030-05-17 14:30:00 +0000 UTC",
            "2030-05-17 16:30 UTC+2",
            "Fri May 17 14:30:00 UTC 2030",
            "Fri May 17 02:30:00 PM UTC 2030",
            "Fri May 17 16:30:00 2030 +0200",
            "Fri, 17 May 2030 14:30:00 GMT",
            "[17/May/2030:14:30:00 +0000]",
            "@1905258600",
            "90m ago",
            "1h30m ago",
            "1 hour 30 minutes ago",
            "5400 secs ago",
        ] {
            assert_eq!(parse(text, TIME_US + 5_400_000_000), Ok(TIME_US), "{text}");
        }
    }

    #[test]
    fn formatted_time_is_parsed_to_the_microsecond() {
        let text = format(TIME_US + 1_000_020);
        assert_eq!(text, "2030-05-17T14:30:01.000020Z");
        assert_eq!(parse(&text, 0), Ok(TIME_US + 1_000_020));
    }

    /// Two hours ahead of UTC. The hour from 02:00 occurs twice.
    fn zone(local: DateTime) -> Option<Offset> {
        (local.hour() != 2).then_some(Offset::constant(2))
    }

    #[test]
    fn date_and_zone_default_to_the_local_ones() {
        // It is 00:30 on the next local day.
        let hour_us = DAY_US / 24;
        let now_us = TIME_US + DAY_US / 3;
        for (text, expected) in [
            ("2030-05-17 16:30", TIME_US),
            ("2030-05-17 16:30:00.000 GMT+2", TIME_US),
            ("yesterday 16:30", TIME_US),
            ("14:30Z", TIME_US),
            ("00:30:00", now_us),
            ("today 16:30", TIME_US + DAY_US),
            ("yesterday", now_us - DAY_US),
            ("1w ago", now_us - 7 * DAY_US),
            ("2 weeks 1 hour ago", now_us - 14 * DAY_US - hour_us),
        ] {
            assert_eq!(parse_in(text, now_us, &zone), Ok(expected), "{text}");
        }
    }

    #[test]
    fn time_zone_is_never_guessed() {
        for text in [
            "2030-10-27 02:30",
            "02:30",
            "2030-05-17 14:30 CST",
            "14:30 CST",
        ] {
            let result = parse_in(text, TIME_US, &zone);
            assert_eq!(result, Err(TimestampError::NoOffset), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_times_are_rejected() {
        for text in [
            "",
            "ago",
            "10m",
            "10 ago",
            "9 months ago",
            "w ago",
            "tomorrow 14:30",
            "2030-05-17",
            "05/06/2030 14:30Z",
            "2030-02-30T14:30Z",
            "2030-05-17T24:30Z",
            "2030-05-17 14:30 PM Z",
            "2030-05-17 14:30 +",
            "2030-05-17 14:30 +01 +02",
            "2030-05-17 ٣:30Z",
            "1969-12-31T00:00Z",
            "@99999999999999999999",
        ] {
            assert_eq!(parse(text, TIME_US), Err(TimestampError::Invalid), "{text}");
        }
    }
}
