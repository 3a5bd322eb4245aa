//! Deliberately injected bugs, used to verify that the simulator detects them (mutation testing).
//!
//! Without the `planted` feature, [`Bug::is_enabled`] is always false and the injection sites compile to
//! nothing. With it (simulator only), one bug can be enabled once per process. That choice is the
//! only global state in this crate. [`BUILT_IN`] identifies such builds, which can be made to lose
//! data.
//!
//! Invariants:
//! - Only `Bug::enable` enables a bug. In particular, no environment variable does.
//! - A name never changes its meaning, because the seeds that detect it are recorded.
//! - Each injection site is a single `if` for one bug and leaves the surrounding code unchanged.

macro_rules! bugs {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal;)*) => {
        /// A bug that the simulator must detect.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $($(#[doc = $doc])* $name,)*
        }

        impl Bug {
            /// All bugs, sorted by name.
            pub const ALL: &'static [Bug] = &[$(Bug::$name,)*];

            /// Returns the stable name of the bug.
            pub fn as_str(self) -> &'static str {
                match self { $(Bug::$name => $text,)* }
            }

            /// Returns a description of the form "defect: consequence".
            pub fn sentence(self) -> &'static str {
                match self { $(Bug::$name => concat!($($doc),*).trim_ascii(),)* }
            }

            /// Returns the bug with the given name.
            pub fn parse(name: &str) -> Option<Bug> {
                Bug::ALL.iter().copied().find(|bug| bug.as_str() == name)
            }
        }

        impl std::fmt::Display for Bug {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

bugs! {
    /// Entries are reported durable before fsync: an acknowledged write can be lost.
    AcknowledgedBeforeSync = "acknowledged-before-sync";
    /// A node over quota rejects writes without raising an alarm: nodes respond inconsistently.
    AlarmOnlyLocal = "alarm-only-local";
    /// An alarm is never cleared: writes are still rejected after space is freed.
    AlarmStays = "alarm-stays";
    /// Flushes and snapshots omit alarms: some nodes apply commands that others reject.
    AlarmsLostInSnapshot = "alarms-lost-in-snapshot";
    /// A late duplicate of an acknowledged request is executed: the request is applied twice.
    AnsweredRequestRunsAgain = "answered-request-runs-again";
    /// Appends ignore the bandwidth and have a fixed deadline: a slow member never catches up.
    AppendsIgnoreBandwidth = "appends-ignore-bandwidth";
    /// A built-in change skips the duplicate check: a retried change is applied twice.
    ChangeAppliedTwice = "change-applied-twice";
    /// Compaction removes records that are visible at the compacted revision: history is lost.
    CompactionOffByOne = "compaction-off-by-one";
    /// `Greater` also matches equal values: a transaction takes the wrong branch.
    CompareOffByOne = "compare-off-by-one";
    /// Corruption in the middle of the WAL is truncated like a torn tail: acknowledged writes are
    /// lost.
    CorruptMiddleCut = "corrupt-middle-cut";
    /// A range with a limit counts only the returned keys: the count is wrong.
    CountIsLimited = "count-is-limited";
    /// A new key's create revision is one too low: etcd's data model is violated.
    CreateRevisionOffByOne = "create-revision-off-by-one";
    /// A manifest lists segments whose names are not synced: a power loss removes them.
    DataSegmentNameNotSynced = "data-segment-name-not-synced";
    /// A manifest lists segments whose contents are not synced: a power loss damages them.
    DataSegmentNotSynced = "data-segment-not-synced";
    /// An entry whose sync is deferred is reported durable: a follower loses acknowledged entries.
    DeferredEntryAcknowledged = "deferred-entry-acknowledged";
    /// A NOSPACE alarm also blocks deletes: space cannot be freed.
    DeletionsNeedRoom = "deletions-need-room";
    /// A no-op command consumes a revision: the revision increases without a change.
    EmptyWriteTakesRevision = "empty-write-takes-revision";
    /// The storage engine is reused after a power loss: unsynced data is missing and replicas
    /// diverge.
    EngineTrustedAfterPowerLoss = "engine-trusted-after-power-loss";
    /// Comparisons against a positive create revision always succeed: fencing has no effect.
    FenceNotCompared = "fence-not-compared";
    /// A follower commits an earlier leader's entry by counting copies: another leader replaces it.
    FollowerCommitsEarlierTerm = "follower-commits-earlier-term";
    /// A follower commits an entry before it has synced it: only the leader's disk has it.
    FollowerCommitsUnsynced = "follower-commits-unsynced";
    /// A follower commits an entry although it and the leader are no quorum: the entry is lost.
    FollowerCommitsWithoutQuorum = "follower-commits-without-quorum";
    /// A follower serves linearizable reads from its local state: reads are stale.
    FollowerReadsItself = "follower-reads-itself";
    /// A token stays valid after a password change or user re-creation: revoked credentials work.
    FormerUserTrusted = "former-user-trusted";
    /// A user function's write skips the duplicate check: a retried change is applied twice.
    FunctionAppliedTwice = "function-applied-twice";
    /// A user function's write ignores the revision that the leader read: an update is lost.
    FunctionGuardIgnored = "function-guard-ignored";
    /// A historical read ignores its revision: it returns current data.
    HistoricalReadShowsNewest = "historical-read-shows-newest";
    /// A follower trusts equal log IDs: it serves wrong reads after the voters are rolled back.
    HistoryNotCompared = "history-not-compared";
    /// A peer with the wrong incarnation is accepted: two nodes share one ID.
    IncarnationNotChecked = "incarnation-not-checked";
    /// A member counts as caught up from its start: the quorum relies on one that is far behind.
    LaggingMemberCounts = "lagging-member-counts";
    /// A learner counts toward the quorum of its reads and renewals: a deposed leader serves them.
    LearnerCountsTowardQuorum = "learner-counts-toward-quorum";
    /// A lease expires one second early: its TTL is not honored.
    LeaseEndsEarly = "lease-ends-early";
    /// Removing a lease does not delete its keys: keys outlive their lease.
    LeaseKeysStay = "lease-keys-stay";
    /// A renewal is acknowledged but not recorded: the lease expires early.
    LeaseRenewedInName = "lease-renewed-in-name";
    /// Flushes and snapshots omit leases: on some nodes, keys refer to unknown leases.
    LeasesLostInSnapshot = "leases-lost-in-snapshot";
    /// A rewritten segment is removed while the manifest lists it: the node cannot restart.
    ListedSegmentRemoved = "listed-segment-removed";
    /// A lock is granted to a waiter whose key was deleted: the lock has two holders.
    LockGrantedWithoutItsKey = "lock-granted-without-its-key";
    /// WAL checksums are not verified: corrupt entries are applied.
    LogChecksumNotChecked = "log-checksum-not-checked";
    /// Startup takes a zeroed WAL tail for a torn write: acknowledged writes disappear.
    LostTailIgnored = "lost-tail-ignored";
    /// Snapshots omit the membership: a node restored from one cannot determine the quorum.
    MembershipLostInSnapshot = "membership-lost-in-snapshot";
    /// `more` is set when the limit is reached exactly: it announces records that do not exist.
    MoreOffByOne = "more-off-by-one";
    /// A node that joins late gets the last allocated ID: a node ID is reused.
    NodeIdReused = "node-id-reused";
    /// The files of any former member ID may be deleted: writes that only they have are lost.
    OnlyCopyDeleted = "only-copy-deleted";
    /// A follower takes the outcome of another leader's entry: it acknowledges a discarded write.
    OutcomeMatchedByIndex = "outcome-matched-by-index";
    /// The outcomes of a batch are reordered: clients receive responses to other requests.
    OutcomesOutOfOrder = "outcomes-out-of-order";
    /// `prev_kv` does not require read permission: a write-only user can read values.
    PreviousNeedsNoRight = "previous-needs-no-right";
    /// A put returns the new value as the previous one: `prev_kv` is wrong.
    PreviousShowsNewValue = "previous-shows-new-value";
    /// A proposal without a request ID is retried after its stream fails: it is applied twice.
    ProposedAgainWithoutRequestId = "proposed-again-without-request-id";
    /// A failed read index round falls back to the previous round's index: reads are stale.
    ReadIndexReused = "read-index-reused";
    /// Reads join a read index round that is already in flight: reads are stale.
    ReadJoinsRoundUnderWay = "read-joins-round-under-way";
    /// A read index is the leader's commit index: a read misses a follower's acknowledged write.
    ReadMissesFollowerCommit = "read-misses-follower-commit";
    /// A read does not wait for the read index to be applied: reads are stale.
    ReadNotWaitingForApplied = "read-not-waiting-for-applied";
    /// A leader serves linearizable reads without confirming its leadership: reads are stale.
    ReadWithoutQuorum = "read-without-quorum";
    /// A damaged store is rebuilt from files that are damaged too: the node cannot restart.
    RebuildFromDamagedFiles = "rebuild-from-damaged-files";
    /// A voter restarts for a repair without its peers' consent: a majority goes out of service.
    RebuildWithoutConsent = "rebuild-without-consent";
    /// Renewals recorded while a `LogRenewals` commits are discarded with it: leases expire early.
    RenewalDroppedWhileLogging = "renewal-dropped-while-logging";
    /// Request IDs are ignored: a retried request is applied twice.
    RequestIdIgnored = "request-id-ignored";
    /// Nested transactions skip authorization: any user can access any key.
    RightsEndAtNesting = "rights-end-at-nesting";
    /// Permissions are checked on receipt instead of at apply time: revoked permissions still work.
    RightsJudgedWhenAsked = "rights-judged-when-asked";
    /// Cached permissions survive a role change: revoked permissions still work on some nodes.
    RightsOutliveTheirRole = "rights-outlive-their-role";
    /// The scrub verifies only sealed WAL segments: damage stays in a node that is reported intact.
    ScrubSkipsActiveSegment = "scrub-skips-active-segment";
    /// A new WAL segment's directory entry is not synced: a power loss silently shortens the log.
    SegmentFolderNotSynced = "segment-folder-not-synced";
    /// Flushes and snapshots omit client sessions: some nodes apply a retried request twice.
    SessionsLostInSnapshot = "sessions-lost-in-snapshot";
    /// The expected settings version is ignored: a conflicting change is applied.
    SettingsChangeUnseen = "settings-change-unseen";
    /// A settings change increments the version twice: a version matches no request.
    SettingsChangedTwice = "settings-changed-twice";
    /// Flushes and snapshots omit settings: an acknowledged change is lost.
    SettingsLostInSnapshot = "settings-lost-in-snapshot";
    /// Cluster-wide settings override per-node settings: nodes use the wrong values.
    SettingsOfNodeOverruled = "settings-of-node-overruled";
    /// A linearizable settings read is served from local state: reads are stale.
    SettingsReadHere = "settings-read-here";
    /// The reconciler ignores pending node type changes: the membership diverges from the settings.
    SettingsWishForgotten = "settings-wish-forgotten";
    /// A stalled leader lowers its read index without hearing from a follower: a read misses a write.
    SilentFollowerIgnored = "silent-follower-ignored";
    /// The log is purged before the snapshot's directory entry is synced: a power loss destroys
    /// both.
    SnapshotFolderNotSynced = "snapshot-folder-not-synced";
    /// A snapshot is renamed before it is synced: a power loss leaves it torn and the log purged.
    SnapshotNotSynced = "snapshot-not-synced";
    /// A snapshot omits its newest revision: a node restored from it diverges.
    SnapshotOneRevisionShort = "snapshot-one-revision-short";
    /// The state hash is reset at startup: replicas have different hashes at the same index.
    StateHashLostAtStart = "state-hash-lost-at-start";
    /// A new leader does not extend open leases: their unlogged renewals are lost.
    TakeoverIgnoresOpenLeases = "takeover-ignores-open-leases";
    /// A rewrite drops a tombstone before the older records of its key: a restart revives the key.
    TombstoneDroppedEarly = "tombstone-dropped-early";
    /// Tombstones are not loaded at startup: a deleted key reappears and replicas diverge.
    TombstoneLost = "tombstone-lost";
    /// Recovery truncates one valid record with the torn tail: an acknowledged write can be lost.
    TornTailCutsGoodRecord = "torn-tail-cuts-good-record";
    /// Log truncation keeps one conflicting entry: the log diverges from the leader's.
    TruncationKeepsOne = "truncation-keeps-one";
    /// The leader and the follower requesting a read index always count as a quorum: reads are
    /// stale.
    TwoAreAlwaysQuorum = "two-are-always-quorum";
    /// Each write in a transaction gets its own revision: transactions are not atomic.
    TxnTakesTwoRevisions = "txn-takes-two-revisions";
    /// An unknown outcome is reported as a definite failure: a failed write may be applied.
    UnknownToldAsFailed = "unknown-told-as-failed";
    /// The leader announces an entry before it has synced it: only the follower's disk has it.
    UnsyncedEntryAnnounced = "unsynced-entry-announced";
    /// Flushes and snapshots omit users and roles: some nodes enforce no permissions.
    UsersLostInSnapshot = "users-lost-in-snapshot";
    /// A re-created key continues its old version: the version does not restart at 1.
    VersionNotReset = "version-not-reset";
    /// The vote is not persisted: a node votes twice in a term or returns to an older term.
    VoteNotPersisted = "vote-not-persisted";
    /// The vote is reported durable before fsync: a node votes twice after a power loss.
    VoteNotSynced = "vote-not-synced";
    /// A lock waiter does not recheck the queue after waking up: the lock has two holders.
    WaiterBelievesItsTurn = "waiter-believes-its-turn";
    /// A lock waiter watches only its own key: it waits forever for a free lock.
    WaiterWatchesItself = "waiter-watches-itself";
    /// A watch on a future revision starts immediately: it delivers events before its start.
    WatchBeginsEarly = "watch-begins-early";
    /// Events that do not fit in a watcher's queue count as delivered: events are lost.
    WatchBlockedEventLost = "watch-blocked-event-lost";
    /// A watch on a compacted revision silently skips ahead: events are lost.
    WatchCompactedSkipped = "watch-compacted-skipped";
    /// A delete at the first revision read from history is skipped: an event is lost.
    WatchDeletionAtStartLost = "watch-deletion-at-start-lost";
    /// A watch canceled by compaction omits the compacted revision: the client sees no reason.
    WatchEndsWithoutRevision = "watch-ends-without-revision";
    /// The delete filter is ignored: watchers receive events that they excluded.
    WatchFilterIgnored = "watch-filter-ignored";
    /// A watch continues after its user loses read access: revoked permissions still work.
    WatchOutlivesItsRights = "watch-outlives-its-rights";
    /// An event's previous record is read one revision too early: `prev_kv` is wrong.
    WatchPreviousOffByOne = "watch-previous-off-by-one";
    /// Progress is reported while a watch on the stream lags: older events follow the notification.
    WatchProgressTooEarly = "watch-progress-too-early";
    /// The last event of a revision is sent in a separate response: a revision is split.
    WatchRevisionSplit = "watch-revision-split";
    /// A watcher skips a revision when switching from history to live events: an event is lost.
    WatchSeamEventLost = "watch-seam-event-lost";
    /// A watcher repeats revisions when switching from history to live events: events arrive twice.
    WatchSeamEventTwice = "watch-seam-event-twice";
    /// A follower does not wait for its witnesses: it serves reads from a deposed leader.
    WitnessesNotAwaited = "witnesses-not-awaited";
}

/// Returns the names of all bugs.
pub fn names() -> impl Iterator<Item = &'static str> {
    Bug::ALL.iter().map(|bug| bug.as_str())
}

/// Whether this build supports bug injection. Must be false in released binaries.
pub const BUILT_IN: bool = cfg!(feature = "planted");

#[cfg(feature = "planted")]
static CHOSEN: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

impl Bug {
    /// Returns whether the bug is enabled in this process.
    #[inline]
    pub fn is_enabled(self) -> bool {
        #[cfg(feature = "planted")]
        let chosen = CHOSEN.get().copied();
        #[cfg(not(feature = "planted"))]
        let chosen = None;
        chosen == Some(self)
    }

    /// Enables the bug. Call before anything else runs. Returns `false` if one is already enabled.
    #[cfg(feature = "planted")]
    pub fn enable(self) -> bool {
        CHOSEN.set(self).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_unique_name_and_description() {
        for (index, bug) in Bug::ALL.iter().enumerate() {
            assert_eq!(Bug::parse(bug.as_str()), Some(*bug));
            let kebab = |c: char| c.is_ascii_lowercase() || c == '-';
            assert!(bug.as_str().chars().all(kebab), "{bug}");
            assert!(bug.sentence().contains(": "), "{bug}: {}", bug.sentence());
            assert!(!Bug::ALL[..index].contains(bug));
        }
        assert_eq!(Bug::parse("no-such-bug"), None);
        assert!(Bug::ALL.len() >= 25);
    }

    #[test]
    fn no_bug_is_enabled_by_default() {
        assert!(Bug::ALL.iter().all(|bug| !bug.is_enabled()));
    }
}
