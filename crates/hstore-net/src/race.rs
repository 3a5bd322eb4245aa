//! Tries nodes or addresses in order of preference, without waiting for one that does not respond.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

/// The head start of each request over the next, as in Happy Eyeballs (RFC 8305).
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);

/// Starts requests one after another. A slow request keeps running beside the later ones.
pub struct Race<F> {
    waiting: std::vec::IntoIter<F>,
    running: FuturesUnordered<F>,
}

impl<F: Future> Race<F> {
    /// Creates a race in which no request has started yet.
    pub fn new(requests: Vec<F>) -> Race<F> {
        Race {
            waiting: requests.into_iter(),
            running: FuturesUnordered::new(),
        }
    }

    /// Starts further requests until one completes. Returns `None` once all have completed.
    pub async fn next(&mut self) -> Option<F::Output> {
        loop {
            self.running.extend(self.waiting.next());
            if let Ok(output) = timeout(HEAD_START, self.running.next()).await {
                return output;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_request_starts_after_the_head_start_or_a_completion() {
        let started_at = Instant::now();
        let request = async |duration_ms| {
            let start_ms = started_at.elapsed().as_millis();
            sleep(Duration::from_millis(duration_ms)).await;
            (start_ms, duration_ms)
        };
        let mut race = Race::new([10, 5000, 20, 30].map(request).into());
        let mut results = Vec::new();
        while let Some(result) = race.next().await {
            results.push(result);
        }
        assert_eq!(results, [(0, 10), (260, 20), (280, 30), (10, 5000)]);
    }
}
