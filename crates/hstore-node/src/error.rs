//! The errors of the node API and their stable codes.

use hstore_core::auth::AuthRefusal;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, LogIndex, NodeId};
use hstore_core::outcome::Refusal;

use crate::identity::IdentityError;

/// A failed request. Rejections by the state machine are reported as outcomes instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The principal is not authorized.
    #[error(transparent)]
    Denied(#[from] AuthRefusal),
    /// The input is invalid.
    #[error("{0}")]
    Invalid(&'static str),
    /// The peer address is used by, or reserved for, another member.
    #[error("the peer address is already used by member {0}")]
    AddressTaken(NodeId),
    /// The name is used by another member.
    #[error("the name {name} is already used by member {holder}")]
    NameTaken {
        /// The requested name.
        name: String,
        /// The member that has the name.
        holder: NodeId,
    },
    /// Another membership change is in progress, or this one is unsafe.
    #[error("cannot change the membership now: {0}")]
    MembershipBusy(String),
    /// Too few voters are responding.
    #[error("{0}")]
    Unhealthy(&'static str),
    /// The change would leave less than a majority of the voters running.
    #[error("{0}")]
    TooFewStarted(&'static str),
    /// The learner cannot be promoted yet.
    #[error("member {0} has not caught up or is not running")]
    NotReady(NodeId),
    /// The member is already a voter.
    #[error("member {0} is already a voter")]
    NotALearner(NodeId),
    /// The member is a learner and cannot become leader.
    #[error("member {0} is a learner and cannot become leader")]
    CannotLead(NodeId),
    /// The member does not exist.
    #[error("member {0} not found")]
    MemberNotFound(NodeId),
    /// The member was removed.
    #[error("member {0} was removed from the cluster")]
    MemberRemoved(NodeId),
    /// The request was rejected, by the leader or this node, with an explicit code and message.
    #[error("{reason}")]
    Refused {
        /// The error code.
        code: ErrorCode,
        /// The error message.
        reason: String,
    },
    /// No quorum is reachable. Nothing was proposed.
    #[error("no quorum: a majority of the voters is unreachable; the request was not executed")]
    NoQuorum,
    /// The deadline passed after the write was submitted, so it may still take effect.
    #[error("deadline exceeded after the write was submitted; it may still be applied")]
    OutcomeUnknown,
    /// A bounded queue is full; nothing was proposed.
    #[error("too many pending requests; the request was not executed")]
    Overloaded,
    /// The request does not fit into a log entry.
    #[error("the request exceeds the maximum log entry size")]
    TooLarge,
    /// The deadline of a read passed.
    #[error("deadline exceeded")]
    Timeout,
    /// The node is stopping.
    #[error("the node is stopping")]
    ShuttingDown,
    /// The node stopped itself, for the reason that `Node::failed` returns.
    #[error("the node has stopped: {0}")]
    Stopped(StopReason),
}

impl NodeError {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            NodeError::Denied(refusal) => refusal.code(),
            NodeError::Invalid(_) | NodeError::NameTaken { .. } => ErrorCode::InvalidArgument,
            NodeError::AddressTaken(_) => ErrorCode::PeerAddressTaken,
            NodeError::Unhealthy(_) => ErrorCode::ClusterUnhealthy,
            NodeError::TooFewStarted(_) => ErrorCode::TooFewStarted,
            NodeError::NotReady(_) => ErrorCode::LearnerNotReady,
            NodeError::NotALearner(_) => ErrorCode::NotALearner,
            NodeError::CannotLead(_) => ErrorCode::CannotLead,
            NodeError::MembershipBusy(_) => ErrorCode::MembershipBusy,
            NodeError::MemberNotFound(_) => ErrorCode::NodeNotFound,
            NodeError::MemberRemoved(_) => ErrorCode::NodeRemoved,
            NodeError::Refused { code, .. } => *code,
            NodeError::NoQuorum => ErrorCode::NoQuorum,
            NodeError::OutcomeUnknown => ErrorCode::OutcomeUnknown,
            NodeError::Overloaded => ErrorCode::Overloaded,
            NodeError::TooLarge => ErrorCode::RequestTooLarge,
            NodeError::Timeout => ErrorCode::Timeout,
            NodeError::ShuttingDown => ErrorCode::ShuttingDown,
            NodeError::Stopped(reason) => reason.code(),
        }
    }

    pub(crate) fn refused(code: ErrorCode, reason: String) -> NodeError {
        NodeError::Refused { code, reason }
    }
}

impl From<Refusal> for NodeError {
    fn from(refusal: Refusal) -> NodeError {
        NodeError::refused(refusal.code(), refusal.to_string())
    }
}

/// The reason a node stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// A shutdown was requested.
    #[error("stopped on request")]
    Requested,
    /// The node was removed from the cluster.
    #[error("this node was removed from the cluster; its data directory may be deleted")]
    Removed,
    /// A disk read, write or sync failed.
    #[error("the disk failed: {0}")]
    DiskFailed(String),
    /// The disk is full.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// Data on disk is corrupt.
    #[error("the data is corrupt: {0}")]
    DataCorrupt(String),
    /// An internal invariant was violated.
    #[error("internal error: {0}")]
    Internal(String),
}

impl StopReason {
    /// Returns the stable error code. Writes that are in flight when the node stops get
    /// `outcome_unknown` instead.
    pub fn code(&self) -> ErrorCode {
        match self {
            StopReason::Requested => ErrorCode::ShuttingDown,
            StopReason::Removed => ErrorCode::NodeRemoved,
            StopReason::DiskFailed(_) => ErrorCode::DiskFailed,
            StopReason::DiskFull(_) => ErrorCode::DiskFull,
            StopReason::DataCorrupt(_) => ErrorCode::DataCorrupt,
            StopReason::Internal(_) => ErrorCode::Internal,
        }
    }
}

/// A cause for stopping that the host program must act on. It refines [`StopReason`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    /// Another process runs as this member, at the given peer address.
    #[error("this member is already running at {0}; the data directory is a copy")]
    Duplicate(String),
    /// The committed entry at this index is not understood.
    #[error("log entry {0} needs a newer version of hstore")]
    Outdated(LogIndex),
    /// The node has a new ID and must be restarted to use it.
    #[error("restarting as member {0}")]
    Replaced(NodeId),
    /// Files are damaged. The node must be restarted, which repairs them.
    #[error("restarting to rebuild the damaged store")]
    Rebuilding,
    /// The process or the system is at its limit of open files.
    #[error("out of file descriptors: {0}")]
    OutOfDescriptors(String),
}

/// The reason an incoming peer connection was rejected. The server sends the code and message to
/// the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcceptError {
    /// The peer belongs to another cluster.
    #[error("this node belongs to cluster {ours}, the peer to cluster {theirs}")]
    OtherCluster {
        /// This node's cluster.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The peer meant to reach a different node.
    #[error("this is node {ours}, but the peer expected node {wanted}")]
    OtherNode {
        /// This node.
        ours: NodeId,
        /// The node that the peer expected.
        wanted: NodeId,
    },
    /// The peer has a member's ID but a different incarnation: its data directory was wiped or
    /// copied.
    #[error("node {0} joined with a different data directory; join again under a new ID")]
    OtherIncarnation(NodeId),
    /// The peer was removed.
    #[error("node {0} was removed from the cluster")]
    Removed(NodeId),
    /// The peer runs a release before the previous one.
    #[error(
        "node {0} runs a release before 0.5.0, which cannot run beside this one; upgrade to each \
         release in turn, or stop all nodes and upgrade them together"
    )]
    Outdated(NodeId),
    /// The peer is not a known member.
    #[error("node {0} is not a member of the cluster")]
    Unknown(NodeId),
    /// This node is stopping or has too many peer connections.
    #[error("this node is not accepting connections")]
    Unavailable,
}

impl AcceptError {
    /// Returns the stable error code.
    pub fn code(self) -> ErrorCode {
        match self {
            AcceptError::OtherCluster { .. }
            | AcceptError::OtherNode { .. }
            | AcceptError::OtherIncarnation(_) => ErrorCode::ClusterMismatch,
            AcceptError::Outdated(_) => ErrorCode::FormatTooNew,
            AcceptError::Removed(_) => ErrorCode::NodeRemoved,
            AcceptError::Unknown(_) => ErrorCode::NodeNotFound,
            AcceptError::Unavailable => ErrorCode::ShuttingDown,
        }
    }
}

/// A failure to start a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The data directory has no identity file.
    #[error("the data directory has no identity file")]
    NoIdentity,
    /// The identity is not assigned to a cluster yet.
    #[error("the data directory does not belong to a cluster yet")]
    NoCluster,
    /// The identity, the log or a snapshot is corrupt.
    #[error("the data directory is corrupt: {0}")]
    Corrupt(String),
    /// The identity, the log or a snapshot has a newer format.
    #[error("the data directory was written by a newer version of hstore: {0}")]
    TooNew(String),
    /// A disk operation failed.
    #[error("the disk failed: {0}")]
    Disk(String),
    /// The disk is full.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// An internal invariant was violated.
    #[error("internal error: {0}")]
    Internal(String),
}

impl StartError {
    /// Returns the stable error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            StartError::NoIdentity | StartError::NoCluster => ErrorCode::DataUnusable,
            StartError::Corrupt(_) => ErrorCode::DataCorrupt,
            StartError::TooNew(_) => ErrorCode::FormatTooNew,
            StartError::Disk(_) => ErrorCode::DiskFailed,
            StartError::DiskFull(_) => ErrorCode::DiskFull,
            StartError::Config(_) => ErrorCode::InvalidConfig,
            StartError::Internal(_) => ErrorCode::Internal,
        }
    }
}

impl From<IdentityError> for StartError {
    fn from(error: IdentityError) -> StartError {
        match error {
            IdentityError::Corrupt => StartError::Corrupt(error.to_string()),
            IdentityError::TooNew { .. } => StartError::TooNew(error.to_string()),
            IdentityError::Disk(_) => StartError::Disk(error.to_string()),
        }
    }
}
