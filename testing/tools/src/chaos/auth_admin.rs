//! Sends the changes of the auth workload as root, and keeps track of the users' passwords.
//!
//! Invariant: changes are sequential. Each waits for a known outcome or for `CHANGE_TIMEOUT`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use hstore_check::permissions::{AuthOutcome, Change};
use hstore_client::{Client, ErrorCode};
use hstore_core::auth::{AuthCommand, PasswordHash};
use hstore_workload::Worker;
use hstore_workload::auth::{AuthClient, add_user, grant_role, random_role};

use super::load::IN_FLIGHT_NANOS_MAX;
use super::users::Connector;

/// Long enough to outlast most faults. Retries share a request ID, so the outcome is usually known.
/// Each unknown outcome doubles the states that the checker must track.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Changes pause at this many unknown outcomes. More would exceed the checker's state limit.
const PENDING_MAX: usize = 4;

pub(super) struct AuthAdmin {
    client: Client,
    connector: Connector,
}

impl AuthClient for AuthAdmin {
    /// The pinned connections keep one token for the whole run.
    const TOGGLES_AUTH: bool = false;

    async fn change(&mut self, worker: &mut Worker, command: AuthCommand) {
        if self.pending_changes(worker) >= PENDING_MAX {
            return;
        }
        match command {
            AuthCommand::UserPassword { name, .. } => self.change_password(worker, name).await,
            AuthCommand::UserAdd { name, .. } | AuthCommand::UserDelete { name } => {
                self.recreate_user(worker, name).await;
            }
            AuthCommand::RoleDelete { ref name } => {
                let add = AuthCommand::RoleAdd { name: name.clone() };
                self.retry(worker, &command).await;
                self.retry(worker, &add).await;
            }
            _ => _ = self.send(worker, &command).await,
        }
    }
}

impl AuthAdmin {
    pub(super) fn new(connector: &Connector) -> Result<AuthAdmin> {
        let client = connector.root_client()?.wait_for_ready();
        Ok(AuthAdmin {
            client: client.with_timeout(CHANGE_TIMEOUT),
            connector: connector.clone(),
        })
    }

    /// Counts the changes with an unknown outcome that may still take effect.
    fn pending_changes(&self, worker: &Worker) -> usize {
        let now = worker.recorder.now();
        let history = self.connector.auth_history();
        let is_pending = |change: &&Change| {
            change.learned.is_none() && change.returned.0 + IN_FLIGHT_NANOS_MAX > now.0
        };
        history.changes.iter().filter(is_pending).count()
    }

    async fn send(&self, worker: &Worker, command: &AuthCommand) -> AuthOutcome {
        self.connector
            .change_auth(&self.client, &worker.recorder, command)
            .await
    }

    /// Repeats a change until it succeeds, fails permanently, or the workload stops.
    async fn retry(&self, worker: &Worker, command: &AuthCommand) -> AuthOutcome {
        while !worker.is_stopped() {
            match self.send(worker, command).await {
                Some(Err(code)) if code.is_retryable() => {}
                None => {}
                outcome => return outcome,
            }
        }
        None
    }

    async fn change_password(&self, worker: &Worker, name: Arc<str>) {
        self.connector.passwords().remove(&name);
        let password = worker.recorder.unique_value();
        let command = AuthCommand::UserPassword {
            name: name.clone(),
            password: PasswordHash::new(&password),
        };
        if self.retry(worker, &command).await == Some(Ok(())) {
            self.connector.passwords().insert(name, password);
        }
    }

    async fn recreate_user(&self, worker: &mut Worker, name: Arc<str>) {
        self.connector.passwords().remove(&name);
        let delete = AuthCommand::UserDelete { name: name.clone() };
        self.retry(worker, &delete).await;
        let password = worker.recorder.unique_value();
        // If an attempt with an unknown outcome created the user, it set this same password.
        let outcome = self.retry(worker, &add_user(&name, Some(&password))).await;
        if matches!(outcome, Some(Ok(()) | Err(ErrorCode::UserExists))) {
            let grant = grant_role(&name, random_role(&mut worker.rng));
            self.connector.passwords().insert(name, password);
            self.retry(worker, &grant).await;
        }
    }
}
