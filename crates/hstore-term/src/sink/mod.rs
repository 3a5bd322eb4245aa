//! Output that cannot block or fail a server. Each destination has a bounded queue, and a thread
//! that writes it.
//!
//! Invariants:
//! - Only that thread waits for the destination, and it holds no lock meanwhile.
//! - Lines are written in the order of their arrival. Every other line is counted as dropped.
//! - [`flush`] has a time limit. The process must call it before it exits or replaces itself.

mod queue;
mod streams;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use self::queue::Queue;
pub use self::streams::{queue_streams, stdout_error};
pub(crate) use self::streams::{write_stderr, write_stdout};

/// A flush stops waiting for a backlog if no line is written for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A flush also stops waiting for a backlog after this long.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

/// How many lines of the backlog it then keeps, and how long it waits for them.
const LAST_LINES: u64 = 16;
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between attempts to report dropped lines, while no new line arrives.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The time between writes to a full pipe that its creator has made non-blocking.
const WOULD_BLOCK_DELAY: Duration = Duration::from_millis(10);

const STACK_BYTES: usize = 256 * 1024;

/// All sinks of the process.
static SINKS: Mutex<Vec<Arc<Sink>>> = Mutex::new(Vec::new());

/// Formats the line that takes the place of the given number of dropped lines.
pub type Notice = fn(u64) -> String;

/// A destination of lines. It lasts until the process ends.
#[derive(Debug, Default)]
pub struct Sink {
    queue: Mutex<Queue>,
    /// Wakes the writer.
    has_lines: Condvar,
    /// Wakes flushes.
    has_finished_line: Condvar,
    notice: OnceLock<Notice>,
}

impl Sink {
    /// Starts the thread that writes to `destination`.
    pub fn start(destination: impl Write + Send + 'static) -> io::Result<Arc<Sink>> {
        let sink = Arc::new(Sink::default());
        let writer = Writer {
            sink: Arc::clone(&sink),
            destination: Box::new(destination),
            reported: 0,
            is_mid_line: false,
        };
        thread::Builder::new()
            .name("log".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || writer.run())?;
        lock(&SINKS).push(Arc::clone(&sink));
        Ok(sink)
    }

    /// Makes the sink mark its gaps with `notice`. Later calls have no effect.
    pub fn set_notice(&self, notice: Notice) {
        self.notice.get_or_init(|| notice);
    }

    /// Returns the number of lines that did not reach the destination, and never will.
    pub fn dropped(&self) -> u64 {
        lock(&self.queue).dropped
    }

    fn push(&self, line: &[u8]) {
        lock(&self.queue).push(line);
        self.has_lines.notify_one();
    }

    /// Waits for the lines that have arrived so far.
    fn flush_lines(&self) {
        let started_at = Instant::now();
        let mut queue = lock(&self.queue);
        let end = queue.end;
        while queue.is_pending_before(end) && started_at.elapsed() < BACKLOG_TIMEOUT {
            let written = queue.written;
            queue = self.wait(queue, end, STALL_TIMEOUT);
            if queue.written == written {
                break;
            }
        }
        // The last lines say why the process ends, so a slow destination gets them first.
        queue.drop_before(end.saturating_sub(LAST_LINES));
        drop(self.wait(queue, end, LAST_LINES_TIMEOUT));
    }

    /// Waits up to `timeout` for the lines before the number `end`.
    fn wait<'a>(
        &self,
        queue: MutexGuard<'a, Queue>,
        end: u64,
        timeout: Duration,
    ) -> MutexGuard<'a, Queue> {
        let waited = self
            .has_finished_line
            .wait_timeout_while(queue, timeout, |queue| queue.is_pending_before(end));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Each write must be one whole line.
impl Write for &Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until all sinks have written their lines, or are too slow to.
pub fn flush() {
    let sinks = lock(&SINKS).clone();
    for sink in sinks {
        sink.flush_lines();
    }
}

/// Returns whether the process has a sink.
pub fn is_in_use() -> bool {
    !lock(&SINKS).is_empty()
}

/// The state of a sink's thread.
struct Writer {
    sink: Arc<Sink>,
    destination: Box<dyn Write + Send>,
    /// The count of dropped lines that the notices so far add up to.
    reported: u64,
    /// Whether a failed write, as to a full disk, has left part of a line.
    is_mid_line: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            let (line, dropped) = self.next();
            // No line may follow a gap that is not marked.
            let is_marked = self.report(dropped).is_ok();
            if let Some(line) = line {
                let is_written = is_marked && self.write(&line).is_ok();
                lock(&self.sink.queue).finish(is_written);
                self.sink.has_finished_line.notify_all();
            }
        }
    }

    /// Waits for a line, or for the time to retry a notice. Also returns the count of dropped lines,
    /// all of which are older than that line.
    fn next(&self) -> (Option<Box<[u8]>>, u64) {
        let queue = lock(&self.sink.queue);
        let has_lines = &self.sink.has_lines;
        let mut queue = if queue.dropped > self.reported {
            let waited = has_lines.wait_timeout_while(queue, NOTICE_INTERVAL, |it| it.is_empty());
            waited.unwrap_or_else(PoisonError::into_inner).0
        } else {
            let waited = has_lines.wait_while(queue, |it| it.is_empty());
            waited.unwrap_or_else(PoisonError::into_inner)
        };
        (queue.take(), queue.dropped)
    }

    fn report(&mut self, dropped: u64) -> io::Result<()> {
        if dropped > self.reported
            && let Some(notice) = self.sink.notice.get().copied()
        {
            self.write(notice(dropped - self.reported).as_bytes())?;
        }
        self.reported = dropped;
        Ok(())
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_mid_line {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.destination.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => {
                    bytes = &bytes[len..];
                    self.is_mid_line = !bytes.is_empty();
                }
                Err(error) => match error.kind() {
                    io::ErrorKind::Interrupted => {}
                    io::ErrorKind::WouldBlock => thread::sleep(WOULD_BLOCK_DELAY),
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
