//! Workload of a restricted user whose permissions keep changing.
//!
//! The user logs in at one node and sends its token to random nodes, without retries. Once the
//! token is rejected, the user sends it twice more to check that it stays invalid, then logs in
//! again.
//!
//! The reads and writes are also recorded in the key-value history, so the checker detects a denied
//! request that had an effect.

use std::time::Duration;

use hstore_check::history::{Call, ClientId};
use hstore_check::permissions::{AuthAction, Request, Token};
use hstore_core::auth::PasswordHash;
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_harness::fleet::NodeConnection;
use hstore_proto::{metadata, status};
use hstore_workload::{Worker, kv};
use rand::RngExt as _;
use tonic::metadata::{Ascii, MetadataValue};

use super::load::pinned;
use super::users::{self, Connector, known_outcome, login};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
/// Maximum pause between requests.
const PAUSE_MS_MAX: u64 = 30;
const INVALID_TOKEN_RETRIES: u32 = 2;
const REQUESTS_PER_TOKEN: std::ops::Range<u32> = 100..600;

pub(super) struct RestrictedUser {
    pub(super) id: ClientId,
    pub(super) name: &'static str,
    pub(super) nodes: Vec<NodeConnection>,
    pub(super) connector: Connector,
    pub(super) worker: Worker,
}

type Session = (Token, MetadataValue<Ascii>);

impl RestrictedUser {
    /// Logs in and sends requests until the worker is stopped.
    pub(super) async fn run(mut self) {
        while !self.worker.is_stopped() {
            if let Some(session) = self.login().await {
                self.run_session(&session).await;
            }
            self.worker.pause(0..PAUSE_MS_MAX).await;
        }
    }

    fn random_node(&mut self) -> NodeConnection {
        let index = self.worker.rng.random_range(0..self.nodes.len());
        self.nodes[index].clone()
    }

    async fn login(&mut self) -> Option<Session> {
        let password = self.connector.passwords().get(self.name)?.clone();
        let node = self.random_node();
        let sent_at = self.worker.recorder.now();
        let result = login(&node, self.name, &password, LOGIN_TIMEOUT).await;
        let received_at = self.worker.recorder.now();
        let action = AuthAction::Prove {
            user: self.name.into(),
            password: PasswordHash::new(&password),
        };
        let outcome = match &result {
            Ok(_token) => Some(Ok(())),
            Err(error) => match status::read(error) {
                failure if failure.origin == status::Origin::Node => Some(Err(failure.code)),
                _transport => None,
            },
        };
        self.connector.auth_history().requests.push(Request {
            token: None,
            request: action,
            invoked: sent_at,
            returned: received_at,
            learned: outcome,
        });
        let token = Token {
            user: self.name.into(),
            password: PasswordHash::new(&password),
            invoked: sent_at,
            returned: received_at,
        };
        Some((token, result.ok()?))
    }

    /// Sends requests with one token until it is invalid or the request limit is reached.
    async fn run_session(&mut self, session: &Session) {
        let mut retries = INVALID_TOKEN_RETRIES;
        for _ in 0..self.worker.rng.random_range(REQUESTS_PER_TOKEN) {
            if self.worker.is_stopped() {
                break;
            }
            let result = self.request(session).await;
            let is_invalid = matches!(
                result,
                Err(ErrorCode::AuthRevisionOld | ErrorCode::InvalidAuthToken)
            );
            if is_invalid {
                let Some(left) = retries.checked_sub(1) else {
                    break;
                };
                retries = left;
            }
            self.worker.pause(0..PAUSE_MS_MAX).await;
        }
    }

    async fn request(&mut self, (token, header): &Session) -> Result<(), ErrorCode> {
        let (call, action) = self.random_request();
        let mut node = pinned(&self.random_node(), self.id, REQUEST_TIMEOUT);
        node.metadata.insert(metadata::TOKEN, header.clone());
        let sent_at = self.worker.recorder.now();
        let result = node.record(&self.worker.recorder, &call).await.map(drop);
        self.connector.auth_history().requests.push(Request {
            token: Some(token.clone()),
            request: action,
            invoked: sent_at,
            returned: self.worker.recorder.now(),
            learned: known_outcome(result),
        });
        result
    }

    fn random_request(&mut self) -> (Call, AuthAction) {
        let keys = users::workload();
        let key = keys.key(self.worker.rng.random_range(0..keys.key_count));
        let read = |keys: KeyRange| (kv::read(keys.clone()), AuthAction::Read(keys));
        match self.worker.rng.random_range(0..10) {
            0..4 => {
                let put = kv::put(key, self.worker.recorder.unique_value());
                (Call::Put(put.clone()), AuthAction::Do(Command::Put(put)))
            }
            4..8 => read(KeyRange::One(key)),
            8 => read(keys.all),
            _ => {
                let delete = kv::delete(KeyRange::One(key), false);
                (
                    Call::Delete(delete.clone()),
                    AuthAction::Do(Command::Delete(delete)),
                )
            }
        }
    }
}
