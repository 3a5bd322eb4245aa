//! The progress of the state machine, which it publishes to the log and to waiting tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use hstore_core::id::{LogId, LogIndex, NodeId};
use hstore_core::membership::Membership;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: Arc<Membership>,
    /// The members removed since this process started.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The chunks that were slow to apply since then.
    pub(crate) slow_chunks: u64,
}

impl AppliedState {
    /// Returns the applied index, or 0 if nothing has been applied.
    pub(crate) fn index(&self) -> LogIndex {
        self.last.map_or(LogIndex(0), |id| id.index)
    }
}
