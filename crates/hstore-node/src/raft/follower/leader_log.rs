//! Compares the leader's log with this node's, and fences this node if they have diverged.

use hstore_core::id::LogId;
use hstore_core::injected_bugs::Bug;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;

use super::Follower;
use crate::damage::Cause;
use crate::raft::lineage::Tenure;
use crate::raft::types::{RaftLogId, TypeConfig, Vote, core_log_id, raft_log_id};

impl Follower {
    /// Fences this node if its leader lacks an entry that is committed here, which means that a
    /// majority has lost it. openraft would truncate that entry, or take it for the leader's.
    pub(super) fn check_leader_log(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let ids = entries
            .chain(&request.prev_log_id)
            .chain(&request.leader_commit);
        self.check_leader_ids(request.vote, ids);
    }

    /// Like `check_leader_log`, for any IDs from the log of the leader with `vote`.
    pub(super) fn check_leader_ids<'a>(
        &self,
        vote: Vote,
        mut ids: impl Iterator<Item = &'a RaftLogId>,
    ) {
        let committed = self.replica.raft.metrics().borrow_watched().local_committed;
        let committed = committed.as_ref().map(core_log_id);
        let Some(committed) = committed.max(self.apply.applied.borrow().last) else {
            return;
        };

        if ids.any(|id| !can_share_log(core_log_id(id), committed)) && self.is_newest(vote) {
            self.replica
                .fence
                .raise(Cause::LeaderLacksEntry(committed.index));
        }
    }

    /// Fences this node unless its leader's lineage continues its own, and otherwise adopts that.
    pub(super) fn check_leader_lineage(&self, vote: Vote, theirs: &[Tenure]) {
        if theirs.is_empty() || !self.is_newest(vote) || Bug::HistoryNotCompared.is_enabled() {
            return;
        }
        let lineage = &self.log.entries.lineage;
        let last = self.log.entries.bounds().1.map(raft_log_id);
        if let Some(id) = last.and_then(|last| lineage.find_reused(last, theirs)) {
            self.replica
                .fence
                .raise(Cause::OtherHistory(core_log_id(&id).index));
        }
        for tenure in theirs {
            self.check_leader_ids(vote, tenure.log_ids().iter());
        }
        if !self.replica.is_fenced() {
            lineage.add(theirs);
        }
    }

    /// Returns false for a deposed leader, which may lack committed entries.
    fn is_newest(&self, vote: Vote) -> bool {
        vote >= self.replica.vote() && Some(vote) >= self.election.contact.lock().newest
    }
}

/// Within one log, IDs increase with their indexes.
fn can_share_log(a: LogId, b: LogId) -> bool {
    a.cmp(&b) == a.index.cmp(&b.index)
}
