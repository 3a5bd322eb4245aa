//! The commands that manage a cluster's CA: `token`, `credentials`, `enroll`, `certificate` and `tls`.

pub(super) mod certificate;
pub(super) mod credentials;
pub(super) mod enroll;
mod rollout;
pub(super) mod tls;
pub(super) mod token;

use std::time::Duration;

use hstore_term::{CommandError, ErrorCode, output};

/// Replaces the generic hint of an error code with the remedy that ends the server's message.
pub(super) fn with_own_remedy(error: CommandError) -> CommandError {
    use ErrorCode::{InvalidArgument, TlsFailed, Unsupported};
    match (error.code, error.message().rsplit_once(". ")) {
        (InvalidArgument | TlsFailed | Unsupported, Some((cause, remedy))) => {
            CommandError::new(error.code, cause).hint(remedy)
        }
        _ => error,
    }
}

/// Describes a Unix time as "in 3 h" or "3 h ago".
fn relative_time(time_s: i64) -> String {
    let time = Duration::from_secs(time_s.max(0).unsigned_abs());
    let now = hstore_term::clock::now();
    match time.checked_sub(now) {
        Some(left) => format!("in {}", output::duration(left)),
        None => format!("{} ago", output::duration(now.saturating_sub(time))),
    }
}

/// Formats a serial number as openssl does.
fn format_serial(serial: u64) -> String {
    format!("{serial:016X}")
}
