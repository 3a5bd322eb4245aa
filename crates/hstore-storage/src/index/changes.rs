//! The last few creations and deletions of keys in a leaf. They give the leaf's number of live keys
//! at a recent revision without decoding any record.
//!
//! Invariant: every creation and deletion after the oldest listed revision is listed.

use hstore_core::id::Revision;

const LEN: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentChanges {
    /// Newest first.
    revisions: [Revision; LEN],
    /// Bit `n` is set if change `n` created a key.
    creations: u8,
}

impl RecentChanges {
    /// Returns a revision after which no key was created or deleted.
    pub(super) fn newest(&self) -> Revision {
        self.revisions[0]
    }

    pub(super) fn push(&mut self, revision: Revision, is_creation: bool) {
        if revision < self.newest() {
            return self.forget(revision);
        }
        self.revisions.copy_within(..LEN - 1, 1);
        self.revisions[0] = revision;
        self.creations = self.creations << 1 | u8::from(is_creation);
    }

    /// Discards the list, and records that unknown changes occurred up to `revision`.
    pub(super) fn forget(&mut self, revision: Revision) {
        self.revisions = [self.newest().max(revision); LEN];
    }

    /// Returns the number of live keys at revision `at`, given the current number, or `None` if
    /// the list does not reach back that far.
    pub(super) fn rewind(&self, mut live_keys: u64, at: Revision) -> Option<u64> {
        for (index, revision) in self.revisions.iter().enumerate() {
            if *revision <= at {
                return Some(live_keys);
            }
            // The sum is discarded if it includes a forgotten change, which may make it wrap.
            let is_creation = self.creations >> index & 1 == 1;
            live_keys = live_keys.wrapping_add_signed(if is_creation { -1 } else { 1 });
        }
        None
    }
}
