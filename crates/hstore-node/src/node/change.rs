//! Atomic changes, and the registry of user functions.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::change::{
    Change, ChangeCommand, ChangeFailure, ChangeReply, Changed, Function, Query,
};
use hstore_core::command::{Command, Proposal, RequestId};
use hstore_core::error::ErrorCode;
use hstore_core::functions::{self, Functions, SetFunction};
use hstore_core::limits::Limits;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::validate;
use hstore_core::write_options::WriteOptions;
use hstore_wasm::Module;
use tokio::time::Instant;

use super::Node;
use crate::error::NodeError;
use crate::status::Header;

impl Node {
    /// Validates a change and applies it atomically. With a request ID, it is applied at most once
    /// however often it is retried. The principal needs read and write permission for the key.
    pub async fn change(
        &self,
        principal: &Principal,
        change: Change,
        request: Option<RequestId>,
        options: WriteOptions,
        limits: &Limits,
        deadline: Instant,
    ) -> Result<Result<(Header, Result<Changed, ChangeFailure>), Refusal>, NodeError> {
        check_change(&change, limits)?;
        let command = Command::Change(Box::new(ChangeCommand {
            value_bytes_max: limits.request_bytes_max.saturating_sub(change.key.len()),
            change,
        }));
        let command = command.with_options(options);
        let proposal = Proposal::new(principal.clone(), command).with_request(request);
        loop {
            let (header, outcome) = self.submit(proposal.clone(), deadline).await?;
            let reply = match outcome.result {
                Ok(reply) => reply,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let result = match reply {
                Reply::Change(ChangeReply::Done { changed, result }) => {
                    Ok(Changed::new(outcome.revision, changed, result))
                }
                Reply::Change(ChangeReply::Failed(failure)) => Err(failure),
                Reply::Change(ChangeReply::Retry) if Instant::now() < deadline => continue,
                Reply::Change(ChangeReply::Retry | ChangeReply::Overloaded) => {
                    return Err(NodeError::Overloaded);
                }
                _ => {
                    return Err(NodeError::Invalid(
                        "the request ID was already used for a request that is not a change",
                    ));
                }
            };
            return Ok(Ok((header, result)));
        }
    }

    /// Checks a WebAssembly module and registers it, replacing any function of that name. Returns
    /// the function's version. The principal needs the root role.
    pub async fn add_function(
        &self,
        principal: &Principal,
        name: &str,
        module: Bytes,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, NodeError> {
        check_name(name)?;
        let bytes = module.clone();
        let compile = move |_store: &_| Ok(Module::compile(&bytes).map(drop));
        let compiled = self.shared.read_long(deadline, compile).await?;
        compiled
            .map_err(|error| NodeError::refused(ErrorCode::InvalidArgument, error.to_string()))?;
        self.set_function(principal, name, Some(module), deadline)
            .await
    }

    /// Removes a function and returns whether it existed. The principal needs the root role.
    pub async fn remove_function(
        &self,
        principal: &Principal,
        name: &str,
        deadline: Instant,
    ) -> Result<bool, NodeError> {
        check_name(name)?;
        let removed = self.set_function(principal, name, None, deadline).await?;
        Ok(removed.map_err(refused)? > 0)
    }

    /// Reads the registered functions linearizably.
    pub async fn functions(&self, deadline: Instant) -> Result<Arc<Functions>, NodeError> {
        self.caught_up(deadline).await?;
        Ok(self.shared.store().functions())
    }

    async fn set_function(
        &self,
        principal: &Principal,
        name: &str,
        module: Option<Bytes>,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, NodeError> {
        let name = name.to_owned();
        let command = Command::SetFunction(SetFunction { name, module });
        let (_header, outcome) = self.shared.propose_as(principal, command, deadline).await?;
        match outcome.result {
            Ok(Reply::Function { version }) => Ok(Ok(version)),
            Ok(_other) => Err(NodeError::Invalid("unexpected reply to a function change")),
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}

fn check_change(change: &Change, limits: &Limits) -> Result<(), NodeError> {
    validate::change(change, limits)
        .map_err(|violation| NodeError::refused(violation.code(), violation.to_string()))?;
    match (&change.function, &change.query) {
        (Function::User { name, .. }, _) => check_name(name),
        (_, Query::Function(_)) => Err(NodeError::Invalid(
            "only a user function can have a function query",
        )),
        (
            Function::Increment {
                min: Some(min),
                max: Some(max),
                ..
            },
            _,
        ) if min > max => Err(NodeError::Invalid(
            "the minimum is greater than the maximum",
        )),
        _ => Ok(()),
    }
}

fn check_name(name: &str) -> Result<(), NodeError> {
    if functions::is_valid_name(name) {
        return Ok(());
    }
    Err(NodeError::Invalid(
        "a function name must consist of 1 to 64 letters, digits, '_', '-' or '.'",
    ))
}

fn refused(refusal: Refusal) -> NodeError {
    match refusal {
        Refusal::Auth(refusal) => NodeError::Denied(refusal),
        refusal => refusal.into(),
    }
}
