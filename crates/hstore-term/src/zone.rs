//! Finds the local time zone.

use std::ffi::OsStr;
use std::path::Path;
use std::{env, fs};

use jiff::tz::TimeZone;

const SYSTEM_ZONE: &str = "/etc/localtime";

/// These need no zone file, which a container may lack.
const UTC_NAMES: [&str; 4] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT"];

/// Returns the local time zone, or else the setting that names an unknown one.
pub(crate) fn local() -> Result<TimeZone, String> {
    let Some(setting) = env::var_os("TZ") else {
        let utc = || is_unset_or_utc(Path::new(SYSTEM_ZONE)).then_some(TimeZone::UTC);
        let zone = TimeZone::try_system().ok().or_else(utc);
        return zone.ok_or_else(|| SYSTEM_ZONE.to_owned());
    };
    of_variable(&setting)
        .ok_or_else(|| format!("TZ={}", crate::escape::line(&setting.to_string_lossy())))
}

fn of_variable(value: &OsStr) -> Option<TimeZone> {
    let name = value.to_str()?.trim_start_matches(':');
    if name.is_empty() || UTC_NAMES.contains(&name) {
        return Some(TimeZone::UTC);
    }
    // jiff skips these directories, whose files are copies of the other zones.
    if let Some(("posix" | "right", zone)) = name.split_once('/') {
        return TimeZone::get(zone).ok();
    }
    // jiff would read a device or a pipe without end.
    if fs::metadata(name).is_ok_and(|it| !it.is_file() && !it.is_dir()) {
        return None;
    }
    TimeZone::try_system().ok()
}

fn is_unset_or_utc(file: &Path) -> bool {
    match fs::read_link(file) {
        Ok(target) => UTC_NAMES.iter().any(|name| target.ends_with(name)),
        Err(_) => !file.exists(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_system_zone_is_utc_only_if_none_is_set() {
        let dir = tempfile::tempdir().unwrap();
        let is_utc = |name: &str| is_unset_or_utc(&dir.path().join(name));
        for (name, target) in [("utc", "missing/Etc/UTC"), ("tokyo", "missing/Asia/Tokyo")] {
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join("truncated"), "TZif2").unwrap();
        assert!(is_utc("absent") && is_utc("utc"));
        assert!(!is_utc("tokyo") && !is_utc("truncated"));
    }
}
