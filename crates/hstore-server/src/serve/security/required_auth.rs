//! Enables the authentication that a node requires. The API refuses clients until that has happened,
//! so a failure here only keeps the node closed.
//!
//! Invariant: authentication is enabled only if root can then log in.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_api::{Api, hash_password};
use hstore_core::auth::{Auth, PasswordHash, ROOT_USER};
use hstore_node::{Node, NodeError};
use hstore_term::{CommandError, command_error};
use hstore_tls::Security;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use crate::settings::Settings;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct RequiredAuth {
    node: Node,
    api: Api,
    security: Security,
    password_file: Option<PathBuf>,
    bcrypt_cost: Option<u32>,
    /// Whether a certificate from the operator's CA identifies a user.
    has_named_certificates: bool,
    /// Whether authentication has been on, so that root's password may be newer than the file.
    has_been_done: bool,
}

impl RequiredAuth {
    /// Returns `None` unless the settings require authentication.
    pub(crate) fn new(
        node: &Node,
        api: &Api,
        settings: &Settings,
        security: &Security,
    ) -> Option<RequiredAuth> {
        let supplied = settings.security.supplied.as_ref();
        let client = supplied.and_then(|supplied| supplied.client.as_ref());
        security.requires_auth.then(|| RequiredAuth {
            node: node.clone(),
            api: api.clone(),
            security: security.clone(),
            password_file: settings.security.root_password_file.clone(),
            bcrypt_cost: super::bcrypt_cost(settings),
            has_named_certificates: client.is_some_and(|files| files.names_user),
            has_been_done: false,
        })
    }

    /// Runs until the node stops, because another member may disable authentication again.
    pub(crate) async fn maintain(mut self) {
        let mut changes = self.node.subscribe_auth();
        let mut reported = String::new();
        loop {
            changes.mark_unchanged();
            if let Err(error) = self.attempt().await {
                // A missing quorum is reported elsewhere.
                if !error.code.is_retryable() && error.to_string() != reported {
                    reported = error.to_string();
                    let hint = error.hint_text();
                    tracing::error!(%error, hint, "cannot set up authentication; retrying");
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
            self.has_been_done = true;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Enables authentication, and gives root its first password, unless that is done.
    pub(crate) async fn attempt(&self) -> Result<(), CommandError> {
        if self.is_done(&self.node.auth()) {
            return Ok(());
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        self.node.caught_up(deadline).await.map_err(node_error)?;
        let auth = self.node.auth();
        if self.is_done(&auth) {
            return Ok(());
        }
        let keeps_password = self.has_been_done && has_password(&auth);
        let password = if let Some(file) = self.password_file.clone().filter(|_| !keeps_password) {
            let cost = self.bcrypt_cost;
            let hashing = spawn_blocking(move || read_password(&file, cost)).await;
            Some(hashing.map_err(|_| command_error!(ShuttingDown, "the node is stopping"))??)
        } else if has_password(&auth)
            || self.has_named_certificates
            || self.security.trust().is_some()
        {
            None
        } else {
            let error = command_error!(InvalidConfig, "root has no way to log in");
            return Err(error.hint("restart the node with --root-password-file"));
        };
        let result = self.api.set_up_authentication(password, deadline).await;
        result.map_err(node_error)?;
        // A follower learns the result before it applies the entry.
        self.node.caught_up(deadline).await.map_err(node_error)
    }

    fn is_done(&self, auth: &Auth) -> bool {
        auth.is_enabled() && (self.password_file.is_none() || has_password(auth))
    }
}

fn has_password(auth: &Auth) -> bool {
    let root = auth.user(ROOT_USER);
    root.is_some_and(|root| root.password().is_some())
}

/// Returns the hash of the password in `file`. Blocks.
pub(crate) fn read_password(
    file: &Path,
    bcrypt_cost: Option<u32>,
) -> Result<PasswordHash, CommandError> {
    let password = &read_password_text(file)?;
    if password.trim().len() != password.len() {
        let error = command_error!(
            InvalidConfig,
            "the password in {} starts or ends with a space",
            file.display()
        );
        return Err(error.hint("remove that space"));
    }
    let is_one_line = !password.is_empty() && !password.contains('\n');
    let hash = is_one_line.then(|| hash_password(password, bcrypt_cost));
    hash.flatten().ok_or_else(|| {
        command_error!(
            InvalidConfig,
            "{} is empty, too long or has several lines",
            file.display()
        )
        .hint("put only root's password in that file")
    })
}

/// Returns the contents of `file` without the line break.
pub(crate) fn read_password_text(file: &Path) -> Result<Zeroizing<String>, CommandError> {
    let text = super::read_secret_file(file)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned().into())
}

#[allow(clippy::needless_pass_by_value, reason = "used with map_err")]
fn node_error(error: NodeError) -> CommandError {
    CommandError::new(error.code(), error.to_string())
}
