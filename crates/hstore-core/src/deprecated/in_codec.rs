//! The codec functions of the released command and outcome types.
#![allow(deprecated, reason = "the functions name the deprecated types")]

use bytes::Bytes;

use crate::auth::Principal;
use crate::change::ChangeReply;
use crate::codec::{self, DecodeError};
use crate::command::{ExtensionProposal, Proposal, RequestId};
use crate::outcome::{Outcome, Reply};
use crate::{proposal, reply};

/// Encodes a proposal of cluster version 1. New code uses [`proposal::Proposal::encode`].
pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    proposal::Proposal::from(proposal.clone()).encode()
}

/// Decodes a proposal of cluster version 1. New code uses [`proposal::Proposal::decode`].
pub fn decode_proposal(bytes: Bytes) -> Result<Proposal, DecodeError> {
    let (request, author, command) = decode_as(bytes)?;
    Ok(Proposal {
        request,
        author,
        command,
    })
}

#[deprecated(note = "use `proposal::Proposal::encode`")]
pub fn encode_extension(proposal: &ExtensionProposal) -> Bytes {
    proposal::Proposal::from(proposal.clone()).encode()
}

#[deprecated(note = "use `proposal::Proposal::decode`")]
pub fn decode_extension(bytes: Bytes) -> Result<ExtensionProposal, DecodeError> {
    let (request, author, command) = decode_as(bytes)?;
    Ok(ExtensionProposal::new(author, command).with_request(request))
}

/// Decodes a proposal. A command that `C` lacks is unknown, as it was to the release that defined
/// `C`.
fn decode_as<C: TryFrom<proposal::Command>>(
    bytes: Bytes,
) -> Result<(Option<RequestId>, Principal, C), DecodeError> {
    let proposal = proposal::Proposal::decode(bytes)?;
    let command = C::try_from(proposal.command).map_err(|_| DecodeError::UNKNOWN_VARIANT)?;
    Ok((proposal.request, proposal.principal, command))
}

#[deprecated(note = "use `reply::Outcome::encode`")]
pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    reply::Outcome::from(outcome.clone()).encode()
}

#[deprecated(note = "use `reply::Outcome::decode`")]
pub fn decode_outcome(bytes: Bytes) -> Result<Outcome, DecodeError> {
    reply::Outcome::decode_without_proposal(bytes).map(Outcome::from)
}

#[deprecated(note = "use `reply::Reply::Change`")]
pub fn encode_change_reply(reply: ChangeReply) -> Reply {
    reply::Reply::Change(reply).into()
}

#[deprecated(note = "use `reply::Reply::Change`")]
pub fn decode_change_reply(reply: &Reply) -> Option<ChangeReply> {
    match reply {
        Reply::Put { previous } => codec::change_reply_in(previous.as_ref()?),
        _ => None,
    }
}
