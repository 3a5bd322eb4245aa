//! The wire format of Raft messages.
//!
//! Invariants:
//! - Decoders do not trust their input, and return `None` if it is inconsistent.
//! - Entry payloads are sent as stored in the log. Large ones get separate frames, so that all
//!   peers share one buffer without copying.

use bytes::Bytes;
use hstore_core::codec;
use openraft::raft::{
    AppendEntriesRequest, AppendError, ConflictHint, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use super::codec::{VoteWire, decode_entry, encode_payload};
use super::lineage::Tenure;
use super::types::{Meta, RaftLogId, TypeConfig, Vote, core_membership, stored_membership};
use crate::peer::{decode, encode};

pub(crate) use crate::raft::types::{LogIdWire, decode_log_id, encode_log_id};

/// The payload size from which a separate frame is used.
const OWN_FRAME_BYTES_MIN: usize = 32 * 1024;

/// The maximum number of entries accepted in one append. openraft is configured to send fewer.
const ENTRIES_MAX: usize = 4096;

/// A follower's response to an append: its last matching entry, or the reason for rejection.
pub(crate) type AppendResult = Result<Option<RaftLogId>, AppendError<TypeConfig>>;

// Votes.

#[derive(Clone, PartialEq, prost::Message)]
struct ElectionWire {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteWire>,
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdWire>,
    #[prost(bool, tag = "3")]
    /// In a request, whether this is a leadership transfer. In a response, whether the vote is
    /// granted.
    flag: bool,
}

pub(crate) fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Bytes {
    encode(&ElectionWire {
        vote: Some(VoteWire::new(&request.vote)),
        last: request.last_log_id.as_ref().map(encode_log_id),
        flag: request.leadership_transfer_from.is_some(),
    })
}

/// Returns the request, and whether it is a leadership transfer. The former leader is not sent.
pub(crate) fn decode_vote_request(bytes: &Bytes) -> Option<(VoteRequest<TypeConfig>, bool)> {
    let wire: ElectionWire = decode(bytes)?;
    let request = VoteRequest::new(wire.vote?.vote(), wire.last.map(decode_log_id));
    Some((request, wire.flag))
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    encode(&ElectionWire {
        vote: Some(VoteWire::new(&response.vote)),
        last: response.last_log_id.as_ref().map(encode_log_id),
        flag: response.vote_granted,
    })
}

pub(crate) fn decode_vote_response(bytes: &Bytes) -> Option<VoteResponse<TypeConfig>> {
    let wire: ElectionWire = decode(bytes)?;
    Some(VoteResponse::new(
        wire.vote?.vote(),
        wire.last.map(decode_log_id),
        wire.flag,
    ))
}

// Leadership transfer.

#[derive(Clone, PartialEq, prost::Message)]
struct TransferWire {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteWire>,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdWire>,
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    encode(&TransferWire {
        vote: Some(VoteWire::new(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(encode_log_id),
    })
}

pub(crate) fn decode_transfer(bytes: &Bytes) -> Option<TransferLeaderRequest<TypeConfig>> {
    let wire: TransferWire = decode(bytes)?;
    Some(TransferLeaderRequest::new(
        wire.vote?.vote(),
        wire.to,
        wire.last.map(decode_log_id),
    ))
}

// Appends and heartbeats.

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AppendWire {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteWire>,
    #[prost(message, optional, tag = "2")]
    prev: Option<LogIdWire>,
    #[prost(message, optional, tag = "3")]
    commit: Option<LogIdWire>,
    #[prost(message, repeated, tag = "4")]
    entries: Vec<EntryWire>,
    /// Whether this is a notice, which gets a response only if it is rejected. Its entries need
    /// not be synced before the next append that is not a notice.
    #[prost(bool, tag = "5")]
    pub(crate) is_notice: bool,
    /// If this is set, the frame only announces an append. These are the lengths of that append's
    /// frames, which follow in fragments.
    #[prost(uint32, repeated, tag = "6")]
    pub(crate) fragmented: Vec<u32>,
    /// Set in the first append on a connection.
    #[prost(message, repeated, tag = "7")]
    pub(crate) lineage: Vec<Tenure>,
    /// If this is set, the frame only reports that the leader has synced this entry.
    #[prost(message, optional, tag = "8")]
    synced: Option<LogIdWire>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EntryWire {
    #[prost(message, optional, tag = "1")]
    id: Option<LogIdWire>,
    /// `None` if the payload follows in a separate frame.
    #[prost(bytes = "bytes", optional, tag = "2")]
    payload: Option<Bytes>,
}

impl AppendWire {
    pub(crate) fn synced(&self) -> Option<(Vote, RaftLogId)> {
        Some((self.vote?.vote(), decode_log_id(self.synced?)))
    }

    /// Returns the number of payloads that follow in separate frames.
    pub(crate) fn frames_to_follow(&self) -> usize {
        let separate = self.entries.iter().filter(|entry| entry.payload.is_none());
        separate.count()
    }
}

/// Encodes an append as a header frame followed by one frame per large payload.
pub(crate) fn encode_append(
    request: &AppendEntriesRequest<TypeConfig>,
    is_notice: bool,
) -> Vec<Bytes> {
    let mut separate = Vec::new();
    let entries = request
        .entries
        .iter()
        .map(|entry| {
            let payload = encode_payload(&entry.payload);
            let payload = if payload.len() < OWN_FRAME_BYTES_MIN {
                Some(payload)
            } else {
                separate.push(payload);
                None
            };
            EntryWire {
                id: Some(encode_log_id(&entry.log_id)),
                payload,
            }
        })
        .collect();
    let header = encode(&AppendWire {
        vote: Some(VoteWire::new(&request.vote)),
        prev: request.prev_log_id.as_ref().map(encode_log_id),
        commit: request.leader_commit.as_ref().map(encode_log_id),
        entries,
        is_notice,
        ..AppendWire::default()
    });
    let mut frames = vec![header];
    frames.append(&mut separate);
    frames
}

/// Encodes the announcement that `frames` follow in fragments.
pub(crate) fn encode_announcement(frames: &[Bytes]) -> Bytes {
    let fragmented = frames.iter().map(|frame| frame.len() as u32).collect();
    encode(&AppendWire {
        fragmented,
        ..AppendWire::default()
    })
}

pub(crate) fn encode_synced(vote: &Vote, id: &RaftLogId) -> Bytes {
    encode(&AppendWire {
        vote: Some(VoteWire::new(vote)),
        synced: Some(encode_log_id(id)),
        ..AppendWire::default()
    })
}

/// Adds the leader's lineage to a header frame. Protobuf merges concatenated messages.
pub(crate) fn add_lineage(header: &[u8], lineage: Vec<Tenure>) -> Bytes {
    let fields = AppendWire {
        lineage,
        ..AppendWire::default()
    };
    [header, &prost::Message::encode_to_vec(&fields)]
        .concat()
        .into()
}

/// Decodes an append from its header and payload frames. Returns `None` if they are inconsistent.
pub(crate) fn decode_append(
    header: AppendWire,
    separate: Vec<Bytes>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    if header.entries.len() > ENTRIES_MAX {
        return None;
    }
    let mut separate = separate.into_iter();
    let vote = header.vote?.vote();
    let mut previous = header.prev.map(decode_log_id);
    let mut next = header.prev.map_or(Some(0), |id| id.index.checked_add(1))?;
    let mut entries = Vec::with_capacity(header.entries.len());
    for entry in header.entries {
        let id = decode_log_id(entry.id?);
        // The log and openraft assert that the IDs are contiguous and increase, up to the vote.
        if next != id.index || previous.replace(id) > Some(id) || id.leader_id > vote.leader_id {
            return None;
        }
        next = next.checked_add(1)?;
        let payload = match entry.payload {
            Some(payload) => payload,
            None => separate.next()?,
        };
        entries.push(decode_entry(id, payload).ok()?);
    }
    if separate.next().is_some() {
        return None;
    }
    Some(AppendEntriesRequest {
        vote,
        prev_log_id: header.prev.map(decode_log_id),
        entries,
        leader_commit: header.commit.map(decode_log_id),
    })
}

#[derive(Clone, PartialEq, prost::Message)]
struct AppendResultWire {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(message, optional, tag = "2")]
    log_id: Option<LogIdWire>,
    #[prost(message, optional, tag = "3")]
    vote: Option<VoteWire>,
    /// Whether the follower serves no watches, so that it may learn of commits late.
    #[prost(bool, tag = "4")]
    is_unwatched: bool,
    #[prost(bool, tag = "5")]
    accepts_fragments: bool,
    /// With a conflict, samples of the follower's log that end with its last entry.
    #[prost(message, optional, tag = "6")]
    hint: Option<HintWire>,
    /// Whether the follower asks to be told which entries the leader has synced.
    #[prost(bool, tag = "7")]
    commits_early: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HintWire {
    #[prost(message, repeated, tag = "1")]
    ids: Vec<LogIdWire>,
}

/// A follower's response to an append or a heartbeat.
pub(crate) struct AppendResponse {
    pub(crate) result: AppendResult,
    /// Whether the follower serves no watches.
    pub(crate) is_unwatched: bool,
    pub(crate) accepts_fragments: bool,
    pub(crate) commits_early: bool,
}

const MATCHING: u32 = 1;
const CONFLICT: u32 = 2;
const HIGHER_VOTE: u32 = 3;

pub(crate) fn encode_append_result(
    result: &AppendResult,
    is_unwatched: bool,
    commits_early: bool,
) -> Bytes {
    let (kind, log_id, vote) = match result {
        Ok(matching) => (MATCHING, matching.as_ref(), None),
        Err(AppendError::Conflict { log_id, .. }) => (CONFLICT, Some(log_id), None),
        Err(AppendError::HigherVote(vote)) => (HIGHER_VOTE, None, Some(vote)),
    };
    let log_id = log_id.map(encode_log_id);
    let vote = vote.map(VoteWire::new);
    let hint = match result {
        Err(AppendError::Conflict {
            hint: Some(hint), ..
        }) => Some(HintWire {
            ids: hint.log_ids.iter().map(encode_log_id).collect(),
        }),
        _ => None,
    };
    encode(&AppendResultWire {
        kind,
        log_id,
        vote,
        is_unwatched,
        accepts_fragments: true,
        hint,
        commits_early,
    })
}

pub(crate) fn decode_append_result(bytes: &Bytes) -> Option<AppendResponse> {
    let wire: AppendResultWire = decode(bytes)?;
    let log_id = wire.log_id.map(decode_log_id);
    let result = match wire.kind {
        MATCHING => Ok(log_id),
        CONFLICT => Err(AppendError::Conflict {
            log_id: log_id?,
            hint: wire.hint.and_then(decode_hint),
        }),
        HIGHER_VOTE => Err(AppendError::HigherVote(wire.vote?.vote())),
        _ => return None,
    };
    Some(AppendResponse {
        result,
        is_unwatched: wire.is_unwatched,
        accepts_fragments: wire.accepts_fragments,
        commits_early: wire.commits_early,
    })
}

fn decode_hint(wire: HintWire) -> Option<ConflictHint<TypeConfig>> {
    let ids: Vec<_> = wire.ids.into_iter().map(decode_log_id).collect();
    // openraft computes the index after each of them.
    let is_valid = ids.is_sorted_by_key(|id| id.index) && ids.iter().all(|id| id.index < u64::MAX);
    is_valid.then(|| ConflictHint::new(ids))
}

// Snapshots. The receiver acknowledges each chunk with an offset, and the whole file with its vote.

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotChunk {
    /// The leader's vote and the snapshot metadata. Set only in the first message.
    #[prost(message, optional, tag = "1")]
    pub(crate) begin: Option<SnapshotBegin>,
    /// The file offset of `bytes`, in all later messages.
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) bytes: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotBegin {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteWire>,
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdWire>,
    #[prost(bytes = "bytes", tag = "3")]
    membership: Bytes,
    #[prost(uint64, tag = "4")]
    pub(crate) len: u64,
    #[prost(message, repeated, tag = "5")]
    pub(crate) lineage: Vec<Tenure>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotAck {
    /// The number of bytes received so far.
    #[prost(uint64, tag = "1")]
    pub(crate) received: u64,
    /// The receiver's vote, set once it has installed the snapshot or rejected the sender's vote.
    #[prost(message, optional, tag = "2")]
    pub(crate) done: Option<VoteWire>,
    /// Non-empty if the transfer failed and the sender must retry.
    #[prost(string, tag = "3")]
    pub(crate) error: String,
}

pub(crate) fn encode_snapshot_begin(
    vote: &Vote,
    meta: &Meta,
    len: u64,
    lineage: Vec<Tenure>,
) -> SnapshotBegin {
    SnapshotBegin {
        vote: Some(VoteWire::new(vote)),
        last: meta.last_log_id.as_ref().map(encode_log_id),
        membership: codec::encode_membership(&core_membership(&meta.last_membership)),
        len,
        lineage,
    }
}

pub(crate) fn decode_snapshot_begin(wire: &SnapshotBegin) -> Option<(Vote, Meta)> {
    let membership = codec::decode_membership(wire.membership.clone()).ok()?;
    let meta = Meta {
        last_log_id: Some(decode_log_id(wire.last?)),
        last_membership: stored_membership(&membership).ok()?,
    };
    if *meta.last_membership.log_id() > meta.last_log_id {
        return None;
    }
    Some((wire.vote?.vote(), meta))
}

#[cfg(test)]
mod tests {

    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::types::LeaderId;
    use crate::raft::types::{Entry, raft_log_id};
    use crate::testing::log_id;
    use openraft::vote::RaftLeaderId;

    #[test]
    fn append_whose_terms_decrease_or_exceed_the_vote_is_rejected() {
        let id = |term, index| RaftLogId::new(LeaderId::new(term, 1), index);
        for (terms, is_valid) in [
            ([1, 2, 3], true),
            ([2, 1, 3], false),
            ([1, 3, 2], false),
            ([1, 2, 4], false),
        ] {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(3, 1),
                prev_log_id: Some(id(terms[0], 0)),
                entries: [id(terms[1], 1), id(terms[2], 2)]
                    .map(Entry::new_blank)
                    .into(),
                leader_commit: None,
            };
            let header = decode(&encode_append(&request, false)[0]).unwrap();
            assert_eq!(
                decode_append(header, Vec::new()).is_some(),
                is_valid,
                "{terms:?}"
            );
        }
    }

    #[test]
    fn append_that_reaches_the_largest_index_is_rejected() {
        let id = |below_max| raft_log_id(log_id(u64::MAX - below_max));
        for (prev, entry, is_valid) in [(2, Some(1), true), (1, Some(0), false), (0, None, false)] {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(id(prev)),
                entries: entry.map(id).map(Entry::new_blank).into_iter().collect(),
                leader_commit: None,
            };
            let header = decode(&encode_append(&request, false)[0]).unwrap();
            assert_eq!(decode_append(header, Vec::new()).is_some(), is_valid);
        }
    }
}
