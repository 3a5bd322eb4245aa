//! Parses values in the syntax of Go's standard library.

use std::time::Duration;

pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

pub(crate) fn integer(text: &str) -> Option<i64> {
    wide_integer(text)?.try_into().ok()
}

pub(crate) fn unsigned(text: &str) -> Option<u64> {
    wide_integer(text)?.try_into().ok()
}

fn wide_integer(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    let radixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let prefixed = radixes.into_iter().find_map(|(prefix, radix)| {
        let rest = digits
            .strip_prefix(prefix)
            .filter(|rest| !rest.is_empty())?;
        Some((rest, radix))
    });
    let (digits, radix) = prefixed.unwrap_or((&digits, 10));
    i128::from_str_radix(digits, radix).ok()
}

pub(crate) fn duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut nanos = 0.0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_nanos = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3_600e9,
            _ => return None,
        };
        nanos += number.parse::<f64>().ok()? * unit_nanos;
        if tail.is_empty() {
            return (nanos < i64::MAX as f64).then(|| Duration::from_nanos(nanos.round() as u64));
        }
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_may_have_a_base_prefix() {
        for (text, value) in [("0", 0), ("-1", -1), ("0x10", 16), ("010", 8), ("1_0", 10)] {
            assert_eq!(integer(text), Some(value), "{text}");
        }
        for text in ["", "1.5", "8GiB", "09", "0x"] {
            assert_eq!(integer(text), None, "{text}");
        }
    }

    #[test]
    fn durations_need_a_unit_unless_zero() {
        for (text, ms) in [
            ("0", 0),
            ("1h30m", 5_400_000),
            ("1.5s", 1500),
            ("2000µs", 2),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "1d", "-1s", "s", "1 s", "1s5", "9999999999h"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
