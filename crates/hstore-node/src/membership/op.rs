//! Operations that must run on the leader, and their encoding in the peer protocol.

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::membership::Member;
use hstore_core::settings::NodeType;

use crate::error::NodeError;
use crate::peer::wire::{IndexWire, encode_progress};
use crate::peer::{Rejection, decode_request, encode, kind};
use crate::status::JoinProgress;

/// A membership or leadership operation that must run on the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaderOp {
    AdvanceJoin(NodeId, Member),
    Transfer(Option<NodeId>),
    SetType(NodeId, NodeType),
    CheckType(NodeId, NodeType),
    CheckAdd(NewMember),
    Update(NodeId, Member),
    Promote(NodeId),
    Remove(NodeId),
}

/// The result of a successful [`LeaderOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpReply {
    Join(JoinProgress),
    NewLeader(NodeId),
    Done,
}

impl OpReply {
    pub(crate) fn encode(self) -> Bytes {
        match self {
            OpReply::Join(progress) => encode_progress(progress),
            OpReply::NewLeader(node) => encode(&IndexWire { index: node.0 }),
            OpReply::Done => Bytes::new(),
        }
    }
}

impl LeaderOp {
    /// Returns whether an unconfirmed attempt may have made a lasting change.
    pub(crate) fn is_mutation(&self) -> bool {
        matches!(
            self,
            LeaderOp::SetType(..)
                | LeaderOp::Update(..)
                | LeaderOp::Promote(_)
                | LeaderOp::Remove(_)
        )
    }

    /// Returns whether `refusal` is how the leader rejects this operation once it has been applied.
    pub(crate) fn is_already_applied(&self, refusal: &NodeError) -> bool {
        matches!(
            (self, refusal.code()),
            (LeaderOp::Remove(_), ErrorCode::NodeNotFound)
                | (LeaderOp::Promote(_), ErrorCode::NotALearner)
        )
    }

    /// Returns the request kind and body. `is_own_report` marks an update in which a member reports
    /// its own addresses.
    pub(crate) fn encode(&self, is_own_report: bool) -> (u32, Bytes) {
        let id = |NodeId(index)| encode(&IndexWire { index });
        let typed = |NodeId(node), to| {
            let voter = to == NodeType::Voter;
            encode(&MemberTypeWire { node, voter })
        };
        let record = |NodeId(node), member: Member| {
            encode(&MemberWire {
                node,
                name: member.name,
                peer_address: member.peer_address,
                client_address: member.client_address,
                incarnation: member.incarnation.0,
                started_as: member.started_as,
                is_own_report,
            })
        };
        match self.clone() {
            LeaderOp::AdvanceJoin(node, member) => (kind::ADVANCE_JOIN, record(node, member)),
            LeaderOp::Update(node, member) => (kind::UPDATE_MEMBER, record(node, member)),
            LeaderOp::Transfer(to) => (kind::MOVE_LEADER, id(to.unwrap_or(NodeId(0)))),
            LeaderOp::Promote(node) => (kind::PROMOTE, id(node)),
            LeaderOp::Remove(node) => (kind::REMOVE, id(node)),
            LeaderOp::SetType(node, to) => (kind::SET_TYPE, typed(node, to)),
            LeaderOp::CheckType(node, to) => (kind::CHECK_TYPE, typed(node, to)),
            LeaderOp::CheckAdd(member) => (kind::CHECK_ADD, encode(&member)),
        }
    }

    /// The inverse of [`LeaderOp::encode`].
    pub(crate) fn decode(kind: u32, body: &Bytes) -> Result<(LeaderOp, bool), Rejection> {
        let id = || decode_request(body).map(|IndexWire { index }| NodeId(index));
        let typed = |op: fn(NodeId, NodeType) -> LeaderOp| {
            let MemberTypeWire { node, voter } = decode_request(body)?;
            let to = if voter {
                NodeType::Voter
            } else {
                NodeType::Learner
            };
            Ok((op(NodeId(node), to), false))
        };
        let record = |op: fn(NodeId, Member) -> LeaderOp| {
            let wire: MemberWire = decode_request(body)?;
            let member = Member {
                name: wire.name,
                peer_address: wire.peer_address,
                client_address: wire.client_address,
                incarnation: Incarnation(wire.incarnation),
                started_as: wire.started_as,
            };
            Ok((op(NodeId(wire.node), member), wire.is_own_report))
        };
        match kind {
            kind::ADVANCE_JOIN => record(LeaderOp::AdvanceJoin),
            kind::UPDATE_MEMBER => record(LeaderOp::Update),
            kind::MOVE_LEADER => Ok((
                LeaderOp::Transfer(Some(id()?).filter(|to| to.0 != 0)),
                false,
            )),
            kind::PROMOTE => Ok((LeaderOp::Promote(id()?), false)),
            kind::REMOVE => Ok((LeaderOp::Remove(id()?), false)),
            kind::SET_TYPE => typed(LeaderOp::SetType),
            kind::CHECK_TYPE => typed(LeaderOp::CheckType),
            kind::CHECK_ADD => Ok((LeaderOp::CheckAdd(decode_request(body)?), false)),
            _ => Err(Rejection::new(
                ErrorCode::Unsupported,
                "this version does not support the peer request",
            )),
        }
    }
}

/// A failed leader operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OpError {
    /// The operation may succeed shortly, on this leader or another one.
    Retry,
    /// Like `Retry`, with the error to report if the deadline passes first. Its code is `Timeout`.
    Waiting(NodeError),
    /// Like `Retry`, but the operation may have been applied, or may still be.
    Unknown,
    /// The operation was rejected and must not be retried.
    Rejected(NodeError),
}

impl From<NodeError> for OpError {
    fn from(error: NodeError) -> OpError {
        OpError::Rejected(error)
    }
}

impl OpError {
    /// Converts the error for a response to a peer.
    pub(crate) fn into_rejection(self) -> Rejection {
        match self {
            OpError::Retry => Rejection::new(
                ErrorCode::NoQuorum,
                "the operation cannot be performed right now",
            ),
            OpError::Unknown => Rejection::new(
                ErrorCode::OutcomeUnknown,
                "the operation may still be applied",
            ),
            OpError::Waiting(error) | OpError::Rejected(error) => error.into(),
        }
    }

    /// Converts an error response from the leader.
    pub(crate) fn from_rejection(rejection: Rejection) -> OpError {
        match rejection.code {
            ErrorCode::NoQuorum | ErrorCode::ShuttingDown => OpError::Retry,
            code @ ErrorCode::Timeout => {
                OpError::Waiting(NodeError::refused(code, rejection.reason))
            }
            ErrorCode::OutcomeUnknown => OpError::Unknown,
            code => OpError::Rejected(NodeError::refused(code, rejection.reason)),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct MemberWire {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    peer_address: String,
    #[prost(string, tag = "4")]
    client_address: String,
    #[prost(fixed64, tag = "5")]
    incarnation: u64,
    #[prost(string, optional, tag = "6")]
    started_as: Option<String>,
    /// Set if the member reports its own addresses, as opposed to an operator changing them.
    #[prost(bool, tag = "7")]
    is_own_report: bool,
}

/// A member that is about to be added.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NewMember {
    #[prost(string, tag = "1")]
    pub(crate) peer_address: String,
    #[prost(bool, tag = "2")]
    pub(crate) learner: bool,
}

/// A member and its requested type.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct MemberTypeWire {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bool, tag = "2")]
    voter: bool,
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::voters;

    #[test]
    fn operations_match_golden_bytes() {
        let node = NodeId(2);
        let member = || voters(1, &[2]).members[&node].clone();
        let record =
            b"\x08\x02\x12\x02n2\x1a\x04n2:1\x22\x04n2:2\x29\xc8\0\0\0\0\0\0\0\x32\x08started2";
        let own_report = [&record[..], &[56, 1]].concat();
        let learner = NewMember {
            peer_address: "a".to_owned(),
            learner: true,
        };
        for (op, kind, fields) in [
            (LeaderOp::AdvanceJoin(node, member()), 7, &record[..]),
            (LeaderOp::Remove(node), 8, &[8, 2]),
            (LeaderOp::Transfer(Some(node)), 9, &[8, 2]),
            (LeaderOp::Transfer(None), 9, &[]),
            (LeaderOp::Update(node, member()), 10, &own_report),
            (LeaderOp::CheckAdd(learner), 12, &[10, 1, b'a', 16, 1]),
            (LeaderOp::Promote(node), 13, &[8, 2]),
            (LeaderOp::CheckType(node, NodeType::Learner), 14, &[8, 2]),
            (LeaderOp::SetType(node, NodeType::Voter), 15, &[8, 2, 16, 1]),
        ] {
            let body = Bytes::from([&[1], fields].concat());
            let is_own = fields == own_report;
            assert_eq!(op.encode(is_own), (kind, body.clone()));
            assert_eq!(LeaderOp::decode(kind, &body), Ok((op, is_own)));
        }
    }
}
