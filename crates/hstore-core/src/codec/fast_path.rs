//! Fast-path codec for plain puts and their outcomes, which make up most of a log. A plain put has
//! no request ID, principal, lease or flags. No intermediate prost message is built.
//!
//! Invariants:
//! - The output is byte-identical to prost's.
//! - Only that exact encoding is decoded here. Anything else, including corrupt input, falls back
//!   to prost.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::VERSION;
use crate::auth::Principal;
use crate::command::{Command, Proposal, Put};
use crate::id::Revision;
use crate::outcome::{Outcome, Reply};

/// Tag of `Proposal.request`.
const REQUEST: u8 = 1 << 3 | 2;
/// Tag of `Proposal.put`.
const PUT: u8 = 2 << 3 | 2;
/// Tags of `Proposal.principal`, of `Proposal.options` and of the command that calls a user function.
const AUTHOR: [u8; 2] = [0x82, 0x02];
const OPTIONS: [u8; 2] = [0xea, 0x03];
const CALL: [u8; 2] = [0xea, 0x02];
/// Tags of `Put.key` and `Put.value`.
const KEY: u8 = 1 << 3 | 2;
const VALUE: u8 = 2 << 3 | 2;
/// Tag of `Outcome.revision`.
const REVISION: u8 = 1 << 3;
/// The complete `Outcome.reply` field for an empty put reply.
const PUT_REPLY: [u8; 4] = [2 << 3 | 2, 2, 1 << 3 | 2, 0];

/// Encodes a plain put. Returns `None` for any other proposal.
pub(super) fn encode_proposal(proposal: &Proposal) -> Option<Bytes> {
    let Proposal {
        request: None,
        principal: Principal::Anonymous,
        command:
            Command::Put(Put {
                key,
                value,
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }),
    } = proposal
    else {
        return None;
    };
    let put_len = field_len(key) + field_len(value);
    let mut buffer = Vec::with_capacity(len_with_header(len_with_header(put_len)));
    write_header(&mut buffer, VERSION, len_with_header(put_len));
    write_header(&mut buffer, PUT, put_len);
    write_field(&mut buffer, KEY, key);
    write_field(&mut buffer, VALUE, value);
    Some(buffer.into())
}

/// Decodes a plain put. Returns `None` for any other input.
pub(super) fn decode_proposal(bytes: &Bytes) -> Option<Proposal> {
    let mut rest = &bytes[..];
    take_header(&mut rest, VERSION)?;
    take_header(&mut rest, PUT)?;
    let key = take_field(&mut rest, KEY)?;
    let value = take_field(&mut rest, VALUE)?;
    rest.is_empty()
        .then(|| plain_put(bytes.slice_ref(key), bytes.slice_ref(value)))
}

/// Returns whether `bytes` encode a put, plain or not. Does not validate the proposal.
pub(super) fn is_put(mut bytes: &[u8]) -> bool {
    take_header(&mut bytes, VERSION).is_some()
        && take_field(&mut bytes, REQUEST).is_some()
        && bytes.first() == Some(&PUT)
}

/// Returns whether `bytes` encode a call to a user function, which the leader must evaluate instead
/// of logging it. Does not validate the proposal.
pub fn is_function_call(mut bytes: &[u8]) -> bool {
    fn skip_field<'b>(bytes: &'b [u8], tag: &[u8]) -> Option<&'b [u8]> {
        let mut rest = bytes.strip_prefix(tag)?;
        let len = usize::try_from(take_varint(&mut rest)?).ok()?;
        rest.get(len..)
    }
    if take_header(&mut bytes, VERSION).is_none() {
        return false;
    }
    let bytes = skip_field(bytes, &[REQUEST]).unwrap_or(bytes);
    let bytes = skip_field(bytes, &AUTHOR).unwrap_or(bytes);
    let bytes = skip_field(bytes, &OPTIONS).unwrap_or(bytes);
    bytes.starts_with(&CALL)
}

/// Encodes the outcome of a plain put. Returns `None` for any other outcome.
pub(super) fn encode_outcome(outcome: &Outcome) -> Option<Bytes> {
    let Outcome {
        revision: Revision(revision @ 1..),
        result: Ok(Reply::Put { previous: None }),
    } = outcome
    else {
        return None;
    };
    let revision = *revision as u64;
    let len = 1 + encoded_len_varint(revision) + PUT_REPLY.len();
    let mut buffer = Vec::with_capacity(len_with_header(len));
    write_header(&mut buffer, VERSION, len);
    buffer.push(REVISION);
    encode_varint(revision, &mut buffer);
    buffer.extend_from_slice(&PUT_REPLY);
    Some(buffer.into())
}

/// Decodes the outcome of a plain put. Returns `None` for any other input.
pub(super) fn decode_outcome(bytes: &[u8]) -> Option<Outcome> {
    let mut rest = bytes;
    take_header(&mut rest, VERSION)?;
    rest = rest.strip_prefix(&[REVISION])?;
    let revision = Revision(take_varint(&mut rest)? as i64);
    (revision > Revision(0) && rest == PUT_REPLY).then_some(Outcome {
        revision,
        result: Ok(Reply::Put { previous: None }),
    })
}

fn plain_put(key: Bytes, value: Bytes) -> Proposal {
    Proposal {
        request: None,
        principal: Principal::Anonymous,
        command: Command::Put(Put {
            key,
            value,
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }),
    }
}

/// Returns `len` plus the size of a tag and length prefix.
fn len_with_header(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// Returns the encoded size of a bytes field. Empty fields are omitted.
fn field_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() {
        0
    } else {
        len_with_header(bytes.len())
    }
}

fn write_header(buffer: &mut Vec<u8>, tag: u8, len: usize) {
    buffer.push(tag);
    encode_varint(len as u64, buffer);
}

fn write_field(buffer: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        write_header(buffer, tag, bytes.len());
        buffer.extend_from_slice(bytes);
    }
}

/// Consumes `tag` and a length, which must equal the size of the remaining input.
fn take_header(rest: &mut &[u8], tag: u8) -> Option<()> {
    *rest = rest.strip_prefix(&[tag])?;
    let len = take_varint(rest)?;
    (len == rest.len() as u64).then_some(())
}

fn take_field<'b>(rest: &mut &'b [u8], tag: u8) -> Option<&'b [u8]> {
    let Some(tail) = rest.strip_prefix(&[tag]) else {
        return Some(&[]);
    };
    *rest = tail;
    let len = usize::try_from(take_varint(rest)?).ok()?;
    let (field, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    (!field.is_empty()).then_some(field)
}

/// Consumes a varint, which must be minimally encoded.
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let before = rest.len();
    let number = decode_varint(rest).ok()?;
    (before - rest.len() == encoded_len_varint(number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::codec::{DecodeError, frame, wire};
    use crate::command::RequestId;
    use crate::id::LogIndex;

    fn prost_decode_proposal(bytes: Bytes) -> Result<Proposal, DecodeError> {
        frame::decode::<wire::Proposal>(bytes)?.try_into()
    }

    fn prost_decode_outcome(bytes: Bytes) -> Result<Outcome, DecodeError> {
        frame::decode::<wire::Outcome>(bytes)?.try_into()
    }

    /// Generates byte strings with both one-byte and two-byte length prefixes.
    fn arb_bytes() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..200).prop_map(Bytes::from)
    }

    fn splice(bytes: &Bytes, at: Index, removed: usize, inserted: &[u8]) -> Bytes {
        let at = at.index(bytes.len());
        let tail = bytes.len().min(at + removed);
        [&bytes[..at], inserted, &bytes[tail..]].concat().into()
    }

    #[test]
    fn noncanonical_put_falls_back_to_prost() {
        let cases: [(&str, &'static [u8]); 8] = [
            (
                "overlong frame length",
                b"\x01\x88\x00\x12\x06\x0a\x01k\x12\x01v",
            ),
            (
                "overlong key length",
                b"\x01\x09\x12\x07\x0a\x81\x00k\x12\x01v",
            ),
            (
                "unknown put field",
                b"\x01\x0a\x12\x08\x0a\x01k\x12\x01v\x78\x01",
            ),
            (
                "unknown proposal field",
                b"\x01\x0a\x12\x06\x0a\x01k\x12\x01v\x78\x01",
            ),
            ("two keys", b"\x01\x0b\x12\x09\x0a\x01j\x0a\x01k\x12\x01v"),
            ("value before key", b"\x01\x08\x12\x06\x12\x01v\x0a\x01k"),
            ("explicit empty key", b"\x01\x07\x12\x05\x0a\x00\x12\x01v"),
            (
                "two puts",
                b"\x01\x0d\x12\x03\x0a\x01j\x12\x06\x0a\x01k\x12\x01v",
            ),
        ];
        for (case, bytes) in cases {
            let bytes = Bytes::from_static(bytes);
            assert_eq!(decode_proposal(&bytes), None, "{case}");
            assert!(Proposal::decode(bytes).is_ok(), "{case}");
        }
    }

    #[test]
    fn put_with_options_round_trips() {
        for flags in 1_u8..64 {
            let has = |bit: u8| flags & 1 << bit != 0;
            let proposal = Proposal {
                request: has(0).then_some(RequestId {
                    client: 1,
                    sequence: 2,
                    acknowledged_below: 0,
                    start_index: LogIndex(3),
                }),
                principal: if has(1) {
                    Principal::Node
                } else {
                    Principal::Anonymous
                },
                command: Command::Put(Put {
                    key: Bytes::from_static(b"key"),
                    value: Bytes::from_static(b"value"),
                    lease: i64::from(has(2)),
                    prev_kv: has(3),
                    ignore_value: has(4),
                    ignore_lease: has(5),
                }),
            };
            let bytes = proposal.encode();
            assert!(is_put(&bytes));
            assert_eq!(Proposal::decode(bytes), Ok(proposal));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        #[test]
        fn put_encoding_matches_prost(key in arb_bytes(), value in arb_bytes()) {
            let proposal = plain_put(key, value);
            let message = frame::encode(&wire::Proposal::from(&proposal));
            prop_assert_eq!(encode_proposal(&proposal), Some(message.clone()));
            prop_assert_eq!(decode_proposal(&message), Some(proposal));
        }

        #[test]
        fn outcome_encoding_matches_prost(
            revision in prop_oneof![1..20_000_i64, 1..=i64::MAX],
        ) {
            let revision = Revision(revision);
            let result = Ok(Reply::Put { previous: None });
            let outcome = Outcome { revision, result };
            let message = frame::encode(&wire::Outcome::from(&outcome));
            prop_assert_eq!(encode_outcome(&outcome), Some(message.clone()));
            prop_assert_eq!(decode_outcome(&message), Some(outcome));
        }

        #[test]
        fn mutated_put_decodes_like_prost(
            key in vec(any::<u8>(), 0..5),
            value in vec(any::<u8>(), 0..5),
            at: Index,
            removed in 0..3_usize,
            inserted in vec(0..20_u8, 0..3),
        ) {
            let bytes = plain_put(key.into(), value.into()).encode();
            let bytes = splice(&bytes, at, removed, &inserted);
            let expected = prost_decode_proposal(bytes.clone());
            prop_assert_eq!(Proposal::decode(bytes), expected);
        }

        #[test]
        fn mutated_outcome_decodes_like_prost(
            revision in 0..300_i64,
            at: Index,
            removed in 0..3_usize,
            inserted in vec(0..20_u8, 0..3),
        ) {
            let revision = Revision(revision);
            let result = Ok(Reply::Put { previous: None });
            let bytes = Outcome { revision, result }.encode();
            let bytes = splice(&bytes, at, removed, &inserted);
            let expected = prost_decode_outcome(bytes.clone());
            prop_assert_eq!(Outcome::decode_without_proposal(bytes), expected);
        }
    }
}
