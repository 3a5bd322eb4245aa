//! The encoding of extension commands, and of the state that they maintain.
//!
//! An extension proposal is a proposal message whose command uses a field number that
//! `wire::Proposal` does not know. A release without that command therefore stops at it.

use bytes::Bytes;
use prost::{Message, Oneof};

use super::change::{ChangeMessage, EvaluatedCallMessage};
use super::registry::{ChangeOptionsMessage, FunctionMessage};
use super::renewals::{LeaderIdMessage, LogRenewalsMessage};
use super::{DecodeError, frame, wire};
use crate::change::Function;
use crate::command::{ExtensionCommand, ExtensionProposal, RequestId};
use crate::functions::SetFunction;
use crate::trust::{ReplaceTrust, TRUST_BYTES_MAX, TrustDocument};

/// Shares its field numbers with `wire::Proposal`.
#[derive(Clone, PartialEq, Message)]
struct ProposalMessage {
    #[prost(message, optional, tag = "1")]
    request: Option<wire::RequestId>,
    #[prost(message, optional, tag = "32")]
    author: Option<wire::Principal>,
    #[prost(oneof = "CommandMessage", tags = "41, 42, 43, 44, 45, 46, 47, 48")]
    command: Option<CommandMessage>,
}

#[derive(Clone, PartialEq, Oneof)]
enum CommandMessage {
    #[prost(message, tag = "41")]
    ReplaceTrust(TrustMessage),
    #[prost(message, tag = "42")]
    ChangeOptions(ChangeOptionsMessage),
    #[prost(message, tag = "43")]
    SetFunction(FunctionMessage),
    #[prost(message, tag = "44")]
    Change(ChangeMessage),
    /// A change with a user function. Its own number lets `is_function_call` find it cheaply.
    #[prost(message, tag = "45")]
    Call(ChangeMessage),
    #[prost(message, tag = "46")]
    EvaluatedCall(EvaluatedCallMessage),
    #[prost(message, tag = "47")]
    TakeOverLeases(LeaderIdMessage),
    #[prost(message, tag = "48")]
    LogRenewals(LogRenewalsMessage),
}

/// A trust document. In a command, `version` is the version that it replaces.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TrustMessage {
    #[prost(uint64, tag = "1")]
    version: u64,
    /// Decoded as a copy, because a slice would keep the whole entry or state in memory.
    #[prost(bytes = "vec", tag = "2")]
    contents: Vec<u8>,
}

/// Encodes an extension proposal.
pub fn encode_extension(proposal: &ExtensionProposal) -> Bytes {
    let command = match &proposal.command {
        ExtensionCommand::ReplaceTrust(replace) => CommandMessage::ReplaceTrust(TrustMessage {
            version: replace.expected_version,
            contents: replace.bytes.to_vec(),
        }),
        ExtensionCommand::ChangeOptions(command) => CommandMessage::ChangeOptions(command.into()),
        ExtensionCommand::SetFunction(set) => CommandMessage::SetFunction(FunctionMessage {
            name: set.name.clone(),
            module: set.module.clone(),
            version: 0,
        }),
        ExtensionCommand::Change(command) => match command.change.function {
            Function::User { .. } => CommandMessage::Call(command.into()),
            _ => CommandMessage::Change(command.into()),
        },
        ExtensionCommand::EvaluatedCall(call) => CommandMessage::EvaluatedCall(call.into()),
        ExtensionCommand::TakeOverLeases(leader) => {
            CommandMessage::TakeOverLeases((*leader).into())
        }
        ExtensionCommand::LogRenewals(command) => CommandMessage::LogRenewals(command.into()),
    };
    frame::encode(&ProposalMessage {
        request: proposal.request.map(wire::RequestId::from),
        author: wire::Principal::from_core(&proposal.author),
        command: Some(command),
    })
}

/// Decodes an extension proposal. Use it for the bytes that
/// [`decode_proposal`](super::decode_proposal) rejects as needing a newer version.
pub fn decode_extension(bytes: Bytes) -> Result<ExtensionProposal, DecodeError> {
    let message = frame::decode::<ProposalMessage>(bytes)?;
    let command = match message.command.ok_or(DecodeError::UNKNOWN_VARIANT)? {
        CommandMessage::ReplaceTrust(trust) => ExtensionCommand::ReplaceTrust(ReplaceTrust {
            expected_version: trust.version,
            bytes: checked_contents(trust.contents)?,
        }),
        CommandMessage::ChangeOptions(command) => {
            ExtensionCommand::ChangeOptions(command.try_into()?)
        }
        CommandMessage::SetFunction(FunctionMessage { name, module, .. }) => {
            ExtensionCommand::SetFunction(SetFunction { name, module })
        }
        CommandMessage::Change(change) | CommandMessage::Call(change) => {
            ExtensionCommand::Change(change.try_into()?)
        }
        CommandMessage::EvaluatedCall(call) => ExtensionCommand::EvaluatedCall(call.try_into()?),
        CommandMessage::TakeOverLeases(leader) => ExtensionCommand::TakeOverLeases(leader.into()),
        CommandMessage::LogRenewals(command) => ExtensionCommand::LogRenewals(command.try_into()?),
    };
    let author = wire::Principal::try_into_core(message.author)?;
    let request = message.request.map(RequestId::from);
    Ok(ExtensionProposal::new(author, command).with_request(request))
}

impl TrustMessage {
    /// Returns `None` if there is no document, so that the field is omitted.
    pub(crate) fn from_core(trust: &TrustDocument) -> Option<TrustMessage> {
        (trust.version > 0).then(|| TrustMessage {
            version: trust.version,
            contents: trust.bytes.to_vec(),
        })
    }

    pub(crate) fn try_into_core(trust: Option<TrustMessage>) -> Result<TrustDocument, DecodeError> {
        match trust {
            None => Ok(TrustDocument::default()),
            Some(TrustMessage { version: 0, .. }) => {
                Err(DecodeError::Malformed("trust document without a version"))
            }
            Some(TrustMessage { version, contents }) => Ok(TrustDocument {
                version,
                bytes: checked_contents(contents)?,
            }),
        }
    }
}

fn checked_contents(contents: Vec<u8>) -> Result<Bytes, DecodeError> {
    if contents.len() > TRUST_BYTES_MAX {
        return Err(DecodeError::Malformed("trust document too large"));
    }
    Ok(contents.into())
}
