//! The reasons for which a replica is fenced.

use hstore_core::id::LogIndex;
use hstore_core::injected_bugs::Bug;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cause {
    /// Files are damaged, and this node has no other copy of their contents.
    #[error("{0}")]
    Damage(String),
    #[error("the acknowledged entry {0} is missing: the data directory was rolled back")]
    RolledBack(LogIndex),
    #[error("the cluster's data fits the disk only without this member's old data")]
    NoSpace,
    #[error(
        "the leader lacks the committed entry {0}, so a majority has lost writes that only this \
         node's old files have"
    )]
    LeaderLacksEntry(LogIndex),
    #[error(
        "this node's history differs from that of a majority at entry {0}; if they were restored \
         from copies, only this node's old files have the later writes"
    )]
    OtherHistory(LogIndex),
    /// A scrub has found other data than a majority has.
    #[error("{0}")]
    Outvoted(String),
    #[error("an earlier run found that this node's data cannot be trusted")]
    Remembered,
}

impl Cause {
    /// Returns false if the replica's files may have writes that the other members have lost.
    pub(crate) fn leaves_redundant_files(&self) -> bool {
        match self {
            Cause::Damage(_) | Cause::RolledBack(_) | Cause::NoSpace => true,
            Cause::LeaderLacksEntry(_)
            | Cause::OtherHistory(_)
            | Cause::Outvoted(_)
            | Cause::Remembered => Bug::OnlyCopyDeleted.is_enabled(),
        }
    }
}
