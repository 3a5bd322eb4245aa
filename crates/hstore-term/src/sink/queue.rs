//! The lines that wait for a sink.
//!
//! Invariants:
//! - The queued lines occupy at most [`QUEUE_BYTES_MAX`].
//! - Only the oldest lines are dropped, so the gap is always at the front, and the last line before
//!   an exit always has room.

use std::collections::VecDeque;

const QUEUE_BYTES_MAX: usize = 1 << 20;

/// A longer line is truncated, so that it cannot displace all others.
const LINE_BYTES_MAX: usize = QUEUE_BYTES_MAX / 4;

/// Approximates the slot of a line and the allocator's header.
const LINE_OVERHEAD_BYTES: usize = 48;

/// Lines are numbered from 0 in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Queue {
    lines: VecDeque<Box<[u8]>>,
    /// The memory that `lines` occupies.
    bytes: usize,
    /// The number of the next line to arrive.
    pub(super) end: u64,
    /// The number of the line that the writer has taken, until it is written or dropped.
    writing: Option<u64>,
    /// The count of lines that were written completely.
    pub(super) written: u64,
    /// The count of lines that were displaced, or whose write failed.
    pub(super) dropped: u64,
}

impl Queue {
    pub(super) fn push(&mut self, line: &[u8]) {
        let line: Box<[u8]> = if line.len() > LINE_BYTES_MAX {
            let head = String::from_utf8_lossy(&line[..LINE_BYTES_MAX]);
            format!("{head}…\n").into_bytes().into()
        } else {
            line.into()
        };
        self.bytes += line.len() + LINE_OVERHEAD_BYTES;
        self.lines.push_back(line);
        self.end += 1;
        while self.bytes > QUEUE_BYTES_MAX {
            self.drop_before(self.start() + 1);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Takes the oldest line. The writer then calls [`Queue::finish`].
    pub(super) fn take(&mut self) -> Option<Box<[u8]>> {
        let number = self.start();
        let line = self.pop()?;
        self.writing = Some(number);
        Some(line)
    }

    pub(super) fn finish(&mut self, is_written: bool) {
        self.writing = None;
        if is_written {
            self.written += 1;
        } else {
            self.dropped += 1;
        }
    }

    /// Returns whether a line before `number` has yet to be written or dropped.
    pub(super) fn is_pending_before(&self, number: u64) -> bool {
        self.writing.unwrap_or(self.start()) < number
    }

    pub(super) fn drop_before(&mut self, number: u64) {
        while self.start() < number && self.pop().is_some() {
            self.dropped += 1;
        }
    }

    /// Returns the number of the oldest queued line.
    fn start(&self) -> u64 {
        self.end - self.lines.len() as u64
    }

    fn pop(&mut self) -> Option<Box<[u8]>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len() + LINE_OVERHEAD_BYTES;
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_for_lines_of_any_size() {
        for (line_bytes, count) in [(0, 50_000), (1000, 2000), (2 * QUEUE_BYTES_MAX, 10)] {
            let mut queue = Queue::default();
            let line = vec![b'x'; line_bytes];
            for _ in 0..count {
                queue.push(&line);
            }
            let sizes = queue.lines.iter().map(|it| it.len() + size_of_val(it));
            assert!(sizes.sum::<usize>() <= QUEUE_BYTES_MAX, "{line_bytes}");
            assert!(queue.lines.len() > 1, "{line_bytes}");
            assert_eq!(queue.dropped + queue.lines.len() as u64, count);
        }
    }
}
