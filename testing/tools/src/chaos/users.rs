//! The test users: root, a workload user with access to all keys, and restricted users whose
//! permissions change.
//!
//! Like real applications, clients log in once and reuse the token. They never send a wrong
//! password on purpose, because nodes throttle failed logins and all clients share one address.
//!
//! Invariant: a restricted user's password is unavailable to clients while it is being changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use hstore_check::permissions::{AuthHistory, AuthOutcome, Change};
use hstore_client::{Address, Client, Credentials, Error, ErrorCode, Tls};
use hstore_core::auth::{AuthCommand, PasswordHash};
use hstore_core::key::KeyRange;
use hstore_harness::fleet::{Fleet, NodeConnection};
use hstore_proto::etcdserverpb::AuthenticateRequest;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_workload::SharedRecorder;
use hstore_workload::auth::{AuthWorkload, INITIAL_PASSWORD, USERS, add_account};
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};

use super::load::IN_FLIGHT_NANOS_MAX;

pub(super) const ROOT: (&str, &str) = ("root", "root's secret");
/// The user with read and write access to all keys.
const WORKLOAD_USER: (&str, &str) = ("workload", "workload's secret");
const WORKLOAD_ROLE: &str = "everything";
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates clients for the cluster. Clones share the restricted users' passwords and the auth
/// history.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    hosts: Vec<String>,
    tls: Option<Tls>,
    auth_enabled: bool,
    passwords: Arc<Mutex<BTreeMap<Arc<str>, String>>>,
    history: Arc<Mutex<AuthHistory>>,
}

impl Connector {
    pub(super) fn new(fleet: &Fleet, auth_enabled: bool) -> Connector {
        Connector {
            hosts: fleet.endpoints.iter().map(ToString::to_string).collect(),
            tls: fleet.tls().cloned(),
            auth_enabled,
            passwords: Arc::default(),
            history: Arc::new(Mutex::new(AuthHistory {
                max_delay: Some(IN_FLIGHT_NANOS_MAX),
                ..AuthHistory::default()
            })),
        }
    }

    pub(super) fn auth_enabled(&self) -> bool {
        self.auth_enabled
    }

    pub(super) fn workload_client(&self) -> Result<Client> {
        self.client(WORKLOAD_USER)
    }

    pub(super) fn root_client(&self) -> Result<Client> {
        self.client(ROOT)
    }

    fn anonymous_client(&self) -> Result<Client> {
        let Some(tls) = &self.tls else {
            return Ok(Client::connect(&self.hosts)?);
        };
        let addresses = Address::parse_list(&self.hosts.join(","))?;
        Ok(Client::with_tls(addresses, tls.clone())?)
    }

    fn client(&self, (name, password): (&str, &str)) -> Result<Client> {
        let client = self.anonymous_client()?;
        Ok(if self.auth_enabled {
            client.as_user(Credentials::new(name, password))
        } else {
            client
        })
    }

    /// Returns the restricted users' passwords. One is absent while it is changing.
    pub(super) fn passwords(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, String>> {
        let passwords = &self.passwords;
        passwords.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the input of the permission checker.
    pub(super) fn auth_history(&self) -> MutexGuard<'_, AuthHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends an auth change and records its outcome.
    pub(super) async fn change_auth(
        &self,
        client: &Client,
        recorder: &SharedRecorder,
        command: &AuthCommand,
    ) -> AuthOutcome {
        let sent_at = recorder.now();
        let result = send_auth(client, command).await;
        let outcome = known_outcome(result.map_err(|error| error.code()));
        self.auth_history().changes.push(Change {
            invoked: sent_at,
            returned: recorder.now(),
            command: command.clone(),
            learned: outcome,
        });
        outcome
    }

    /// Creates all users and roles, then enables authentication.
    pub(super) async fn set_up_auth(&self, fleet: &Fleet, recorder: &SharedRecorder) -> Result<()> {
        let client = self
            .anonymous_client()?
            .wait_for_ready()
            .with_timeout(SETUP_TIMEOUT);
        let (user, password) = WORKLOAD_USER;
        let account = add_account(user, password, WORKLOAD_ROLE, KeyRange::all());
        for command in account.into_iter().chain(workload().setup(Some(ROOT.1))) {
            match self.change_auth(&client, recorder, &command).await {
                Some(Ok(())) => {}
                outcome => bail!("auth setup failed: {command:?} returned {outcome:?}"),
            }
        }
        let passwords = USERS.map(|user| (user.into(), INITIAL_PASSWORD.to_owned()));
        self.passwords().extend(passwords);
        let first = fleet
            .connections
            .first()
            .context("the fleet has no nodes")?;
        let token = login(first, ROOT.0, ROOT.1, SETUP_TIMEOUT).await?;
        for node in &fleet.connections {
            node.set_token(&token);
        }
        Ok(())
    }
}

/// Requests a token from one node, without retries.
pub(super) async fn login(
    node: &NodeConnection,
    name: &str,
    password: &str,
    limit: Duration,
) -> Result<MetadataValue<Ascii>, Status> {
    let mut request = Request::new(AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    });
    request.set_timeout(limit);
    let mut client = AuthClient::new(node.channel());
    let timed_out = |_elapsed| Status::cancelled("timed out");
    let response = timeout(limit, client.authenticate(request))
        .await
        .map_err(timed_out)??;
    let token = response.into_inner().token.parse();
    token.map_err(|_not_ascii| Status::internal("malformed auth token"))
}

/// Returns the auth workload, which defines the keys of the restricted users.
pub(super) fn workload() -> AuthWorkload {
    AuthWorkload {
        prefix: "g/",
        key_count: 3,
        all: KeyRange::prefix(&"g/".into()),
    }
}

/// Returns `result`, or `None` if it leaves open whether the request was applied.
pub(super) fn known_outcome(result: Result<(), ErrorCode>) -> AuthOutcome {
    match result {
        Err(code) if !code.definitely_not_applied() => None,
        result => Some(result),
    }
}

async fn send_auth(client: &Client, command: &AuthCommand) -> Result<(), Error> {
    match command {
        AuthCommand::Disable => client.disable_auth().await,
        AuthCommand::Enable { .. } => client.enable_auth().await,
        AuthCommand::GrantPermission { role, permission } => {
            let keys = permission.keys.clone();
            client.grant_permission(role, permission.access, keys).await
        }
        AuthCommand::GrantRole { user, role } => client.grant_role(user, role).await,
        AuthCommand::RevokePermission { role, keys } => {
            client.revoke_permission(role, keys.clone()).await
        }
        AuthCommand::RevokeRole { user, role } => client.revoke_role(user, role).await,
        AuthCommand::RoleAdd { name } => client.add_role(name).await,
        AuthCommand::RoleDelete { name } => client.delete_role(name).await,
        AuthCommand::UserAdd { name, password } => {
            let password = password.as_ref().map(PasswordHash::as_str);
            client.add_user(name, password).await
        }
        AuthCommand::UserDelete { name } => client.delete_user(name).await,
        AuthCommand::UserPassword { name, password } => {
            client.change_password(name, password.as_str()).await
        }
    }
}
