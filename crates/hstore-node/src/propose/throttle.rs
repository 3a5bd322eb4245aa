//! Limits the bytes that a leader appends to its log.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

const UNLIMITED: i64 = i64::MAX;

/// The bytes that may still be proposed. A large proposal can overdraw them.
#[derive(Debug)]
pub(crate) struct Throttle(AtomicI64);

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle(UNLIMITED.into())
    }
}

impl Throttle {
    /// Allows `bytes` more, starting from none if there was no limit. `None` removes the limit.
    pub(crate) fn grant(&self, bytes: Option<u64>) {
        self.0.update(Relaxed, Relaxed, |left| match bytes {
            None => UNLIMITED,
            Some(bytes) if left == UNLIMITED => 0_i64.saturating_add_unsigned(bytes),
            Some(bytes) => left.saturating_add_unsigned(bytes),
        });
    }

    pub(super) fn available(&self) -> usize {
        usize::try_from(self.0.load(Relaxed).max(0)).unwrap_or(usize::MAX)
    }

    pub(super) fn consume(&self, bytes: usize) {
        let consume = |left| (left != UNLIMITED).then(|| left - bytes as i64);
        let _unlimited = self.0.try_update(Relaxed, Relaxed, consume);
    }
}
