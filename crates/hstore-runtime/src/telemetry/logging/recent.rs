//! An in-memory buffer of recent log lines for remote readers.
//!
//! Invariants:
//! - The line count, total size and size of each line are bounded. The oldest lines are dropped
//!   first.
//! - Line numbers are consecutive and never reused, so a reader can detect gaps.
//! - No I/O happens under the lock, so a reader never blocks logging for long.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::{Mutex, PoisonError};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const LINES_MAX: usize = 2000;

/// Maximum total size of the buffered texts.
const BYTES_MAX: usize = 1024 * 1024;

/// Longer texts are truncated.
const LINE_BYTES_MAX: usize = 4096;

/// The latest log records of this process.
pub static RECENT: RecentLogs = RecentLogs::new();

/// A captured log event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The sequence number, starting at 1.
    pub number: u64,
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The name of the log level.
    pub level: &'static str,
    /// The module that logged the event.
    pub target: String,
    /// The message and its fields.
    pub text: String,
}

/// A bounded buffer of log records.
#[derive(Debug)]
pub struct RecentLogs {
    buffer: Mutex<LogBuffer>,
}

#[derive(Debug)]
struct LogBuffer {
    lines: VecDeque<LogRecord>,
    bytes: usize,
    last: u64,
}

/// The result of [`RecentLogs::after`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPage {
    /// Oldest first.
    pub lines: Vec<LogRecord>,
    /// The number of the most recently logged line.
    pub last: u64,
    /// The number of requested lines that were already dropped or exceed the limit.
    pub missed: u64,
}

impl RecentLogs {
    const fn new() -> RecentLogs {
        let buffer = LogBuffer {
            lines: VecDeque::new(),
            bytes: 0,
            last: 0,
        };
        RecentLogs {
            buffer: Mutex::new(buffer),
        }
    }

    /// Returns the newest `limit` lines after line `number`.
    pub fn after(&self, number: u64, limit: usize) -> LogPage {
        let buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        // A number beyond the last line predates a restart, so start from the beginning.
        let number = if number > buffer.last { 0 } else { number };
        let requested = buffer.last - number;
        let count = buffer.lines.len().min(limit).min(requested as usize);
        let lines: Vec<LogRecord> = buffer
            .lines
            .range(buffer.lines.len() - count..)
            .cloned()
            .collect();
        LogPage {
            missed: requested - lines.len() as u64,
            lines,
            last: buffer.last,
        }
    }

    fn add(&self, level: &'static str, target: &str, mut text: String) {
        if text.len() > LINE_BYTES_MAX {
            let boundary = (0..=LINE_BYTES_MAX)
                .rev()
                .find(|index| text.is_char_boundary(*index));
            text.truncate(boundary.unwrap_or(0));
            text.push('…');
        }
        let mut line = LogRecord {
            number: 0,
            time_ms: hstore_net::clock::host_time().as_millis() as u64,
            level,
            target: target.to_owned(),
            text,
        };
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        buffer.last += 1;
        line.number = buffer.last;
        buffer.bytes += line.text.len();
        buffer.lines.push_back(line);
        while buffer.lines.len() > LINES_MAX || buffer.bytes > BYTES_MAX {
            let dropped = buffer.lines.pop_front();
            buffer.bytes -= dropped.map_or(0, |line| line.text.len());
        }
    }
}

/// Copies every log event into [`RECENT`].
#[derive(Clone, Copy, Debug)]
pub(super) struct CaptureLayer;

impl<S: Subscriber> Layer<S> for CaptureLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut text = TextVisitor(String::new());
        event.record(&mut text);
        let metadata = event.metadata();
        RECENT.add(metadata.level().as_str(), metadata.target(), text.0);
    }
}

/// Formats the message and fields of an event like the text log does.
struct TextVisitor(String);

impl Visit for TextVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        let written = if field.name() == "message" {
            write!(self.0, "{value:?}")
        } else {
            write!(self.0, "{}={value:?}", field.name())
        };
        written.expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    fn numbers(page: &LogPage) -> Vec<u64> {
        page.lines.iter().map(|line| line.number).collect()
    }

    #[test]
    fn reader_resumes_after_number_and_learns_missed_count() {
        let recent = RecentLogs::new();
        assert_eq!(recent.after(0, 10).last, 0);
        for index in 1..=5 {
            recent.add("INFO", "hstore", format!("line {index}"));
        }
        let all = recent.after(0, 10);
        assert_eq!(
            (numbers(&all), all.last, all.missed),
            (vec![1, 2, 3, 4, 5], 5, 0)
        );
        let few = recent.after(1, 2);
        assert_eq!((numbers(&few), few.missed), (vec![4, 5], 2));
        let none = recent.after(5, 10);
        assert_eq!((numbers(&none), none.missed), (vec![], 0));
        // The reader's position is from before a restart.
        assert_eq!(numbers(&recent.after(70, 10)), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn oldest_lines_are_dropped_at_line_or_byte_limit() {
        let recent = RecentLogs::new();
        for _ in 0..LINES_MAX + 3 {
            recent.add("INFO", "hstore", "x".to_owned());
        }
        let page = recent.after(0, usize::MAX);
        assert_eq!((page.lines.len(), page.missed), (LINES_MAX, 3));
        for _ in 0..LINES_MAX {
            recent.add("INFO", "hstore", "\u{20ac}".repeat(LINE_BYTES_MAX));
        }
        let page = recent.after(0, usize::MAX);
        let bytes: usize = page.lines.iter().map(|line| line.text.len()).sum();
        assert!(
            bytes <= BYTES_MAX && bytes > BYTES_MAX - 2 * LINE_BYTES_MAX,
            "{bytes}"
        );
        assert_eq!(page.last, 2 * LINES_MAX as u64 + 3);
    }

    #[test]
    fn line_contains_message_and_fields() {
        let subscriber = tracing_subscriber::registry().with(CaptureLayer);
        let before = RECENT.after(0, 0).last;
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(count = 3, name = "n1", "it was so");
        });
        let page = RECENT.after(before, 10);
        let line = page.lines.last().unwrap();
        assert_eq!(
            (line.level, &line.text[..]),
            ("WARN", "it was so count=3 name=\"n1\"")
        );
        assert!(line.target.starts_with("hstore_runtime") && line.time_ms > 0);
    }
}
