//! Terminal output and formatting. Results go to stdout and diagnostics to stderr.
//!
//! Invariants:
//! - A closed pipe, as with `| head`, is not an error.
//! - Color is only used on terminals and never carries meaning on its own.
//! - Only `print_raw` and `eprint_styled` pass control characters other than line breaks and tabs.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use hstore_proto::hstore::v1::Role;

use crate::escape;
use crate::sink::{write_stderr, write_stdout};

static IS_LOGGED: AtomicBool = AtomicBool::new(false);

/// Turns later errors and lines of [`eprint_line`] into log events, so that stderr has one format.
pub fn redirect_to_log() {
    IS_LOGGED.store(true, Ordering::Relaxed);
}

/// Returns whether [`redirect_to_log`] was called.
pub fn is_logged() -> bool {
    IS_LOGGED.load(Ordering::Relaxed)
}

/// Prints a line to stdout.
pub fn print_line(line: impl fmt::Display) {
    write_stdout(format!("{}\n", escape::lines(&line.to_string())).as_bytes());
}

/// Prints a line to stderr.
pub fn eprint_line(line: impl fmt::Display) {
    eprint_or_log(&line.to_string());
}

fn eprint_or_log(line: &str) {
    if !is_logged() {
        eprint_styled(&escape::lines(line));
    } else if let Some(warning) = line.strip_prefix("warning: ") {
        tracing::warn!("{warning}");
    } else {
        tracing::info!("{}", line.trim());
    }
}

/// Prints a line with colors to stderr. The caller escapes the text in it.
pub fn eprint_styled(line: &str) {
    write_stderr(format!("{line}\n").as_bytes());
}

/// Prints text to stderr, without a line break.
pub fn eprint_text(text: impl fmt::Display) {
    write_stderr(escape::lines(&text.to_string()).as_bytes());
}

/// Writes bytes to stdout and flushes it.
pub fn print_raw(bytes: &[u8]) {
    write_stdout(bytes);
}

/// Returns whether to use color on a stream, honoring `NO_COLOR`.
pub fn color_enabled(is_terminal: bool) -> bool {
    is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Formats a duration, rounded to a readable unit.
pub fn duration(duration: std::time::Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{:.1} s", duration.as_secs_f64()),
        60..3_600 => format!("{} min", seconds / 60),
        3_600..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a size in binary units.
pub fn bytes(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", units[unit])
    }
}

/// Formats a path, relative to the working directory if it is inside it and that is not `/`.
pub fn path(path: &std::path::Path) -> String {
    let cwd = std::env::current_dir()
        .ok()
        .filter(|cwd| cwd.parent().is_some());
    match cwd.and_then(|cwd| path.strip_prefix(cwd).ok().map(std::path::Path::to_owned)) {
        Some(relative) if relative.as_os_str().is_empty() => ".".to_owned(),
        Some(relative) => format!("./{}", relative.display()),
        None => path.display().to_string(),
    }
}

/// Returns the lowercase name of a Raft role.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Unspecified => "unknown",
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}
