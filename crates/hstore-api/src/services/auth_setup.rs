//! Lets a node enable authentication by itself.
//!
//! Invariant: the commands are proposed as a principal that loses its access as soon as the state
//! that they were derived from is outdated. A slow node therefore never undoes a change of root's
//! password.

use hstore_core::auth::{
    AuthCommand, Identity, PasswordHash, Principal, Proof, ROOT_USER, TokenKey,
};
use hstore_core::command::{Command, Proposal};
use hstore_core::error::ErrorCode;
use hstore_node::{Node, NodeError};
use tokio::time::Instant;

use crate::pipeline::audit::AuditLog;
use crate::pipeline::write::submit;

/// Enables authentication, after adding the user root without a password if it is missing. Safe to
/// repeat, also from several nodes at once.
pub async fn enable_authentication(node: &Node, deadline: Instant) -> Result<(), NodeError> {
    set_up(node, None, &AuditLog::default(), deadline).await
}

/// Like [`enable_authentication`], and gives root `password`. Once authentication is enabled, root
/// keeps any password that it has.
pub(crate) async fn set_up(
    node: &Node,
    password: Option<PasswordHash>,
    audit: &AuditLog,
    deadline: Instant,
) -> Result<(), NodeError> {
    loop {
        node.caught_up(deadline).await?;
        let auth = node.auth();
        let mut commands = auth.root_setup(password.clone());
        let has_password = auth
            .user(ROOT_USER)
            .is_some_and(|root| root.password().is_some());
        let principal = if !auth.is_enabled() {
            let key = TokenKey(rand::random());
            commands.push(AuthCommand::Enable { key });
            Principal::Anonymous
        } else if password.is_some() && !has_password {
            Principal::User(Identity::new(
                ROOT_USER.into(),
                Proof::Password(auth.revision()),
            ))
        } else {
            return Ok(());
        };
        for command in commands {
            let action = match command {
                AuthCommand::UserAdd { .. } => "Auth/UserAdd",
                AuthCommand::UserPassword { .. } => "Auth/UserChangePassword",
                AuthCommand::GrantRole { .. } => "Auth/UserGrantRole",
                _ => "Auth/AuthEnable",
            };
            let proposal = Proposal::new(principal.clone(), Command::Auth(command));
            let (_header, outcome) = Box::pin(submit(node, None, proposal, deadline)).await?;
            let Err(refusal) = outcome.result else {
                tracing::info!(action, "set up authentication for root");
                audit.record_own_change(action);
                continue;
            };
            match refusal.code() {
                // Another node was faster.
                ErrorCode::UserExists | ErrorCode::UserEmpty | ErrorCode::AuthRevisionOld => break,
                code => {
                    let reason = refusal.to_string();
                    return Err(NodeError::Refused { code, reason });
                }
            }
        }
    }
}
