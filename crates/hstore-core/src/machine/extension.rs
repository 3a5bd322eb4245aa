//! Applies extension commands. Except for changes, they need the root role, no alarm blocks them,
//! and they never change the revision.

use std::sync::Arc;

use bytes::Bytes;

use super::{Applied, Machine, View};
use crate::auth::Principal;
use crate::codec::{self, DecodeError};
use crate::command::ExtensionCommand;
use crate::functions::SetFunction;
use crate::id::LogIndex;
use crate::injected_bugs::ExtensionBug;
use crate::outcome::{LeaseReply, Refusal, Reply};
use crate::settings::SettingsVersion;
use crate::trust::{ReplaceTrust, TrustDocument};

/// The reply to the commands that renew any number of leases.
const RENEWED: Reply = Reply::Lease(LeaseReply::Renewed { ttl: 0 });

impl Machine {
    /// Applies bytes that `decode_proposal` rejected with `error`, if they hold an extension
    /// proposal. It is not inlined, to keep the path of a put short.
    #[inline(never)]
    pub(super) fn apply_extension<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        bytes: &Bytes,
        error: &DecodeError,
    ) -> Option<Result<Applied, V::Fault>> {
        if !error.needs_newer_version() {
            return None;
        }
        let proposal = codec::decode_extension(bytes.clone()).ok()?;
        self.hash.add_proposal(index, bytes);
        let (request, author) = (proposal.request, &proposal.author);
        Some(match proposal.command {
            ExtensionCommand::Change(command) => {
                let request = request.filter(|_| !ExtensionBug::ChangeAppliedTwice.is_enabled());
                self.apply_once(index, request, |machine| {
                    machine.execute_change(view, index, author, &command)
                })
            }
            ExtensionCommand::EvaluatedCall(call) => {
                let request = request.filter(|_| !ExtensionBug::FunctionAppliedTwice.is_enabled());
                self.apply_once(index, request, |machine| {
                    machine.execute_call(view, author, call)
                })
            }
            ExtensionCommand::ChangeOptions(command) => Ok(self.apply_as_root(author, |machine| {
                machine.change_settings(command.settings, command.options)
            })),
            ExtensionCommand::ReplaceTrust(replace) => {
                Ok(self.apply_as_root(author, |machine| machine.replace_trust(replace)))
            }
            ExtensionCommand::SetFunction(set) => {
                Ok(self.apply_as_root(author, |machine| machine.set_function(set)))
            }
            ExtensionCommand::TakeOverLeases(leader) => Ok(self.apply_as_root(author, |machine| {
                machine.leases.take_over(leader);
                Ok(RENEWED)
            })),
            ExtensionCommand::LogRenewals(command) => Ok(self.apply_as_root(author, |machine| {
                machine.leases.log_renewals(&command);
                Ok(RENEWED)
            })),
        })
    }

    fn apply_as_root(
        &mut self,
        author: &Principal,
        execute: impl FnOnce(&mut Machine) -> Result<Reply, Refusal>,
    ) -> Applied {
        let authorized = self.auth.check_root(author).map_err(Refusal::from);
        let result = authorized.and_then(|()| execute(self));
        let applied = self.respond(result);
        self.hash
            .add_outcome(&codec::encode_outcome(&applied.outcome));
        applied
    }

    fn set_function(&mut self, set: SetFunction) -> Result<Reply, Refusal> {
        self.notices_version += 1;
        let version = Arc::make_mut(&mut self.functions).set(set)?;
        Ok(Reply::Settings(SettingsVersion(version)))
    }

    fn replace_trust(&mut self, replace: ReplaceTrust) -> Result<Reply, Refusal> {
        if replace.expected_version != self.trust.version {
            let version = SettingsVersion(self.trust.version);
            return Err(Refusal::SettingsChanged { version });
        }
        self.trust = TrustDocument {
            version: self.trust.version.saturating_add(1),
            bytes: replace.bytes,
        };
        self.notices_version += 1;
        Ok(Reply::Settings(SettingsVersion(self.trust.version)))
    }
}
