//! The state hash after each recently applied entry, which a backup stores with that entry.

use std::collections::VecDeque;

use hstore_core::id::LogIndex;

use super::Store;

/// The number of hashes that are kept without a hold, for an archiver that has yet to start.
const LEN_MIN: usize = 1 << 10;

/// The number of hashes that a hold can keep, which take 8 MiB. The oldest are dropped.
const LEN_MAX: usize = 1 << 20;

/// Invariant: `hashes` belong to the consecutive entries before `next`.
#[derive(Default)]
pub(super) struct RecentHashes {
    hashes: VecDeque<u64>,
    next: u64,
    hold: Option<LogIndex>,
}

impl RecentHashes {
    pub(super) fn push(&mut self, index: LogIndex, hash: u64) {
        let held = self.hold.map_or(0, |from| index.0.saturating_sub(from.0));
        while self.hashes.len() > (held as usize).clamp(LEN_MIN - 1, LEN_MAX - 1) {
            self.hashes.pop_front();
        }
        self.hashes.push_back(hash);
        self.next = index.0.saturating_add(1);
    }

    fn get(&self, index: LogIndex) -> Option<u64> {
        let age = self.next.checked_sub(index.0)? as usize;
        let position = self.hashes.len().checked_sub(age)?;
        self.hashes.get(position).copied()
    }
}

impl Store {
    /// Returns the state hash after the entry at `index`, if it is still known.
    pub fn state_hash_at(&self, index: LogIndex) -> Option<u64> {
        self.read().recent_hashes.get(index)
    }

    /// Keeps a bounded number of state hashes from index `from` on, or only the newest ones.
    pub fn hold_state_hashes(&self, from: Option<LogIndex>) {
        self.write().recent_hashes.hold = from;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_kept_from_the_hold_on_within_bounds() {
        let min = LEN_MIN as u64;
        let max = LEN_MAX as u64;
        for (hold, last, first) in [
            (None, min + 9, 10),
            (Some(7), min + 9, 7),
            (Some(7), max + 9, 10),
        ] {
            let mut recent = RecentHashes {
                hold: hold.map(LogIndex),
                ..RecentHashes::default()
            };
            (5..=last).for_each(|index| recent.push(LogIndex(index), index));
            let found = [first - 1, first, last, last + 1].map(|it| recent.get(LogIndex(it)));
            assert_eq!(found, [None, Some(first), Some(last), None]);
        }
    }
}
