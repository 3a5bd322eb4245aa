//! Limits the rate of the traffic towards one node. All connections share one queue.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::NodeNumber;

/// A sender waits while the queue takes longer than this to drain.
const QUEUE_MAX: Duration = Duration::from_millis(200);

/// A limit, and the traffic that has passed it.
#[derive(Debug)]
pub struct Bandwidth {
    pub(crate) to: NodeNumber,
    bytes_per_second: u64,
    /// When the queue will be empty, and the bytes that have entered it.
    queue: Mutex<(Instant, u64)>,
}

impl Bandwidth {
    pub(crate) fn new(to: NodeNumber, bytes_per_second: u64) -> Bandwidth {
        Bandwidth {
            to,
            bytes_per_second,
            queue: Mutex::new((Instant::now(), 0)),
        }
    }

    /// Returns the bytes that have been sent to the node.
    pub fn sent_bytes(&self) -> u64 {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).1
    }

    /// Returns how much to read at once, so that one read does not overfill the queue.
    pub(crate) fn chunk_bytes(&self) -> usize {
        (self.bytes_per_second as usize / 50).max(1)
    }

    /// Waits for room in the queue, and returns when `bytes` will have left it.
    pub(crate) async fn enqueue(&self, bytes: usize) -> Instant {
        let departure = {
            let (idle_at, sent) = &mut *self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            *idle_at = Instant::now().max(*idle_at) + time;
            *sent += bytes as u64;
            *idle_at
        };
        if departure > Instant::now() + QUEUE_MAX {
            sleep_until(departure - QUEUE_MAX).await;
        }
        departure
    }
}
