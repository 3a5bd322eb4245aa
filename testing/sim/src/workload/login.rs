//! Models the login flow of the server and client library: a user authenticates at one node,
//! presents the token to any node, and logs in again if it is rejected.

use std::sync::Arc;

use hstore_core::auth::{Identity, Principal};
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use rand::RngExt;
use rand::rngs::StdRng;

/// The probability of an unnecessary login after any other rejection.
const RELOGIN_PERCENT: u32 = 15;

#[derive(Clone, Debug)]
pub(super) struct Login {
    name: Arc<str>,
    token: Option<Identity>,
}

impl Login {
    pub(super) fn new(name: &str) -> Login {
        Login {
            name: name.into(),
            token: None,
        }
    }

    /// Returns the principal for a request, logging in at `node` if there is no token.
    pub(super) fn principal(&mut self, node: &Node) -> Principal {
        let auth = node.auth();
        if self.token.is_none() && auth.is_enabled() && auth.user(&self.name).is_some() {
            self.token = Some(Identity {
                name: self.name.clone(),
                revision: auth.revision(),
            });
        }
        match &self.token {
            Some(identity) => Principal::User(identity.clone()),
            None => Principal::Anonymous,
        }
    }

    pub(super) fn on_rejection(&mut self, code: ErrorCode, rng: &mut StdRng) {
        let is_stale = matches!(code, ErrorCode::AuthRevisionOld | ErrorCode::UserEmpty);
        if is_stale || rng.random_range(0..100) < RELOGIN_PERCENT {
            self.token = None;
        }
    }
}
