//! The commands that account for lease renewals which a leader acknowledged before it logged them
//! (ADR 0008).

use crate::id::{LeaseTime, NodeId, Term};

/// Identifies one period of leadership. Later leaders compare greater, even within a term. The
/// default value precedes every leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderId {
    /// The leader's term.
    pub term: Term,
    /// The leader's node ID.
    pub node: NodeId,
}

/// Logs renewals that were already acknowledged. Applying it again has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRenewals {
    /// The leader that acknowledged them. The command is ignored after a later leader's takeover.
    pub leader: LeaderId,
    /// Every renewal before this time is in this command or an earlier one.
    pub through: LeaseTime,
    /// The ID of each lease and the time of its latest renewal.
    pub renewals: Vec<(i64, LeaseTime)>,
}
