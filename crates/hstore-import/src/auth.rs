//! Authentication with the source etcd.
//!
//! etcd's tokens expire after five minutes without use and on any change to its users. A token is
//! only requested after an RPC was rejected for lacking a valid one.

use std::sync::{Arc, Mutex, PoisonError};

use hstore_proto::etcdserverpb::AuthenticateRequest;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::metadata;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// Adds the latest token, if any, to each request.
#[derive(Clone, Default)]
pub(super) struct SharedToken(Arc<Mutex<Option<MetadataValue<Ascii>>>>);

#[derive(Clone)]
pub(super) struct EtcdAuth {
    user: Option<AuthenticateRequest>,
    pub(super) token: SharedToken,
}

impl Interceptor for SharedToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let token = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = &*token {
            let headers = request.metadata_mut();
            headers.insert(metadata::TOKEN, token.clone());
        }
        Ok(request)
    }
}

impl SharedToken {
    fn set(&self, token: Option<MetadataValue<Ascii>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = token;
    }
}

impl EtcdAuth {
    pub(super) fn new(user: Option<AuthenticateRequest>) -> EtcdAuth {
        EtcdAuth {
            user,
            token: SharedToken::default(),
        }
    }

    pub(super) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    pub(super) fn has_token(&self) -> bool {
        let token = self.token.0.lock();
        token.unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Returns whether `status` reports a missing or expired token and credentials are available.
    pub(super) fn needs_login(&self, status: &Status) -> bool {
        let is_token_error = match status.code() {
            // Without a token, etcd takes the name in the client certificate for the user.
            Code::Unauthenticated | Code::PermissionDenied => true,
            Code::InvalidArgument => {
                let text = ["user name is empty", "revision of auth store is old"];
                text.iter().any(|text| status.message().contains(text))
            }
            _other => false,
        };
        self.user.is_some() && is_token_error
    }

    pub(super) fn clear_token(&self) {
        self.token.set(None);
    }

    /// Requests and stores a new token.
    pub(super) async fn login(&self, channel: Channel) -> Result<(), Status> {
        let Some(user) = self.user.clone() else {
            return Ok(());
        };
        let response = match AuthClient::new(channel).authenticate(user).await {
            // Authentication is disabled, so a user from the environment is not needed.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => return Ok(()),
            response => response?,
        };
        let token = response.into_inner().token.parse::<MetadataValue<Ascii>>();
        let mut token = token.map_err(|_not_ascii| Status::unauthenticated("malformed token"))?;
        token.set_sensitive(true);
        self.token.set(Some(token));
        Ok(())
    }
}
