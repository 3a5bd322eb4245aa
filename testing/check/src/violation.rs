//! Violations reported by the checkers.
//!
//! Invariants:
//!
//! - The string form of each kind is stable, so programs may match on it.
//! - All violations are counted, but only the first [`RETAINED_MAX`] are stored.

use std::fmt;

use hstore_core::id::Revision;

use crate::history::{OperationId, WatchId};

/// Maximum violations stored in full. A single bug can cause millions.
pub const RETAINED_MAX: usize = 100;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        /// The category of a violation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($(#[$doc])* $name,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)*];

            /// Returns the kind's stable identifier.
            pub fn as_str(self) -> &'static str {
                match self { $(Kind::$name => $text,)* }
            }
        }
    };
}

kinds! {
    /// A write's revision was observed before the write was invoked.
    AppliedBeforeInvoked = "applied_before_invoked";
    /// One operation wrote two revisions.
    AppliedTwice = "applied_twice";
    /// A token was accepted after its password was changed or its user was deleted.
    DeadToken = "dead_token";
    /// A client made a fenced write after losing the lock.
    FenceBroken = "fence_broken";
    /// A request was denied despite valid credentials and sufficient permissions.
    LockedOut = "locked_out";
    /// A lock was granted while another client held it.
    LockShared = "lock_shared";
    /// A lock was granted to a key that did not exist.
    LockUnheld = "lock_unheld";
    /// The log contradicts a response.
    LogDiffers = "log_differs";
    /// An acknowledged revision is missing from the log: a lost write.
    LogMissing = "log_missing";
    /// The history itself is invalid and cannot be checked.
    Malformed = "malformed";
    /// No order of the operations on a key produces the recorded responses.
    NotLinearizable = "not_linearizable";
    /// A revision contains data that no operation wrote.
    Phantom = "phantom";
    /// A rejected operation took effect.
    RefusedApplied = "refused_applied";
    /// Two writes have the same revision.
    RevisionReused = "revision_reused";
    /// No write accounts for a revision.
    RevisionSkipped = "revision_skipped";
    /// A response is older than one received before the operation was invoked.
    RevisionWentBack = "revision_went_back";
    /// A write used an older fencing token than an earlier write.
    TokenWentBack = "token_went_back";
    /// A request succeeded without the required permission.
    Unauthorized = "unauthorized";
    /// A progress notification was followed by an event that it covers, or was behind an earlier
    /// message.
    WatchBehindProgress = "watch_behind_progress";
    /// A watch received an event from before its start revision.
    WatchBeforeStart = "watch_before_start";
    /// A watch received a progress notification from before its start revision.
    WatchEarlyNotice = "watch_early_notice";
    /// A watch received an event before the write was invoked.
    WatchForeseen = "watch_foreseen";
    /// A watch skipped an event.
    WatchMissed = "watch_missed";
    /// A watch received revisions out of order.
    WatchOutOfOrder = "watch_out_of_order";
    /// A watch received a message before its creation or after its cancellation.
    WatchPairing = "watch_pairing";
    /// A watch received an event that is not in the log.
    WatchPhantom = "watch_phantom";
    /// The events of one revision were split across responses.
    WatchSplit = "watch_split";
    /// A watch received a duplicate event.
    WatchToldTwice = "watch_told_twice";
    /// A watch received an event that does not match its keys or filters.
    WatchUnwanted = "watch_unwanted";
    /// A watch was canceled without a valid reason.
    WatchWrongEnd = "watch_wrong_end";
    /// An event has the wrong create revision or version, such as an update reported as a creation.
    WatchWrongOrigin = "watch_wrong_origin";
    /// An event has the wrong previous record.
    WatchWrongPrevious = "watch_wrong_previous";
    /// A transaction took the wrong branch.
    WrongBranch = "wrong_branch";
    /// A change to users or roles returned an impossible result.
    WrongChange = "wrong_change";
    /// A range's count differs from the number of keys.
    WrongCount = "wrong_count";
    /// A record has the wrong create revision.
    WrongCreateRevision = "wrong_create_revision";
    /// A delete reported the wrong number of keys.
    WrongDeleted = "wrong_deleted";
    /// A record has the wrong lease.
    WrongLease = "wrong_lease";
    /// A record has the wrong mod revision.
    WrongModRevision = "wrong_mod_revision";
    /// A range's `more` flag is wrong.
    WrongMore = "wrong_more";
    /// A put or delete returned the wrong previous records.
    WrongPrevious = "wrong_previous";
    /// A login succeeded with the wrong password.
    WrongProof = "wrong_proof";
    /// A range has missing, extra or misordered records.
    WrongRecords = "wrong_records";
    /// An operation was rejected for a reason that did not apply.
    WrongRefusal = "wrong_refusal";
    /// A response does not match its request.
    WrongReply = "wrong_reply";
    /// A record has the wrong value.
    WrongValue = "wrong_value";
    /// A record has the wrong version.
    WrongVersion = "wrong_version";
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An observation that a correct store cannot produce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The category.
    pub kind: Kind,
    /// The operations involved, starting with the offending one.
    pub operations: Vec<OperationId>,
    /// The watch involved, if any.
    pub watch: Option<WatchId>,
    /// The revision involved, if any.
    pub revision: Option<Revision>,
    /// A human-readable description of the expected and actual behavior.
    pub sentence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.sentence)
    }
}

/// The violations of one history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Violations {
    retained: Vec<Violation>,
    count: u64,
}

impl Violations {
    pub(crate) fn push(
        &mut self,
        kind: Kind,
        operations: &[OperationId],
        revision: Option<Revision>,
        describe: impl FnOnce() -> String,
    ) {
        self.count += 1;
        if self.has_capacity() {
            self.retained.push(Violation {
                kind,
                operations: operations.to_vec(),
                watch: None,
                revision,
                sentence: describe(),
            });
        }
    }

    pub(crate) fn push_for_watch(
        &mut self,
        kind: Kind,
        watch: WatchId,
        revision: Revision,
        describe: impl FnOnce() -> String,
    ) {
        self.count += 1;
        if self.has_capacity() {
            self.retained.push(Violation {
                kind,
                operations: Vec::new(),
                watch: Some(watch),
                revision: Some(revision),
                sentence: describe(),
            });
        }
    }

    /// Returns whether another violation would be stored, and so is worth describing.
    pub(crate) fn has_capacity(&self) -> bool {
        self.retained.len() < RETAINED_MAX
    }

    /// Appends the violations of another checker.
    pub fn join(&mut self, other: Violations) {
        self.count += other.count;
        let remaining = RETAINED_MAX.saturating_sub(self.retained.len());
        self.retained
            .extend(other.retained.into_iter().take(remaining));
    }

    /// Returns the first violations, up to [`RETAINED_MAX`].
    pub fn retained(&self) -> &[Violation] {
        &self.retained
    }

    /// Returns the total count, including violations that were not retained.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns whether there are no violations.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns whether any retained violation is of this kind.
    pub fn has(&self, kind: Kind) -> bool {
        self.retained.iter().any(|violation| violation.kind == kind)
    }
}
