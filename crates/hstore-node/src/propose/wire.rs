//! The result of a proposal, and the messages of a forwarding connection. Results are matched to
//! proposals by ID.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::outcome::Outcome;

use crate::raft::wire::LogIdWire;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ForwardRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) items: Vec<RequestItem>,
    /// Whether the sender may apply the proposals before the leader does (ADR 0037).
    #[prost(bool, tag = "2")]
    pub(crate) commits_early: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestItem {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) ttl_ms: u64,
    #[prost(bool, tag = "3")]
    pub(crate) idempotent: bool,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) proposal: Bytes,
    /// Opaque, and empty if the proposal is not traced. The receiver may ignore it.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) trace_context: Bytes,
    /// The proposal's `Share`.
    #[prost(fixed64, tag = "6")]
    pub(crate) client: u64,
    #[prost(uint64, tag = "7")]
    pub(crate) cost: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ForwardResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) items: Vec<ResponseItem>,
    /// Sent only to a follower that commits early.
    #[prost(message, repeated, tag = "2")]
    pub(crate) appended: Vec<Appended>,
}

/// The positions of forwarded proposals in an entry that may not be committed.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Appended {
    #[prost(message, required, tag = "1")]
    pub(crate) entry: LogIdWire,
    /// The proposal ID at each position.
    #[prost(btree_map = "uint32, uint64", tag = "2")]
    pub(crate) ids: BTreeMap<u32, u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ResponseItem {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) status: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) outcome: Bytes,
}

/// The item carries the proposal's outcome.
pub(crate) const DONE: u32 = 0;
/// The proposal was not appended.
pub(crate) const NOT_PROPOSED: u32 = 1;
/// The proposal may have been appended.
pub(crate) const UNKNOWN: u32 = 2;
/// The item carries a part of the outcome. The last part has the status `DONE`.
pub(crate) const PART: u32 = 3;

/// The reason a proposal has no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Not appended: no leader with a quorum was found before the deadline.
    NoQuorum,
    /// Not appended: the receiving node is not the leader.
    NotLeader,
    /// The proposal may have been appended.
    Unknown,
}

pub(crate) type ProposalResult = Result<Outcome, Failure>;
