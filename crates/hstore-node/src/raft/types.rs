//! openraft's type configuration, and conversions to and from `hstore_core` types.
//!
//! A payload is encoded once, by the leader that proposes it. The log, the peers and the state
//! machine all see the same bytes.

use std::{fmt, io};

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::membership::{Member, Membership};
use hstore_core::outcome::Outcome;
use openraft::alias::{LogIdOf, StoredMembershipOf};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::vote::RaftLeaderId;
use tokio::sync::mpsc;

use crate::env::TransportError;
use crate::runtime::Runtime;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Vec<Outcome>;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = openraft::EntryPayload<Payload, RaftMembership>;
    type Entry = openraft::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type RaftLogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
/// A membership with the ID of its log entry.
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type RaftMembership = openraft::Membership<u64, Member>;
pub(crate) type Meta = openraft::storage::SnapshotMeta<LeaderId, RaftMembership>;

/// Receives the ID of an entry when the leader appends it.
pub(crate) type AppendHook = mpsc::Sender<LogIdWire>;

/// The application data of a log entry, as stored in the log.
#[derive(Clone, Default)]
pub(crate) struct Payload {
    /// The whole entry payload, its version and kind included (see `raft::codec`).
    pub(crate) bytes: Bytes,
    /// Set only between a proposal and its append.
    pub(crate) on_append: Option<AppendHook>,
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Payload {
        Payload {
            bytes,
            on_append: None,
        }
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Payload) -> bool {
        self.bytes == other.bytes
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct LogIdWire {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    leader: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
}

pub(crate) fn encode_log_id(id: &RaftLogId) -> LogIdWire {
    LogIdWire {
        term: id.leader_id.term,
        leader: id.leader_id.node_id,
        index: id.index,
    }
}

pub(crate) fn decode_log_id(wire: LogIdWire) -> RaftLogId {
    RaftLogId::new(LeaderId::new(wire.term, wire.leader), wire.index)
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub(crate) fn core_log_id(id: &RaftLogId) -> LogId {
    LogId {
        term: Term(id.leader_id.term),
        leader: NodeId(id.leader_id.node_id),
        index: LogIndex(id.index),
    }
}

pub(crate) fn raft_log_id(id: LogId) -> RaftLogId {
    RaftLogId::new(LeaderId::new(id.term.0, id.leader.0), id.index.0)
}

pub(crate) fn core_membership(stored: &StoredMembership) -> Membership {
    core_membership_at(
        stored.log_id().as_ref().map(core_log_id),
        stored.membership(),
    )
}

pub(crate) fn core_membership_at(log_id: Option<LogId>, membership: &RaftMembership) -> Membership {
    Membership {
        log_id,
        voters: membership
            .get_joint_config()
            .iter()
            .map(|config| config.iter().copied().map(NodeId).collect())
            .collect(),
        members: membership
            .nodes()
            .map(|(id, member)| (NodeId(*id), member.clone()))
            .collect(),
    }
}

/// Returns `None` if a voter is not a member.
pub(crate) fn raft_membership(membership: &Membership) -> Option<RaftMembership> {
    let configs = membership
        .voters
        .iter()
        .map(|config| config.iter().map(|id| id.0).collect())
        .collect();
    let nodes: std::collections::BTreeMap<u64, Member> = membership
        .members
        .iter()
        .map(|(id, member)| (id.0, member.clone()))
        .collect();
    RaftMembership::new(configs, nodes).ok()
}

/// Like `raft_membership`, but includes the log ID.
pub(crate) fn stored_membership(membership: &Membership) -> io::Result<StoredMembership> {
    if membership.log_id.is_none() && membership.members.is_empty() {
        return Ok(StoredMembership::default());
    }
    let message = "the stored membership has a voter that is not a member";
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, message);
    let config = raft_membership(membership).ok_or_else(invalid)?;
    let log_id = membership.log_id.map(raft_log_id);
    Ok(StoredMembership::new(log_id, config))
}

pub(super) type RpcError = RPCError<TypeConfig>;

pub(super) fn unreachable(error: &TransportError) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

pub(super) fn network_error(message: &str) -> RpcError {
    RPCError::Network(NetworkError::from_string(message))
}
