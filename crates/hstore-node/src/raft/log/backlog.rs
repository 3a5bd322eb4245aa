//! The log's support for continuous backup: the time of each entry, and a bounded hold on purging.
//!
//! Invariant: nothing is recorded or held unless an archiver has set a hold.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use hstore_core::id::LogIndex;
use tokio::time::Instant;

use crate::sync::Mutex;

/// The maximum number of recorded appends, which take 6 MiB. The oldest are dropped.
const APPENDS_MAX: usize = 1 << 18;

/// Keeps the entries from `from` on in the log, but no more than `bytes_max` behind a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) from: LogIndex,
    pub(crate) bytes_max: u64,
}

/// The entries that are waiting to be archived.
#[derive(Default)]
pub(in crate::raft) struct Backlog {
    /// Mirrors `hold`, so that an append takes no lock without an archiver.
    is_active: AtomicBool,
    hold: Mutex<Option<Hold>>,
    /// The first index and the time of each append, in log order.
    appends: Mutex<VecDeque<(u64, Instant)>>,
}

impl Backlog {
    pub(in crate::raft) fn hold(&self) -> Option<Hold> {
        *self.hold.lock()
    }

    pub(super) fn set_hold(&self, hold: Option<Hold>) {
        *self.hold.lock() = hold;
        self.is_active.store(hold.is_some(), Ordering::Relaxed);
        let mut appends = self.appends.lock();
        let Some(hold) = hold else {
            return *appends = VecDeque::new();
        };
        let started = appends.partition_point(|(first, _)| *first <= hold.from.0);
        appends.drain(..started.saturating_sub(1));
    }

    /// Records that the entries from `first` on are appended now, replacing any truncated ones.
    pub(in crate::raft) fn record_append(&self, first: u64) {
        if !self.is_active.load(Ordering::Relaxed) {
            return;
        }
        let mut appends = self.appends.lock();
        while appends.pop_back_if(|(index, _)| *index >= first).is_some() {}
        if appends.len() == APPENDS_MAX {
            appends.pop_front();
        }
        appends.push_back((first, Instant::now()));
    }

    pub(in crate::raft) fn appended_at(&self, index: LogIndex) -> Option<Instant> {
        let appends = self.appends.lock();
        let started = appends.partition_point(|(first, _)| *first <= index.0);
        Some(appends[started.checked_sub(1)?].1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entry_has_the_time_of_its_last_append() {
        let backlog = Backlog::default();
        let start = Instant::now();
        let hold = |from| {
            let from = LogIndex(from);
            let bytes_max = 0;
            backlog.set_hold(Some(Hold { from, bytes_max }));
        };
        let seconds = |index| Some((backlog.appended_at(LogIndex(index))? - start).as_secs());
        backlog.record_append(1);
        hold(0);
        // The last append replaces the entries from 6 on.
        for first in [2, 4, 7, 6] {
            tokio::time::advance(Duration::from_secs(1)).await;
            backlog.record_append(first);
        }
        let times = [1, 2, 3, 5, 6, 7].map(seconds);
        assert_eq!(times, [None, Some(1), Some(1), Some(2), Some(4), Some(4)]);
        hold(5);
        assert_eq!([3, 5].map(seconds), [None, Some(2)]);
    }
}
