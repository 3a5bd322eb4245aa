//! Purges the log up to the newest snapshot, except for the entries that spare a follower one.

use std::collections::BTreeMap;
use std::io;

use hstore_core::id::NodeId;

use super::Replication;
use crate::raft::snapshot::SentSnapshot;

/// How much of the log before the newest snapshot is retained. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogRetention {
    /// A tail of at most this many entries and bytes is always retained.
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// The limit for a follower that needs the entries, but does not respond.
    pub(crate) lagging_bytes: u64,
    /// The limit for a follower that is catching up. Without the entries, it would start over from
    /// a snapshot, and might never finish.
    pub(crate) joining_bytes: u64,
}

/// How far a learner has caught up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LearnerProgress {
    /// Empty unless the log after it is retained for the learner.
    pub(crate) snapshot: SentSnapshot,
    /// The last index of the learner, or 0 if none is known, and that of the leader.
    pub(crate) matched: u64,
    pub(crate) last: u64,
}

impl Replication {
    /// Returns the progress of each learner, if this node leads.
    pub(crate) fn join_progress(&self) -> BTreeMap<NodeId, LearnerProgress> {
        let membership = self.apply.applied().borrow().membership.clone();
        let last = self.log.entries.bounds().1.map_or(0, |id| id.index.0);
        let members = self.replica.matched_indexes().into_iter();
        let learners = members.filter(|(node, _)| !membership.is_voter(*node));
        let progress = learners.map(|(node, matched)| {
            let snapshot = self.log.snapshots.sent_to(node).unwrap_or_default();
            (
                node,
                LearnerProgress {
                    snapshot,
                    matched,
                    last,
                },
            )
        });
        progress.collect()
    }

    /// Purges the log. Returns false if more can be purged once the followers have caught up.
    pub(crate) async fn purge(&self, retention: LogRetention) -> io::Result<bool> {
        let Some(covered) = self.log.snapshots.last_log_id().map(|id| id.index.0) else {
            return Ok(true);
        };
        let tail = self
            .log
            .entries
            .keep_from(covered, retention.entries, retention.bytes)
            .await?;
        let matched = self.replica.matched_indexes();
        self.log.snapshots.retain_sent(|node, index| {
            let is_behind = |it: u64| it < index || it + 1 < tail;
            matched.iter().any(|it| it.0 == node && is_behind(it.1))
        });
        let mut keep_from = tail;
        for (node, matched) in matched {
            let sent = self.log.snapshots.sent_to(node);
            let next = sent.map_or(matched, |sent| matched.max(sent.index)) + 1;
            let limit = if self.replica.is_responsive(node) {
                retention.joining_bytes
            } else {
                retention.lagging_bytes
            };
            if next < keep_from {
                let oldest = self.log.entries.keep_from(covered, u64::MAX, limit).await?;
                // A new leader does not know the position of a follower that is down.
                if oldest <= next || matched == 0 && sent.is_none() {
                    keep_from = keep_from.min(next.max(oldest));
                }
            }
        }
        let purged = self.log.entries.bounds().0.map(|purged| purged.index.0);
        if let Some(upto) = keep_from.checked_sub(1)
            && purged < Some(upto)
            && upto <= covered
        {
            let _stopped = self.replica.raft.trigger().purge_log(upto).await;
            self.followers.release_before(keep_from);
        }
        Ok(keep_from == tail)
    }

    /// Returns whether this node leads a member that lacks entries of the newest snapshot.
    pub(crate) fn has_lagging_follower(&self) -> bool {
        let covered = self.log.snapshots.last_log_id().map_or(0, |id| id.index.0);
        self.replica
            .matched_indexes()
            .iter()
            .any(|(_, matched)| *matched < covered)
    }
}
