//! Rate-limited import progress on stderr.

use std::io::IsTerminal as _;
use std::time::Duration;

use hstore_term::output;
use tokio::time::Instant;

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ImportProgress {
    interval: Duration,
    last: Option<Instant>,
}

impl ImportProgress {
    pub(super) fn new() -> ImportProgress {
        let is_terminal = std::io::stderr().is_terminal();
        ImportProgress {
            interval: if is_terminal {
                TERMINAL_INTERVAL
            } else {
                LOG_INTERVAL
            },
            last: None,
        }
    }

    /// Like [`ImportProgress::new`], but a short operation prints no update.
    pub(super) fn delayed() -> ImportProgress {
        ImportProgress {
            last: Some(Instant::now()),
            ..ImportProgress::new()
        }
    }

    /// Prints a line regardless of the rate limit.
    pub(super) fn print(&mut self, line: impl std::fmt::Display) {
        output::eprint_line(line);
        self.last = Some(Instant::now());
    }

    /// Prints an indented line, unless another was printed recently.
    pub(super) fn update(&mut self, line: impl std::fmt::Display) {
        if self.last.is_none_or(|last| last.elapsed() >= self.interval) {
            self.print(format_args!("  {line}"));
        }
    }
}
