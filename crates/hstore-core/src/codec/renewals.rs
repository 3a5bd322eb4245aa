//! The encoding of the commands for unlogged lease renewals.

use prost::Message;

use super::DecodeError;
use crate::id::{LeaseTime, NodeId, Term};
use crate::renewals::{LeaderId, LogRenewals};

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LeaderIdMessage {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    node: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LogRenewalsMessage {
    #[prost(message, required, tag = "1")]
    leader: LeaderIdMessage,
    #[prost(uint64, tag = "2")]
    through: u64,
    #[prost(sfixed64, repeated, tag = "3")]
    leases: Vec<i64>,
    /// One element per lease.
    #[prost(uint64, repeated, tag = "4")]
    renewed_at: Vec<u64>,
}

impl From<LeaderId> for LeaderIdMessage {
    fn from(leader: LeaderId) -> LeaderIdMessage {
        LeaderIdMessage {
            term: leader.term.0,
            node: leader.node.0,
        }
    }
}

impl From<LeaderIdMessage> for LeaderId {
    fn from(message: LeaderIdMessage) -> LeaderId {
        LeaderId {
            term: Term(message.term),
            node: NodeId(message.node),
        }
    }
}

impl From<&LogRenewals> for LogRenewalsMessage {
    fn from(command: &LogRenewals) -> LogRenewalsMessage {
        let renewals = command.renewals.iter();
        let (leases, renewed_at) = renewals.map(|(lease, at)| (*lease, at.0)).unzip();
        LogRenewalsMessage {
            leader: command.leader.into(),
            through: command.through.0,
            leases,
            renewed_at,
        }
    }
}

impl TryFrom<LogRenewalsMessage> for LogRenewals {
    type Error = DecodeError;

    fn try_from(message: LogRenewalsMessage) -> Result<LogRenewals, DecodeError> {
        if message.leases.len() != message.renewed_at.len() {
            return Err(DecodeError::Malformed("leases and renewal times differ"));
        }
        let renewed_at = message.renewed_at.into_iter().map(LeaseTime);
        Ok(LogRenewals {
            leader: message.leader.into(),
            through: LeaseTime(message.through),
            renewals: message.leases.into_iter().zip(renewed_at).collect(),
        })
    }
}
