//! The line that takes the place of dropped ones, in each log format.
//!
//! It is not an event, which would be queued behind the later lines and could be filtered out.

use hstore_term::sink::Notice;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

use super::LogFormat;

const MESSAGE: &str = "dropped log lines because the destination did not accept them";
const TARGET: &str = "hstore_runtime::telemetry::logging";

/// Returns the notice in `format`, or in etcd's format if there is none.
pub(super) fn in_format(format: Option<LogFormat>) -> Notice {
    match format {
        Some(LogFormat::Text) => text,
        Some(LogFormat::Json) => json,
        None => etcd,
    }
}

fn text(lines: u64) -> String {
    format!("{}  WARN {TARGET}: {MESSAGE} lines={lines}\n", now())
}

fn json(lines: u64) -> String {
    let head = format!(r#""timestamp":"{}","level":"WARN""#, now());
    format!(r#"{{{head},"message":"{MESSAGE}","lines":{lines},"target":"{TARGET}"}}"#) + "\n"
}

fn etcd(lines: u64) -> String {
    let head = format!(r#""level":"warn","ts":"{}""#, now());
    format!(r#"{{{head},"caller":"{TARGET}:0","msg":"{MESSAGE}","lines":{lines}}}"#) + "\n"
}

fn now() -> String {
    let mut time = String::new();
    let written = SystemTime.format_time(&mut Writer::new(&mut time));
    written.expect("writing to a String cannot fail");
    time
}
