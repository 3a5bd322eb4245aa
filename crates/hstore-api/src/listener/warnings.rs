//! Limits the rate of a warning that clients can cause.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// The time of the last warning, and the number that were suppressed since.
pub(super) struct Warnings(Mutex<(Option<Instant>, u64)>);

impl Warnings {
    pub(super) const fn new() -> Warnings {
        Warnings(Mutex::new((None, 0)))
    }

    /// Returns how many warnings were suppressed since the last one, or `None` to suppress it.
    pub(super) fn admit(&self) -> Option<u64> {
        let (last, suppressed) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            *suppressed += 1;
            return None;
        }
        *last = Some(Instant::now());
        Some(std::mem::take(suppressed))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn warnings_are_rate_limited_and_counted() {
        let warnings = Warnings::new();
        assert_eq!([(); 3].map(|()| warnings.admit()), [Some(0), None, None]);
        advance(WARNING_INTERVAL).await;
        assert_eq!([(); 2].map(|()| warnings.admit()), [Some(2), None]);
    }
}
