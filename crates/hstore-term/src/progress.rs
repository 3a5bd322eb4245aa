//! Progress of a long operation, as lines on stderr that also suit log files.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::output;

const FIRST_LINE_DELAY: Duration = Duration::from_secs(1);
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// Counts processed bytes. An operation that ends within a second prints nothing.
#[derive(Debug)]
pub struct Progress {
    label: String,
    total_bytes: u64,
    done_bytes: AtomicU64,
    start: Instant,
    /// When the next line is due, in milliseconds after `start`.
    due_ms: AtomicU64,
}

impl Progress {
    /// Starts counting. `label` names the activity, such as `reading the snapshot`. A total of 0
    /// stands for an unknown total.
    pub fn new(label: impl Into<String>, total_bytes: u64) -> Progress {
        Progress {
            label: label.into(),
            total_bytes,
            done_bytes: AtomicU64::new(0),
            start: Instant::now(),
            due_ms: AtomicU64::new(FIRST_LINE_DELAY.as_millis() as u64),
        }
    }

    /// Records more processed bytes, and prints a line if one is due.
    pub fn add(&self, bytes: u64) {
        if let Some(line) = self.advance(bytes, self.start.elapsed()) {
            output::eprint_line(line);
        }
    }

    fn advance(&self, bytes: u64, elapsed: Duration) -> Option<String> {
        let done = self.done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if (elapsed.as_millis() as u64) < self.due_ms.load(Ordering::Relaxed) {
            return None;
        }
        let due_ms = (elapsed + LINE_INTERVAL).as_millis() as u64;
        self.due_ms.store(due_ms, Ordering::Relaxed);
        let label = &self.label;
        Some(match self.total_bytes {
            0 => format!("{label}: {}", output::bytes(done)),
            total => {
                let done = output::bytes(done.min(total));
                let total = output::bytes(total);
                format!("{label}: {done} of {total}")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_rate_limited() {
        let progress = Progress::new("copying", 900);
        let line = |ms| progress.advance(100, Duration::from_millis(ms));
        assert_eq!(line(999), None);
        assert_eq!(line(1000).unwrap(), "copying: 200 B of 900 B");
        assert_eq!(line(2999), None);
        assert_eq!(line(3000).unwrap(), "copying: 400 B of 900 B");
    }
}
