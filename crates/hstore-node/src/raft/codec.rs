//! Encodes entry payloads and votes for the log and for replication.
//!
//! An entry payload is a version byte, a kind byte and a body. The body is empty for a blank entry,
//! and otherwise a batch, a membership or a cluster version. A vote is a version byte and a
//! protobuf message.
//!
//! Invariants:
//! - Every format that was ever written stays readable.
//! - Decoders never panic and never trust a length field.

use bytes::{BufMut, Bytes, BytesMut};
use hstore_core::auth::{AuthCommand, CredentialsCommand};
use hstore_core::codec::{self, Batch, BatchSummary};
use hstore_core::command::{Command, Proposal};
use hstore_core::id::LeaseTime;
use hstore_core::stamp::WallTime;
use hstore_core::version::ClusterVersion;
use openraft::EntryPayload;
use openraft::vote::{RaftLeaderId, RaftVote};
use prost::Message;

use super::types::{
    Entry, LeaderId, Payload, RaftLogId, RaftMembership, Vote, core_membership_at, raft_membership,
};

/// The version byte of entry payloads.
const ENTRY_VERSION: u8 = 1;
/// The version byte of cluster version entries. Releases that predate them refuse it, and so cannot
/// follow the log past that point.
const ENTRY_VERSION_2: u8 = 2;
/// The version byte of votes.
const VOTE_VERSION: u8 = 1;

const KIND_BLANK: u8 = 0;
const KIND_BATCH: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;
const KIND_CLUSTER_VERSION: u8 = 3;

/// The length of the version and kind bytes.
const HEADER_LEN: usize = 2;

/// An error decoding bytes from disk or from a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("{0} is malformed")]
    Malformed(&'static str),
    #[error("{item} has format version {found}, which this version of hstore does not support")]
    TooNew { item: &'static str, found: u8 },
}

/// The body of an entry payload. Batches and memberships are still encoded.
pub(crate) enum Body {
    Blank,
    Batch(Bytes),
    Membership(Bytes),
    ClusterVersion(ClusterVersion),
}

/// Encodes an entry that raises the cluster version.
pub(crate) fn encode_cluster_version(version: ClusterVersion) -> Payload {
    let mut bytes = vec![ENTRY_VERSION_2, KIND_CLUSTER_VERSION];
    bytes.put_u32_le(version.0);
    Bytes::from(bytes).into()
}

/// Builds an entry payload from encoded proposals and the leader's two clocks.
pub(crate) fn encode_batch(
    time: LeaseTime,
    wall_time: Option<WallTime>,
    proposals: Vec<&Bytes>,
) -> Payload {
    let batch = Batch { time, proposals };
    let mut bytes = BytesMut::with_capacity(
        HEADER_LEN
            + batch.encoded_len()
            + wall_time.map_or(0, |it| 1 + prost::encoding::encoded_len_varint(it.ms)),
    );
    bytes.put_u8(ENTRY_VERSION);
    bytes.put_u8(KIND_BATCH);
    batch.encode_at(wall_time, &mut bytes);
    bytes.freeze().into()
}

pub(crate) fn encode_payload(payload: &EntryPayload<Payload, RaftMembership>) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[ENTRY_VERSION, KIND_BLANK]),
        EntryPayload::Normal(payload) => payload.bytes.clone(),
        EntryPayload::Membership(membership) => {
            let body = codec::encode_membership(&core_membership_at(None, membership));
            Bytes::from([&[ENTRY_VERSION, KIND_MEMBERSHIP], &body[..]].concat())
        }
    }
}

pub(crate) fn decode_body(bytes: &Bytes) -> Result<Body, CodecError> {
    const ITEM: &str = "a log entry";
    match (bytes.first(), bytes.get(1)) {
        (Some(&ENTRY_VERSION), Some(&KIND_BLANK)) if bytes.len() == HEADER_LEN => Ok(Body::Blank),
        (Some(&ENTRY_VERSION), Some(&KIND_BATCH)) => Ok(Body::Batch(bytes.slice(HEADER_LEN..))),
        (Some(&ENTRY_VERSION), Some(&KIND_MEMBERSHIP)) => {
            Ok(Body::Membership(bytes.slice(HEADER_LEN..)))
        }
        (Some(&ENTRY_VERSION_2), Some(&KIND_CLUSTER_VERSION)) => {
            let body = bytes[HEADER_LEN..].try_into();
            let version = u32::from_le_bytes(body.map_err(|_length| CodecError::Malformed(ITEM))?);
            Ok(Body::ClusterVersion(ClusterVersion(version)))
        }
        (Some(&found), _) if found > ENTRY_VERSION_2 => {
            Err(CodecError::TooNew { item: ITEM, found })
        }
        _ => Err(CodecError::Malformed(ITEM)),
    }
}

/// Returns the encoded proposals in a log entry's payload, in apply order. The result is empty if
/// the payload is not a valid batch.
pub fn encoded_proposals(payload: &Bytes) -> Vec<Bytes> {
    let Ok(Body::Batch(batch)) = decode_body(payload) else {
        return Vec::new();
    };
    let proposals = Batch::decode(batch).map(|batch| batch.proposals);
    proposals.unwrap_or_default()
}

/// Returns the time of day and the lease time of a batch. A batch from before cluster version 5
/// has only the latter.
pub fn entry_times(payload: &Bytes) -> (Option<WallTime>, Option<LeaseTime>) {
    let Ok(Body::Batch(batch)) = decode_body(payload) else {
        return (None, None);
    };
    match Batch::times(&batch) {
        Some((wall_time, lease_time)) => (Some(wall_time), Some(lease_time)),
        None => (None, Batch::decode(batch).ok().map(|it| it.time)),
    }
}

/// Removes the proposals that carry the trust document from an entry's payload. Also returns the
/// timestamp if the entry is a batch.
pub(super) fn without_trust(payload: Bytes) -> (Bytes, Option<LeaseTime>) {
    let Ok(Body::Batch(body)) = decode_body(&payload) else {
        return (payload, None);
    };
    let Ok(batch) = Batch::decode(body.clone()) else {
        return (payload, None);
    };
    if !BatchSummary::from_encoded(body).changes_trust {
        return (payload, Some(batch.time));
    }
    let is_kept = |bytes: &&Bytes| {
        let command = Proposal::decode((*bytes).clone()).map(|proposal| proposal.command);
        !matches!(command, Ok(Command::ReplaceTrust(_)))
    };
    let kept = batch.proposals.iter().filter(is_kept).collect();
    (
        encode_batch(batch.time, entry_times(&payload).0, kept).bytes,
        Some(batch.time),
    )
}

/// Replaces the signing keys in an entry's payload with those that a backup may hold.
pub fn without_signing_keys(payload: Bytes) -> Bytes {
    let batch = match decode_body(&payload) {
        Ok(Body::Batch(body)) if BatchSummary::from_encoded(body.clone()).changes_auth => {
            Batch::decode(body)
        }
        _ => return payload,
    };
    let Ok(mut batch) = batch else {
        return payload;
    };
    for bytes in &mut batch.proposals {
        let Ok(mut proposal) = Proposal::decode(bytes.clone()) else {
            continue;
        };
        let key = match &mut proposal.command {
            Command::Auth(AuthCommand::Enable { key }) => key,
            Command::Credentials(command) => match &mut **command {
                CredentialsCommand::RotateKey { key } => key,
                _ => continue,
            },
            _ => continue,
        };
        *key = key.for_backup();
        *bytes = proposal.encode();
    }
    encode_batch(
        batch.time,
        entry_times(&payload).0,
        batch.proposals.iter().collect(),
    )
    .bytes
}

pub(crate) fn decode_entry(id: RaftLogId, bytes: Bytes) -> Result<Entry, CodecError> {
    let payload = match decode_body(&bytes)? {
        Body::Blank => EntryPayload::Blank,
        Body::Batch(_) | Body::ClusterVersion(_) => EntryPayload::Normal(bytes.into()),
        Body::Membership(body) => {
            let malformed = CodecError::Malformed("a membership in the log");
            let membership = codec::decode_membership(body).map_err(|_error| malformed.clone())?;
            EntryPayload::Membership(raft_membership(&membership).ok_or(malformed)?)
        }
    };
    Ok(Entry {
        log_id: id,
        payload,
    })
}

/// A vote, both in the WAL and in the peer protocol.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct VoteWire {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(bool, tag = "3")]
    committed: bool,
}

impl VoteWire {
    pub(crate) fn new(vote: &Vote) -> VoteWire {
        VoteWire {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }

    pub(crate) fn vote(self) -> Vote {
        Vote::from_leader_id(LeaderId::new(self.term, self.node), self.committed)
    }
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let body = VoteWire::new(vote).encode_to_vec();
    Bytes::from([&[VOTE_VERSION], &body[..]].concat())
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, CodecError> {
    const ITEM: &str = "a vote";
    let (version, rest) = bytes.split_first().ok_or(CodecError::Malformed(ITEM))?;
    if *version != VOTE_VERSION {
        return Err(CodecError::TooNew {
            item: ITEM,
            found: *version,
        });
    }
    let wire = VoteWire::decode(rest).map_err(|_error| CodecError::Malformed(ITEM))?;
    Ok(wire.vote())
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::raft::types::raft_log_id;
    use crate::testing::{log_id, voters};

    #[test]
    fn entries_round_trip() {
        let membership = raft_membership(&voters(1, &[1])).unwrap();
        let batch = encode_batch(LeaseTime(300), None, vec![&Bytes::from_static(b"one")]);
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(batch),
            EntryPayload::Membership(membership),
        ] {
            let bytes = encode_payload(&payload);
            let entry = decode_entry(raft_log_id(log_id(7)), bytes).expect("just encoded");
            assert_eq!(entry.payload, payload);
            assert_eq!(entry.log_id, raft_log_id(log_id(7)));
        }
    }

    #[test]
    fn blank_entry_and_vote_encodings_are_stable() {
        assert_eq!(&encode_payload(&EntryPayload::Blank)[..], &[1, 0]);
        let vote = Vote::new_committed(3, 2);
        assert_eq!(&encode_vote(&vote)[..], &[1, 8, 3, 16, 2, 24, 1]);
        assert_eq!(decode_vote(&[1, 8, 3, 16, 2, 24, 1]), Ok(vote));
    }

    #[test]
    fn batch_entry_starts_with_version_and_kind() {
        let payload = encode_batch(LeaseTime(300), None, vec![&Bytes::from_static(b"one")]);
        assert_eq!(&payload.bytes[..HEADER_LEN], &[1, 1]);
        let Ok(Body::Batch(body)) = decode_body(&payload.bytes) else {
            panic!("expected a batch");
        };
        let batch = Batch::decode(body).expect("just encoded");
        assert_eq!(batch.proposals, vec![Bytes::from_static(b"one")]);
    }

    #[test]
    fn malformed_and_newer_encodings_are_rejected() {
        for bytes in [
            &[][..],
            &[1],
            &[1, 9],
            &[0, 0],
            &[1, 0, 0],
            &[1, 2, 255, 255],
        ] {
            assert!(decode_entry(raft_log_id(log_id(7)), Bytes::copy_from_slice(bytes)).is_err());
        }
        assert_eq!(
            decode_entry(raft_log_id(log_id(7)), Bytes::from_static(&[3, 0])).err(),
            Some(CodecError::TooNew {
                item: "a log entry",
                found: 3
            })
        );
        assert!(decode_vote(&[]).is_err());
        assert!(decode_vote(&[1, 255]).is_err());
        assert!(decode_vote(&[2, 8, 3]).is_err());
    }
}
