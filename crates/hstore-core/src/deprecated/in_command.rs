//! The released command types. `Command` and `Proposal` have no deprecation warning, because the
//! API of the history checkers uses them.
#![allow(deprecated, reason = "the conversions name the deprecated types")]

use crate::alarm::AlarmChange;
use crate::auth::{AuthCommand, Principal};
use crate::change::{ChangeCommand, EvaluatedCall};
use crate::command::{Compact, Delete, GrantLease, Put, RequestId, ReserveNode, Txn};
use crate::functions::SetFunction;
use crate::id::{Incarnation, NodeId};
use crate::options::ChangeOptions;
use crate::proposal;
use crate::renewals::{LeaderId, LogRenewals};
use crate::settings::ChangeSettings;
use crate::trust::ReplaceTrust;

/// The commands of cluster version 1. New code uses [`proposal::Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Alarm(AlarmChange),
    Auth(AuthCommand),
    ChangeSettings(ChangeSettings),
    Compact(Compact),
    Delete(Delete),
    AllocateNode {
        incarnation: Incarnation,
        peer_address: String,
    },
    ExpireLeases,
    GrantLease(GrantLease),
    Put(Put),
    ReleaseNode {
        node: NodeId,
    },
    RenewLease {
        lease: i64,
    },
    ReserveNode(ReserveNode),
    RevokeLease {
        lease: i64,
    },
    Txn(Txn),
}

shared_variants! {
    Command, proposal::Command:
    Alarm(change), AllocateNode { incarnation, peer_address }, Auth(command),
    ChangeSettings(command), Compact(compact), Delete(delete), ExpireLeases, GrantLease(grant),
    Put(put), ReleaseNode { node }, RenewLease { lease }, ReserveNode(request),
    RevokeLease { lease }, Txn(txn),
}

impl Command {
    #[deprecated(note = "use `proposal::Command::is_broad`")]
    pub fn is_broad(&self) -> bool {
        proposal::Command::from(self.clone()).is_broad()
    }
}

/// A proposal of cluster version 1. New code uses [`proposal::Proposal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub request: Option<RequestId>,
    pub author: Principal,
    pub command: Command,
}

impl From<Proposal> for proposal::Proposal {
    fn from(released: Proposal) -> Self {
        Self::new(released.author, released.command.into()).with_request(released.request)
    }
}

#[deprecated(note = "use `proposal::Command`")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtensionCommand {
    ReplaceTrust(ReplaceTrust),
    ChangeOptions(ChangeOptions),
    SetFunction(SetFunction),
    Change(ChangeCommand),
    EvaluatedCall(EvaluatedCall),
    TakeOverLeases(LeaderId),
    LogRenewals(LogRenewals),
}

#[deprecated(note = "use `proposal::Proposal`")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtensionProposal {
    pub request: Option<RequestId>,
    pub author: Principal,
    pub command: ExtensionCommand,
}

impl ExtensionProposal {
    pub fn new(author: Principal, command: ExtensionCommand) -> ExtensionProposal {
        ExtensionProposal {
            request: None,
            author,
            command,
        }
    }

    #[must_use]
    pub fn with_request(self, request: Option<RequestId>) -> ExtensionProposal {
        ExtensionProposal { request, ..self }
    }
}

impl From<ExtensionCommand> for proposal::Command {
    fn from(released: ExtensionCommand) -> Self {
        match released {
            ExtensionCommand::Change(command) => Self::Change(Box::new(command)),
            ExtensionCommand::ChangeOptions(command) => Self::ChangeOptions(command),
            ExtensionCommand::EvaluatedCall(call) => Self::EvaluatedCall(Box::new(call)),
            ExtensionCommand::LogRenewals(command) => Self::LogRenewals(command),
            ExtensionCommand::ReplaceTrust(replace) => Self::ReplaceTrust(replace),
            ExtensionCommand::SetFunction(set) => Self::SetFunction(set),
            ExtensionCommand::TakeOverLeases(leader) => Self::TakeOverLeases(leader),
        }
    }
}

impl TryFrom<proposal::Command> for ExtensionCommand {
    type Error = proposal::Command;

    fn try_from(current: proposal::Command) -> Result<Self, proposal::Command> {
        Ok(match current {
            proposal::Command::Change(command) => Self::Change(*command),
            proposal::Command::ChangeOptions(command) => Self::ChangeOptions(command),
            proposal::Command::EvaluatedCall(call) => Self::EvaluatedCall(*call),
            proposal::Command::LogRenewals(command) => Self::LogRenewals(command),
            proposal::Command::ReplaceTrust(replace) => Self::ReplaceTrust(replace),
            proposal::Command::SetFunction(set) => Self::SetFunction(set),
            proposal::Command::TakeOverLeases(leader) => Self::TakeOverLeases(leader),
            other => return Err(other),
        })
    }
}

impl From<ExtensionProposal> for proposal::Proposal {
    fn from(released: ExtensionProposal) -> Self {
        Self::new(released.author, released.command.into()).with_request(released.request)
    }
}
